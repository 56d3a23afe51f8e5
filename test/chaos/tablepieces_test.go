package chaos

// mutantsOfPieces are the safeguards of sending and applying a large transaction while it runs.
var mutantsOfPieces = []mutant{
	{
		name:   "a message outlives its savepoint",
		breaks: "followers run a schema change that a rollback to a savepoint has undone",
		edits:  []edit{{"replication/capture/rollback.go", "\t\txids[i] = d.xids.extend(xid)\n", "\t\tif ON {\n\t\t\txid = r.xid\n\t\t}\n\t\txids[i] = d.xids.extend(xid)\n"}},
		tests:  []string{"replication/capture TestRunning/seed_1"},
	},
	{
		name:   "a running transaction without an origin is local",
		breaks: "what replay has written is proposed again if its first change was no row",
		edits:  []edit{{"replication/capture/running.go", "\tif commit.Replayed {", "\tif !ON && commit.Replayed {"}},
		tests:  []string{"replication/capture TestRunning/the_origin_of_the_commit"},
	},
	{
		name:   "the server reports every rollback",
		breaks: "rows of a savepoint that was rolled back reach the other regions after a restart of the stream",
		edits: []edit{
			{"replication/capture/rollback.go", "\tif len(r.steps.all) == 0 || ", "\tif ON || len(r.steps.all) == 0 || "},
			{"replication/capture/running.go", "\t\treturn found || xid == r.xid\n", "\t\treturn ON || found || xid == r.xid\n"},
		},
		tests: []string{"replication/capture TestRunning/a_rollback_after_files"},
	},
	{
		name:   "a row may overtake a message",
		breaks: "a row precedes the schema change that it needs",
		edits:  []edit{{"replication/capture/running.go", "\tif lm.LSN <= r.lastRow {", "\tif !ON && lm.LSN <= r.lastRow {"}},
		tests:  []string{"replication/capture TestRunning/a_row_overtakes_a_message"},
	},
	{
		name:   "a block that was cut short has lost no snapshot",
		breaks: "followers get rows without the column that another session has added",
		edits:  []edit{{"replication/capture/cutshort.go", "\tif other != 0 {\n", "\tif !ON && other != 0 {\n"}},
		tests:  []string{"replication/capture TestCutShort/a_schema_change_during_a_failing_batch"},
	},
	{
		name:   "a block that was cut short has lost no message",
		breaks: "a committed logical message reaches no consumer",
		edits:  []edit{{"replication/capture/cutshort.go", "\tif missed != 0 {\n", "\tif !ON && missed != 0 {\n"}},
		tests:  []string{"replication/capture TestCutShort/a_message_before_a_failing_batch"},
	},
	{
		name:    "a name may pass after a rollback",
		breaks:  "followers store the label that a later command of the transaction gives",
		objects: []edit{{"undone", "    IF written IS NOT NULL THEN\n", "    IF false THEN\n"}},
		tests:   []string{"replication/catalog TestNameThatPassesAfterARollback"},
	},
	{
		name:   "a database needs no log before its own slot",
		breaks: "truncation and images leave out the pieces of a transaction that commits later",
		edits:  []edit{{"sidecar/shard/shardlog/running.go", "\t\tif r.First <= slot && ", "\t\tif !ON && r.First <= slot && "}},
		tests:  []string{"sidecar/shard/shardlog TestRunsKeepWhatLaterCommitsNeed"},
	},
	{
		name:   "the brake is never applied",
		breaks: "other commits wait behind a bulk statement",
		edits:  []edit{{"sidecar/shard/streaming/brake.go", "\tif !cfg.Brake {\n", "\tif ON || !cfg.Brake {\n"}},
		tests:  []string{"test/cluster TestBrake/only_the_large_writer_is_slowed"},
	},
	{
		name:   "the brake slows every writer",
		breaks: "a small transaction sleeps with its locks for the backlog of another",
		edits:  []edit{{"sidecar/shard/streaming/brake.go", "\tb.ordered, b.prepared = true, true\n", "\tb.ordered, b.prepared = true, true\n\tif ON {\n\t\tfor i := range uint64(200) {\n\t\t\tlarge = append(large, large[0]+i)\n\t\t}\n\t}\n"}},
		tests:  []string{"test/cluster TestBrake/only_the_large_writer_is_slowed"},
	},
	{
		name:   "any command fulfils a guess",
		breaks: "a follower keeps an index that differs from the leader's",
		edits:  []edit{{"replication/catalog/guess.go", " || d.Statement != ran.Statement || ", " || !ON && d.Statement != ran.Statement || "}},
		tests:  []string{"replication/catalog TestGuesses/only_the_same_command_fulfils_it"},
	},
	{
		name:   "a guess keeps its own names",
		breaks: "an index or a constraint has another name in a follower",
		edits:  []edit{{"replication/catalog/guess.go", "\tif len(made) == 0 {\n", "\tif ON || len(made) == 0 {\n"}},
		tests:  []string{"replication/catalog TestGuesses/only_the_same_command_fulfils_it"},
	},
	{
		name:   "a guess outlasts another schema change",
		breaks: "the index of a partition has another name in a follower",
		edits:  []edit{{"replication/replay/running.go", "\t\tif r != except && ", "\t\tif !ON && r != except && "}},
		tests:  []string{"test/cluster TestPieces/a_guess_yields_to_another_schema_change"},
	},
	{
		name:   "pieces that were taken back are committed",
		breaks: "a follower commits rows of a savepoint that was rolled back",
		edits: []edit{
			{"sidecar/shard/runahead.go", "\tif p.Offset < run.bytes {\n", "\tif !ON && p.Offset < run.bytes {\n"},
			{"sidecar/shard/runahead.go", "\tif err != nil {\n\t\trun.running.Abandon(err.Error())", "\tif !ON && err != nil {\n\t\trun.running.Abandon(err.Error())"},
			{"replication/replay/running.go", "; sum != h.Checksum || size != h.BodyBytes {", "; !ON && (sum != h.Checksum || size != h.BodyBytes) {"},
		},
		tests: []string{"test/cluster TestPieces"},
	},
}
