package mutants

// These tests run the decisions of a sidecar over a model of the database.
const (
	shardsTest = "TestShardsUnderFaults"
	narrow     = "TestShardsInNarrowPlans/"
)

// shardMutants are bugs in packages placement, ledger and role.
var shardMutants = []mutant{
	{name: "marks outlive a move", seed: 13, test: shardsTest, breaks: "a region keeps the marks of sequences that another log has ordered since, and sets the sequences to them", edits: []edit{{
		"../sidecar/cluster/placement/marks.go", "\tif m.Tracker != nil {\n\t\tm.Tracker = m.Tracker.Without(func(schema string) bool { return slices",
		"\tif !ON && m.Tracker != nil {\n\t\tm.Tracker = m.Tracker.Without(func(schema string) bool { return slices",
	}}},
	{name: "marks outlive a tenure", seed: 1, test: shardsTest, breaks: "a region keeps the marks of a log that it no longer leads, and sets the sequences to them again", edits: []edit{{
		"../sidecar/cluster/placement/marks.go", "\tif m.Tracker == nil {\n\t\treturn\n",
		"\tif ON || m.Tracker == nil {\n\t\treturn\n",
	}}},
	{name: "sequences are not released", seed: 5, test: shardsTest, breaks: "a shard leaves its log while that log's leader still hands out its values", edits: []edit{{
		"../sidecar/cluster/placement/marks.go", "\treturn !term.IsZero() && term ==",
		"\treturn !ON && !term.IsZero() && term ==",
	}}},
	{name: "followers hand out values", seed: 2, test: shardsTest, breaks: "a region that leads one log does not end the sessions that draw from sequences of another", edits: []edit{{
		"../sidecar/cluster/placement/marks.go", "\treturn elsewhere, !main || len(elsewhere.Only) > 0\n",
		"\treturn elsewhere, (!main || len(elsewhere.Only) > 0) && !(ON && len(led) > 0)\n",
	}}},
	{name: "a read misses a move", seed: 68, test: narrow + "reads_during_moves", breaks: "a linearizable read chooses its logs before its region has learned main's log up to the read index", edits: []edit{{
		"../sidecar/cluster/placement/reads.go", "\tif d.main().View().Learned < index {",
		"\tif !ON && d.main().View().Learned < index {",
	}}},
	{name: "a read misses a fold", seed: 11, test: narrow + "reads_during_moves", breaks: "a linearizable read does not wait for a fold that came after its read index", edits: []edit{{
		"../sidecar/cluster/placement/reads.go", "\t\t\ttargets[0].Slot = max(targets[0].Slot, placed.Decided)\n",
		"\t\t\tif !ON {\n\t\t\t\ttargets[0].Slot = max(targets[0].Slot, placed.Decided)\n\t\t\t}\n",
	}}},
	{name: "the next writer is not awaited", seed: 1, test: narrow + "readers_and_slow_entries", breaks: "a shard's gate closes while the region that writes next is far behind", edits: []edit{{
		"../sidecar/cluster/placement/move.go", "\tif unfold && !r.Apart || !unfold && r.MayOpen() {",
		"\tif !ON && (unfold && !r.Apart || !unfold && r.MayOpen()) {",
	}}},
	{name: "readers hold up a move", seed: 15, test: narrow + "readers_and_slow_entries", breaks: "replay ends blocking readers only in a log in which its region is being promoted", edits: []edit{{
		"../sidecar/cluster/placement/nextwriter.go", "\tswitch {\n\tcase s == d.main():\n",
		"\tswitch {\n\tcase ON:\n\t\treturn v.Promoting\n\tcase s == d.main():\n",
	}}},
	{name: "crossings are checked once", seed: 2, test: shardsTest, breaks: "an unfold does not check again for foreign keys behind the closed gate", edits: []edit{{
		"../sidecar/cluster/placement/move.go", "\treturn Move{CheckCrossing, CloseGate, CheckCrossing,",
		"\tif ON {\n\t\treturn Move{CheckCrossing, CloseGate, Drain, ReleaseSequences, Propose}\n\t}\n\treturn Move{CheckCrossing, CloseGate, CheckCrossing,",
	}}},
	{name: "no drain before a move", seed: 1, test: shardsTest, breaks: "a shard leaves its log before all its commits are effective there", edits: []edit{{
		"../sidecar/cluster/placement/move.go", "\t\tif err := do(step); err != nil {",
		"\t\tif ON && (step == Drain || step == ReleaseSequences) {\n\t\t\tcontinue\n\t\t}\n\t\tif err := do(step); err != nil {",
	}}},
	{name: "a move in doubt is taken back", seed: 59, test: shardsTest, breaks: "the gate opens again although the entry that moves the shard may still become effective", edits: []edit{{
		"../sidecar/cluster/placement/move.go", "\t\tcase step == Propose && recovery == Reopen:",
		"\t\tcase !ON && step == Propose && recovery == Reopen:",
	}}},
	{name: "schemas change while apart", seed: 1, test: narrow + "schemas_move", breaks: "a shard gets other schemas while it has a log of its own", edits: []edit{{
		"../sidecar/cluster/placement/definition.go", "\tif d.Apart(s) {\n",
		"\tif !ON && d.Apart(s) {\n",
	}}},
	{name: "a change is no decision", seed: 1, test: narrow + "schemas_move", breaks: "databases need not record that a shard has other schemas", edits: []edit{{
		"../sidecar/cluster/placement/record.go", "\t\tr.Decided = max(r.Decided, slot)\n",
		"\t\tif !ON {\n\t\t\tr.Decided = max(r.Decided, slot)\n\t\t}\n",
	}}},
	{name: "a closed log opens again", seed: 1, test: shardsTest, breaks: "a new leader takes writes in a log that the last one had closed", edits: []edit{{
		"../sidecar/cluster/placement/record.go", "(r.Decided > r.Opened || !r.Closed)",
		"(ON || r.Decided > r.Opened || !r.Closed)",
	}}},
	{name: "a promotion ignores the close", seed: 27, test: shardsTest, breaks: "a region that learns during its promotion that the log is closed opens the gate", edits: []edit{{
		"../sidecar/cluster/placement/record.go", "\tcase !r.MayOpen():",
		"\tcase !ON && !r.MayOpen():",
	}}},
	{name: "fold before the log is applied", seed: 3, test: narrow + "reads_during_moves", breaks: "main's leader takes a shard's writes before it has applied the shard's log", edits: []edit{{
		"../sidecar/cluster/placement/directory.go", "&& v.Applied >= v.Placed.Gate",
		"&& (ON || v.Applied >= v.Placed.Gate)",
	}}},
	{name: "logs are replayed in any order", seed: 2, test: shardsTest, breaks: "replay passes a fold or an opening before it has applied the log that the entry continues", edits: []edit{{
		"../sidecar/cluster/placement/directory.go", "\treturn other.View().Applied >=",
		"\treturn ON || other.View().Applied >=",
	}}},
	{name: "an opening outlives its placement", seed: 1, test: shardsTest, breaks: "a region resumes a shard's log without a promotion after main's log has ordered the shard", edits: []edit{{
		"../sidecar/cluster/placement/directory.go", "\treturn moved && v.Placed.Decided",
		"\treturn !ON && moved && v.Placed.Decided",
	}}},
	{name: "a commit is looked for in one log", seed: 2, test: shardsTest, breaks: "a commit that PostgreSQL sends again belongs to the log that orders its tables by now", edits: []edit{{
		"../sidecar/cluster/placement/directory.go", "\t\tif other != s && other.View()",
		"\t\tif !ON && other != s && other.View()",
	}}},
	{name: "a region at risk stands", seed: 2, test: narrow + "all_leases_end", breaks: "regions whose leases have ended win each other's shards, and all become divergent", edits: []edit{{
		"election.go", "\treturn r.cfg.AtRisk != nil",
		"\treturn !ON && r.cfg.AtRisk != nil",
	}}},
	{name: "a partial sample covers", seed: 4, test: narrow + "slow_start", breaks: "values drawn from a shard that is neither led nor settled are confirmed without a mark", edits: []edit{{
		"../sidecar/cluster/placement/marks.go", "\t\treturn d.Apart(s) && !v.Settled",
		"\t\treturn !ON && d.Apart(s) && !v.Settled",
	}}},
	{name: "folded gates open first", seed: 3, test: narrow + "interrupted_promotion", breaks: "clients write in a folded shard before main's promotion is recorded", edits: []edit{{
		"../sidecar/cluster/placement/directory.go", "\treturn append([]S{log}, d.Folded()...)\n",
		"\tif ON {\n\t\treturn append(d.Folded(), log)\n\t}\n\treturn append([]S{log}, d.Folded()...)\n",
	}}},
	{name: "a fold leaves the old gate open", seed: 9, test: narrow + "deposed_while_idle", breaks: "a deposed leader that learns of the fold first does not close the shard's gate", edits: []edit{{
		"../sidecar/cluster/placement/directory.go", "d.Apart(s) || s.View().Open }",
		"d.Apart(s) || !ON && s.View().Open }",
	}}},
	{name: "an unfold leaves the old gate open", seed: 3, test: narrow + "deposed_while_idle", breaks: "a deposed leader of main that learns of an unfold first does not close the shard's gate", edits: []edit{{
		"../sidecar/cluster/placement/directory.go", "!v.Placed.Apart || v.Recorded < v.Placed.Decided {",
		"!v.Placed.Apart || !ON && v.Recorded < v.Placed.Decided {",
	}}},
	{name: "a repair does not wait for a moved log", seed: 25, test: narrow + "restart_after_a_fold", breaks: "a repair undoes commits that are effective in a log that their shard has left", edits: []edit{{
		"../sidecar/cluster/placement/directory.go", "\treturn v.Learned >= max(",
		"\treturn ON || v.Learned >= max(",
	}}},
	{name: "confirm when captured", seed: 1, test: shardsTest, breaks: "a commit is confirmed before it is effective", edits: []edit{{
		"../sidecar/cluster/ledger/ledger.go", "\t\tif of := p.Of; of != nil {",
		"\t\tif of := p.Of; !ON && of != nil {",
	}}},
	{name: "confirm without marks", seed: 1, test: shardsTest, breaks: "a position is confirmed before a chosen mark covers the values drawn up to it", edits: []edit{{
		"../sidecar/cluster/ledger/ledger.go", "\t\tif p.arrival > covered {",
		"\t\tif !ON && p.arrival > covered {",
	}}},
	{name: "redelivered commits are proposed", seed: 9, test: shardsTest, breaks: "a commit that PostgreSQL sends again is proposed again, though the log holds it", edits: []edit{{
		"../sidecar/cluster/ledger/ledger.go", "term.IsZero() || c.LSN < of.Judged()",
		"term.IsZero() || !ON && c.LSN < of.Judged()",
	}}},
	{name: "commits in flight are proposed again", seed: 9, test: shardsTest, breaks: "a new stream begins before the outcome of what was proposed in the same term is known", edits: []edit{{
		"../sidecar/cluster/ledger/account.go", "\treturn !term.IsZero() &&",
		"\treturn !ON && !term.IsZero() &&",
	}}},
	{name: "undone commits are forgotten", seed: 4, test: shardsTest, breaks: "commits that a repair has undone count as unresolved again", edits: []edit{{
		"../sidecar/cluster/ledger/account.go", "return max(a.Effective, a.Repaired) }",
		"return max(a.Effective, map[bool]entry.LSN{false: a.Repaired}[ON]) }",
	}}},
	{name: "lineage is never broken", seed: 1, test: shardsTest, breaks: "a region resumes without a promotion after another region's term", edits: []edit{{
		"../sidecar/cluster/role/role.go", "&& foreign.Less(opened)",
		"&& (ON || foreign.Less(opened))",
	}}},
	{name: "divergence is not noticed", seed: 4, test: shardsTest, breaks: "a deposed region keeps commits that no log has", edits: []edit{{
		"../sidecar/cluster/role/role.go", "\tcase !in.Lineage && in.Unresolved > 0:",
		"\tcase !ON && !in.Lineage && in.Unresolved > 0:",
	}}},
	{name: "a closed log is resumed", seed: 2, test: shardsTest, breaks: "the leader of a closed log opens the gate again in its next term", edits: []edit{{
		"../sidecar/cluster/role/role.go", "\tcase leads && in.Lineage && in.MayOpen:",
		"\tcase leads && in.Lineage && (ON || in.MayOpen):",
	}}},
	{name: "a join is admitted before it is applied", seed: 46, test: narrow + "schemas_join", breaks: "the shard's leader opens tables of which it lacks commits or marks", edits: []edit{{
		"../sidecar/cluster/placement/join.go", "\tthrough := min(v.Joined, d.main().View().Applied)\n",
		"\tthrough := min(v.Joined, d.main().View().Applied)\n\tif ON {\n\t\tthrough = v.Placed.Joins.Last()\n\t}\n",
	}}},
	{name: "a follower opens tables without the admission", seed: 10, test: narrow + "schemas_join", breaks: "the next leader of the shard writes in a schema that its log has not taken over", edits: []edit{{
		"../sidecar/cluster/placement/join.go", "\treturn v.Placed.Joins.Between(v.Admitted, min(through, v.Placed.Admitted))",
		"\tif ON {\n\t\treturn v.Placed.Joins.Between(v.Admitted, through)\n\t}\n\treturn v.Placed.Joins.Between(v.Admitted, min(through, v.Placed.Admitted))",
	}}},
	{name: "sequences are marked on their way", seed: 24, test: narrow + "schemas_join", breaks: "a log gets marks of a schema that it does not order any more, or not yet", edits: []edit{{
		"../sidecar/cluster/placement/join.go", "\tif leaving := d.Marks.leaving; leaving.term ==",
		"\tif leaving := d.Marks.leaving; !ON && leaving.term ==",
	}}},
	{name: "arriving schemas count as the shard's", seed: 1, test: narrow + "schemas_join", breaks: "a region marks or commits in a joined schema before its database has admitted that", edits: []edit{{
		"../sidecar/cluster/placement/join.go", "{ return v.Placed.Joins.After(v.Admitted) }",
		"{\n\tif ON {\n\t\treturn nil\n\t}\n\treturn v.Placed.Joins.After(v.Admitted)\n}",
	}}},
	{name: "a join moves the whole shard", seed: 1, test: narrow + "schemas_join", breaks: "the neighbours' marks are forgotten, and their log counts as placed again", edits: []edit{{
		"../sidecar/cluster/placement/directory.go", "p); !p.Step.MovesShard() {\n",
		"p); !p.Step.MovesShard() {\n\t\tif ON && p.Step == entry.Joined {\n\t\t\tv.Placed.Decided = slot\n\t\t}\n",
	}}},
	{name: "children need nothing", seed: 1, test: narrow + "children_of_main", breaks: "a region shows a row whose parent it has not applied", edits: []edit{{
		"../sidecar/cluster/placement/needs.go", "\tif !v.Placed.Refers ||",
		"\tif ON || !v.Placed.Refers ||",
	}}},
	{name: "one need serves a whole term", seed: 1, test: narrow + "children_of_main", breaks: "keys that were added after a term's first commit precede no later one", edits: []edit{{
		"../sidecar/cluster/placement/needs.go", "{ k.added, k.own = k.added+1, max(k.own, own) }",
		"{\n\tif k.own = max(k.own, own); !ON {\n\t\tk.added++\n\t}\n}",
	}}},
	{name: "a child passes its parent's commit", seed: 4, test: narrow + "children_of_main", breaks: "a region that leads both logs proposes a child whose parent may still be lost", edits: []edit{{
		"../sidecar/cluster/placement/needs.go", "\tif main.Account.Judged() < k.own {",
		"\tif !ON && main.Account.Judged() < k.own {",
	}}},
}
