package chaos

// mutantsOfPieces are the safeguards of sending and applying a large transaction while it runs.
var mutantsOfPieces = []mutant{
	{
		name:   "a message outlives its savepoint",
		breaks: "followers run a schema change that a rollback to a savepoint has undone",
		edits:  []edit{{"replication/capture/running.go", "\t\txids[i] = d.xids.extend(xid)\n", "\t\tif ON {\n\t\t\txid = r.xid\n\t\t}\n\t\txids[i] = d.xids.extend(xid)\n"}},
		tests:  []string{"replication/capture TestRunning/seed_1"},
	},
	{
		name:   "a running transaction without an origin is local",
		breaks: "what replay has written is proposed again if its first change was no row",
		edits:  []edit{{"replication/capture/running.go", "\tif replayed {\n", "\tif !ON && replayed {\n"}},
		tests:  []string{"replication/capture TestRunning/the_origin_of_the_commit"},
	},
	{
		name:   "the server reports every rollback",
		breaks: "rows of a savepoint that was rolled back reach the other regions after a restart of the stream",
		edits:  []edit{{"replication/capture/inspector.go", "\t\tif aborted > 0 {\n", "\t\tif !ON && aborted > 0 {\n"}},
		tests:  []string{"replication/capture TestRunning/a_rollback_after_files"},
	},
	{
		name:   "a row may overtake a message",
		breaks: "a row precedes the schema change that it needs",
		edits:  []edit{{"replication/capture/running.go", "\tif lm.LSN <= r.lastRow && ", "\tif !ON && lm.LSN <= r.lastRow && "}},
		tests:  []string{"replication/capture TestRunning/a_row_overtakes_a_message"},
	},
	{
		name:   "a database needs no log before its own slot",
		breaks: "truncation and images leave out the pieces of a transaction that commits later",
		edits:  []edit{{"sidecar/shardlog/running.go", "\t\tif r.First <= slot && ", "\t\tif !ON && r.First <= slot && "}},
		tests:  []string{"sidecar/shardlog TestRunsKeepWhatLaterCommitsNeed"},
	},
}
