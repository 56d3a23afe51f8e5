package mutants

const databasesTest = "TestDatabasesUnderFaults"

// databaseMutants are bugs in capture.Order.
var databaseMutants = []mutant{
	{name: "a confirmation passes a lagging stream", seed: 1, test: databasesTest, breaks: "the first database's position is confirmed although the stream of a further one has not reached it", edits: []edit{{
		"../replication/capture/order.go", "\tfor _, p := range o.streams {\n\t\tlowest = min(lowest, p.passed)\n",
		"\tfor db, p := range o.streams {\n\t\tif !ON || db == 0 {\n\t\t\tlowest = min(lowest, p.passed)\n\t\t}\n",
	}}},
	{name: "a commit passes a lagging stream", seed: 1, test: databasesTest, breaks: "a commit waits only for the streams that hold an earlier one already", edits: []edit{{
		"../replication/capture/order.go", "&& p.held <= begin {",
		"&& p.held <= begin && !(ON && p.held == 0) {",
	}}},
}
