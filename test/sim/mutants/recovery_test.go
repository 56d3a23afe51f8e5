package mutants

const (
	recoveryTest       = "TestPlanKeepsWhatAnySurvivorAccepted"
	recoveryShardsTest = "TestPlanAcrossShards"
	mergePlan          = "../sidecar/operator/recovery/merge/plan.go"
	mergeRewrite       = "../sidecar/operator/recovery/merge/rewrite.go"
)

// recoveryMutants are bugs in package merge.
var recoveryMutants = []mutant{
	{name: "recovery keeps only what is known", seed: 1, test: recoveryTest, breaks: "a recovery gives up entries that survivors have accepted, but do not know to be chosen", edits: []edit{{
		mergePlan, "\t\tif !ok {\n\t\t\tbreak\n", "\t\tif ON || !ok {\n\t\t\tbreak\n",
	}}},
	{name: "recovery takes one log", seed: 1, test: recoveryTest, breaks: "a recovery takes the accepted entries of the first survivor alone", edits: []edit{{
		mergePlan, "\t\t\ts.Held = max(s.Held, a.Slot)\n", "\t\t\tif ON && h.Name != holders[0].Name {\n\t\t\t\tcontinue\n\t\t\t}\n\t\t\ts.Held = max(s.Held, a.Slot)\n",
	}}},
	{name: "recovery takes any ballot", seed: 36, test: recoveryTest, breaks: "a recovery takes the entry of the lowest ballot", edits: []edit{{
		mergePlan, "!ok || other.Ballot.Less(a.Ballot) {", "!ok || other.Ballot.Less(a.Ballot) != ON {",
	}}},
	{name: "a term without its past", seed: 102, test: recoveryTest, breaks: "a recovery keeps an opening behind entries that its leader had replaced", edits: []edit{{
		mergePlan, "\t\tif a.Entry.Kind == paxosgroup.KindOpening && len", "\t\tif !ON && a.Entry.Kind == paxosgroup.KindOpening && len",
	}}},
	{name: "a placement without its past", seed: 2, test: recoveryShardsTest, breaks: "a recovery keeps a fold or an unfold although the log that it continues ends earlier", edits: []edit{{
		mergePlan, "\tfor p.endBeforeMissingPast(", "\tfor !ON && p.endBeforeMissingPast(",
	}}},
	{name: "recovery keeps old members", seed: 1, test: recoveryTest, breaks: "a rewritten log begins with the members of the old one", edits: []edit{{
		mergeRewrite, "\tif err := write([]paxosgroup.Record{{", "\tif ON {\n\t\tbase = old.Base\n\t}\n\tif err := write([]paxosgroup.Record{{",
	}}},
}
