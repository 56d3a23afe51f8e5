package chaos

// mutantsOfDisks are the safeguards of the log's budget, and the proofs that a region is a spare.
var mutantsOfDisks = []mutant{
	{
		name:   "pieces take any room",
		breaks: "a running transaction fills the logs of a majority, so that no entry can end it",
		edits:  []edit{{"sidecar/shard/space.go", "\tif !lacks {\n", "\tif ON || !lacks {\n"}},
		tests:  []string{"test/cluster TestTransactionOutgrowsTheLogs/while_it_runs"},
	},
	{
		name:   "fragments take any room",
		breaks: "a transaction that has committed fills the logs of a majority, and all writes stop",
		edits:  []edit{{"sidecar/shard/space.go", "\tif !lacks || ", "\tif ON || !lacks || "}},
		tests:  []string{"test/cluster TestTransactionOutgrowsTheLogs/at_its_commit"},
	},
	{
		name:   "the largest room counts",
		breaks: "one large disk lets a transaction fill the disks of a majority",
		edits:  []edit{{"sidecar/shard/shardlog/room.go", "\tslices.Sort(rooms)\n", "\tslices.Sort(rooms)\n\tif ON {\n\t\tquorum = 1\n\t}\n"}},
		tests:  []string{"sidecar/shard/shardlog TestQuorumRoom"},
	},
	{
		name:   "a commit loses its room",
		breaks: "pieces are given up while the commit that refers to them is on its way",
		edits:  []edit{{"sidecar/shard/propose.go", "\t\tif a.ends {\n", "\t\tif !ON && a.ends {\n"}},
		tests:  []string{"sidecar/shard TestPiecesOfACommitAreNotDisowned"},
	},
	{
		name:   "a truncation waits for room",
		breaks: "a log that has filled its disk never shrinks",
		edits:  []edit{{"paxosgroup/slotlog/writer.go", " && l.cutAhead() {\n", " && !ON && l.cutAhead() {\n"}},
		tests:  []string{"paxosgroup/slotlog TestFullDiskGivesUpSpace"},
	},
	{
		name:   "the budget ignores the disk",
		breaks: "a log fills a disk that is smaller than log.max_bytes",
		edits:  []edit{{"sidecar/shard/shardlog/budget.go", "\tif disk == 0 {\n", "\tif ON || disk == 0 {\n"}},
		tests:  []string{"sidecar/shard/shardlog TestBudgetOf"},
	},
	{
		name:   "no hold yields at the brink",
		breaks: "a forgotten transaction, or a server that is down, keeps the log until its disk is full",
		edits:  []edit{{"sidecar/shard/retention.go", "\tif r.Bytes <= r.Budget.Brink {\n", "\tif ON || r.Bytes <= r.Budget.Brink {\n"}},
		tests:  []string{"test/cluster TestHoldsYieldBeforeTheDiskIsFull"},
	},
	{
		name:   "the budget takes any database",
		breaks: "a database is given up although too few others have its commits",
		edits:  []edit{{"sidecar/shard/shardlog/budget.go", "\tif y.Database && !can.Reseed ||", "\tif !ON && y.Database && !can.Reseed ||"}},
		tests:  []string{"sidecar/shard/shardlog TestYielding"},
	},
	{
		name:   "a spare file is not used",
		breaks: "a region with a full data_dir can neither restart nor take over",
		edits:  []edit{{"replication/durable/spare.go", "\tif !errors.Is(err, unix.ENOSPC) && ", "\tif ON || !errors.Is(err, unix.ENOSPC) && "}},
		tests:  []string{"test/cluster TestFullDataDir"},
	},
	{
		name:   "a spare region proves no write",
		breaks: "a region counts as a spare although a promotion could not write in data_dir",
		edits:  []edit{{"sidecar/checks/prover/datadir.go", "\tcase leads && durable.TrySpare(", "\tcase !ON && leads && durable.TrySpare("}},
		tests:  []string{"test/cluster TestFullDataDir"},
	},
	{
		name:   "no tablespace is tried",
		breaks: "a leader whose tablespace hangs stays, and says that it is well",
		edits:  []edit{{"sidecar/postgres/pgserver/storage.go", "\tif !s.tablespaces {\n", "\tif ON || !s.tablespaces {\n"}},
		tests:  []string{"test/chaos TestHangingTablespace"},
	},
	{
		name:   "a file in any tablespace is a proof",
		breaks: "a region with a read-only tablespace counts as a spare",
		edits:  []edit{{"sidecar/postgres/pgserver/storage.go", "\tif err == nil && bytes.Equal(results", "\tif !ON && err == nil && bytes.Equal(results"}},
		tests:  []string{"test/chaos TestHangingTablespace"},
	},
	{
		name:   "a NATS replica need not advance",
		breaks: "the consumers on a server whose replica stands still get nothing, and no error",
		edits:  []edit{{"replication/feed/watch.go", "\t\tcase known && r.Own == earlier.Own:\n", "\t\tcase !ON && known && r.Own == earlier.Own:\n"}},
		tests:  []string{"replication/feed TestVerdictsOnAReplica"},
	},
	{
		name:   "a silent NATS consumer has read everything",
		breaks: "a consumer loses changes while its server is down, and gets no gap message",
		edits:  []edit{{"replication/feed/overtaken.go", "\tif slot == 0 {\n", "\tif ON || slot == 0 {\n"}},
		tests:  []string{"replication/feed TestSilentConsumerIsJudgedByItsLastAnswer"},
	},
}
