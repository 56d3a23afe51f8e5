package chaos

// mutantsOfSlots are about the replication slots of the cluster.
var mutantsOfSlots = []mutant{
	{
		name:   "a stream ignores where its consumer is",
		breaks: "a stream begins at the recorded position, though its consumer names a later one",
		edits: []edit{
			{"replication/walsend/stream.go", "\tp := &progress{", "\tif ON {\n\t\tstart = cfg.From.Slot\n\t}\n\tp := &progress{"},
		},
		tests: []string{"replication/walsend TestStreamEqualsPgoutput"},
	},
	{
		name:   "void entries are streamed",
		breaks: "a consumer gets transactions that are chosen and not effective",
		edits: []edit{
			{"sidecar/shard/shardlog/reader.go", "return e.Verdict == paxosgroup.Effective && ", "return (ON || e.Verdict == paxosgroup.Effective) && "},
		},
		tests: []string{"sidecar/consumers/replicationslots TestOnlyEffectiveTransactionsAreRead"},
	},
	{
		name:   "keepalives run ahead",
		breaks: "a keepalive names a transaction of which only a part was sent",
		edits: []edit{
			{"replication/walsend/writer.go", "\t\ts.tx.begun = true\n", "\t\ts.tx.begun = true\n\t\tif ON {\n\t\t\tw.through = s.tx.slot\n\t\t}\n"},
		},
		tests: []string{"replication/walsend TestStream"},
	},
	{
		name:   "changes share an LSN",
		breaks: "a consumer that resumes within a large transaction skips the rest of it",
		edits: []edit{
			{"replication/walsend/lsn.go", "\tfilled, place :=", "\tif ON {\n\t\tn = min(n, placeLastChange)\n\t}\n\tfilled, place :="},
		},
		tests: []string{"replication/walsend TestStream"},
	},
	{
		name:   "any confirmation counts",
		breaks: "a slot moves past transactions that were not sent",
		edits: []edit{
			{"replication/walsend/progress.go", "\tp.flushed = max(p.flushed, min(", "\tif ON {\n\t\tp.sent = max(p.sent, Through(flushed))\n\t}\n\tp.flushed = max(p.flushed, min("},
		},
		tests: []string{"replication/walsend TestStream"},
	},
	{
		name:   "a stream starts anywhere",
		breaks: "a position from another log skips changes without an error",
		edits: []edit{
			{"replication/walsend/stream.go", "cfg.End()); start > end {", "cfg.End()); !ON && start > end {"},
		},
		tests: []string{"replication/walsend TestStream"},
	},
	{
		name:   "publications stay as they were",
		breaks: "a stream does not follow the changes of publications and partitions",
		edits: []edit{
			{"replication/walsend/sender.go", "\ts.router.facts.apply(d)\n", "\tif !ON {\n\t\ts.router.facts.apply(d)\n\t}\n"},
		},
		tests: []string{"replication/walsend TestStreamEqualsPgoutput"},
	},
	{
		name:   "OIDs are the writer's",
		breaks: "a stream names tables and types by the OIDs of the region that wrote them",
		edits: []edit{
			{"replication/walsend/server.go", "{ return tx.incarnation == s.incarnation }", "{ return ON || tx.incarnation == s.incarnation }"},
		},
		tests: []string{"replication/walsend TestNumbersAreTheServers"},
	},
	{
		name:   "Quorate's messages are streamed",
		breaks: "a consumer gets the messages with schema changes and password verifiers",
		edits: []edit{
			{"replication/walsend/sender.go", "c.Op == entry.Message && strings.HasPrefix(", "!ON && c.Op == entry.Message && strings.HasPrefix("},
		},
		tests: []string{"replication/walsend TestOwnMessagesAreNotSent"},
	},
	{
		name:   "streams need no SELECT",
		breaks: "a role gets rows that it may not read",
		edits: []edit{
			{"replication/walsend/route.go", "s.lineage, names); err != nil {", "s.lineage, names); !ON && err != nil {"},
		},
		tests: []string{"replication/walsend TestNoSelectNoRows"},
	},
	{
		name:   "every position is recorded",
		breaks: "an idle consumer makes the log grow",
		edits: []edit{
			{"sidecar/consumers/replicationslots/uses.go", "to > from && (u.lastTransaction", "to > from && (ON || u.lastTransaction"},
		},
		tests: []string{"sidecar/consumers/replicationslots TestWhatIsWorthARecord"},
	},
	{
		name:   "by-number is served anywhere",
		breaks: "a consumer that stores OIDs gets rows under those of another region",
		edits: []edit{
			{"sidecar/consumers/replicationslots/consumer.go", "\tcase !slot.ByNumber || ", "\tcase ON || !slot.ByNumber || "},
		},
		tests: []string{"test/cluster TestReplicationSlots"},
	},
}
