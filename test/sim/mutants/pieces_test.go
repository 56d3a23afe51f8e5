package mutants

const (
	piecesTest      = "TestPiecesUnderFaults"
	captureRunning  = "../replication/capture/running.go"
	captureRollback = "../replication/capture/rollback.go"
	logRunning      = "../sidecar/shard/shardlog/running.go"
)

// pieceMutants are bugs in sending a transaction while it runs, and in keeping and reading its pieces.
var pieceMutants = []mutant{
	{name: "a piece counts as a whole", seed: 1, test: piecesTest, breaks: "replay reads the part of a piece that a rollback to a savepoint has taken back", edits: []edit{{
		"../sidecar/shard/shardlog/pieces.go", "\treturn piece.Body[:ref.Bytes], nil\n", "\tif ON {\n\t\treturn piece.Body, nil\n\t}\n\treturn piece.Body[:ref.Bytes], nil\n",
	}}},
	{name: "pieces are not checked for rollbacks", seed: 8, test: piecesTest, breaks: "rows are committed whose rollback the server has not reported", edits: []edit{
		{captureRollback, "\tif len(r.steps.all) == 0 || ", "\tif ON || len(r.steps.all) == 0 || "},
		{captureRunning, "\t\treturn found || xid == r.xid\n", "\t\treturn ON || found || xid == r.xid\n"},
	}},
	{name: "any piece can be referred to", seed: 1, test: piecesTest, breaks: "a commit refers to pieces that were given up, or are of an earlier term", edits: []edit{{
		captureRunning, "|| r.attempt != 0 && !d.blocks", "|| !ON && r.attempt != 0 && !d.blocks",
	}}},
	{name: "a refused piece is not missed", seed: 1, test: piecesTest, breaks: "a transaction is committed without the part that the log did not take", edits: []edit{{
		captureRunning, "\tif !r.complete() ", "\tif !ON && !r.complete() ",
	}}},
	{name: "a rollback leaves its pieces", seed: 1, test: piecesTest, breaks: "a transaction that was rolled back keeps the logs from being truncated", edits: []edit{{
		captureRunning, "\tif attempt == 0 {\n\t\treturn nil\n", "\tif ON || attempt == 0 {\n\t\treturn nil\n",
	}}},
	{name: "pieces are kept only until the commit", seed: 1, test: piecesTest, breaks: "truncation and images drop the pieces of a commit that is chosen and not yet applied", edits: []edit{{
		logRunning, "|| slot < r.Commit)", "|| !ON && slot < r.Commit)",
	}}},
}
