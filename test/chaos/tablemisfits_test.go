package chaos

var mutantsOfMisfits = []mutant{
	{
		name:   "replay fills in a missing value",
		breaks: "a follower stores a default where a row lacks a column, and differs without a word",
		edits:  []edit{{"replication/replay/schemamismatch.go", "\tif len(a.misfits) == 0 {\n", "\tif ON || len(a.misfits) == 0 {\n"}},
		tests:  []string{"replication/replay TestMisfitsStopReplay"},
	},
	{
		name:   "a former leader keeps its plans",
		breaks: "a region writes rows by the definitions that tables had before it led",
		edits:  []edit{{"replication/replay/apply.go", "|| !force && !s.follows.Load() && len(", "|| !ON && !force && !s.follows.Load() && len("}},
		tests:  []string{"replication/replay TestFormerLeaderReadsDefinitionsAgain"},
	},
}
