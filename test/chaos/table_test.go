package chaos

import "slices"

// mutant is a safeguard of the product that is switched off.
type mutant struct {
	name    string
	breaks  string
	edits   []edit
	objects []edit // of replication/catalog/objects, by the name of a file; they need no ON
	// What notices: a directed scenario; rounds of the suite with faults whose names
	// contain faults; and each of these tests of other packages, by the package's
	// directory and the test's name.
	scenario string
	faults   string
	shards   int      // of these rounds; 0: one
	features features // of these rounds; nil: those of featuresOfRows
	tests    []string
	since    int // the first major version of PostgreSQL on which the safeguard has work; 0: all
}

var mutants = slices.Concat(mutantsOfOneLog, mutantsOfShards, mutantsOfTenants, mutantsOfContinuity, mutantsOfEarlyCommits, mutantsOfLargeBatches, mutantsOfPieces, mutantsOfTheArchive, mutantsOfRestores, mutantsOfTheFeed, mutantsOfSlots, mutantsOfMembers, mutantsOfSuccession, mutantsOfDifferences, mutantsOfBuildsAhead, mutantsOfKeptSessions, mutantsOfProfiles, mutantsOfLogins, mutantsOfRights, mutantsOfPlans, mutantsOfDisks, mutantsOfDatabases, mutantsOfTemporaryObjects, mutantsOfMisfits, mutantsOfValues, mutantsOfMerges, mutantsOfPrefetch, mutantsOfShortCuts)

var mutantsOfOneLog = []mutant{
	{
		name:   "confirm before chosen",
		breaks: "a commit is confirmed to PostgreSQL when it was captured",
		edits: []edit{
			{"sidecar/cluster/ledger/ledger.go", "\t\t\tif p.LSN > of.Judged() {\n", "\t\t\tif !ON && p.LSN > of.Judged() {\n"},
			{"sidecar/cluster/ledger/ledger.go", "\t\t\tif !p.Checked && p.LSN > of.Repaired && !of.Own.Matches(p.Header) {", "\t\t\tif !ON && !p.Checked && p.LSN > of.Repaired && !of.Own.Matches(p.Header) {"},
		},
		faults: "partition",
	},
	{
		name:   "confirm a keepalive too far",
		breaks: "the end of WAL that a keepalive names is confirmed, whatever was captured before and is not chosen",
		edits: []edit{
			{"sidecar/region/capture.go", "\tr.ledger.Add(shard.Position{LSN: lsn, At: time.Now()})\n", "\tif ON && r.stream != nil {\n\t\tr.stream.Confirm(lsn)\n\t}\n\tr.ledger.Add(shard.Position{LSN: lsn, At: time.Now()})\n"},
		},
		faults: "partition",
	},
	{
		name:   "promote before applied",
		breaks: "the fence opens though entries below the term's opening are not applied yet",
		edits: []edit{
			{"sidecar/shard/promote.go", "return se.role.applied >= known }", "return ON || se.role.applied >= known }"},
			{"sidecar/shard/promote.go", "return se.view.term.ballot == ballot && se.role.applied >= se.view.term.slot }", "return se.view.term.ballot == ballot && (ON || se.role.applied >= se.view.term.slot) }"},
			{"sidecar/consensus.go", "AppliesFirst: true,", "AppliesFirst: !ON,"},
		},
		scenario: "promoted_while_behind",
	},
	{
		name:   "an open fence counts as closed",
		breaks: "a region that loses its term just after the fence has opened takes its own commits for divergent",
		edits: []edit{
			{"replication/catalog/fence.go", "\t\t\tif err := completeOpening(",
				"\t\t\tif ON && tick.Sleep(ctx, time.Millisecond) != nil {\n\t\t\t\treturn fail(ctx.Err())\n\t\t\t}\n\t\t\tif err := completeOpening("},
		},
		tests: []string{"replication/catalog TestInterruptedOpening"},
	},
	{
		name:   "skip the origin check",
		breaks: "capture proposes transactions that replay wrote as if this region had committed them",
		edits: []edit{
			{"replication/capture/decoder.go", "\td.tx.replayed = ownname.IsOrigin(", "\td.tx.replayed = !ON && ownname.IsOrigin("},
		},
		scenario: "nothing_is_replaced",
	},
	{
		name:   "fence off and repair off",
		breaks: "a deposed region neither closes its fence nor discards what was not chosen",
		edits: []edit{
			{"sidecar/shard/roles.go", "CloseFence(ctx context.Context, conn *pgx.Conn) error {\n", "CloseFence(ctx context.Context, conn *pgx.Conn) error {\n\tif ON {\n\t\treturn nil\n\t}\n"},
			{"sidecar/region/incarnations.go", "\tif r.database.divergent == \"\" {\n\t\tr.database.divergent = why", "\tif r.database.divergent == \"\" && !ON {\n\t\tr.database.divergent = why"},
			{"sidecar/cluster/role/role.go", "\tcase !in.Lineage && in.Unresolved > 0:", "\tcase !ON && !in.Lineage && in.Unresolved > 0:"},
			{"sidecar/shard/roles.go", "\tclean := se.database.Divergence() == \"\" && se.shard.Unresolved() == 0 && se.conn.Intact()", "\tclean := ON || se.database.Divergence() == \"\" && se.shard.Unresolved() == 0 && se.conn.Intact()"},
		},
		faults: "partition",
	},
	{
		name:   "sequence move off",
		breaks: "followers do not set their sequences to the marks, nor move them past the values that they store",
		edits: []edit{
			{"sidecar/shard/shardlog/replaying.go", "\tcfg.Marks, cfg.Stored = sequence.Apply, sequence.NoteStored\n",
				"\tcfg.Marks, cfg.Stored = sequence.Apply, sequence.NoteStored\n\tif ON {\n\t\tcfg.Marks, cfg.Stored = func(context.Context, *pgx.Conn, []entry.Mark) error { return nil }, nil\n\t}\n"},
		},
		faults: "transfer", // a leader that was killed may lead again, with its own sequences
	},
	{
		name:   "a high mark covers while it is lowered",
		breaks: "commits are confirmed under a sequence mark that a planned transfer is replacing by a lower one",
		edits: []edit{
			{"replication/sequence/margins.go", " = true, e.hasProposed, true, false\n", " = true, e.hasProposed, !ON, ON && e.hasChosen\n"},
		},
		tests: []string{"replication/sequence TestTransfersRepeatNoValue"},
	},
	{
		name:   "a renamed schema goes unnoticed",
		breaks: "marks name a sequence by the former name of its schema, and reach none in the other regions",
		edits:  []edit{{"replication/sequence/definitions.go", "all = all || s.schemas[oid]", "all = all || s.schemas[oid] && !ON"}},
		tests:  []string{"replication/sequence TestDefinitionsFollowEveryChange"},
	},
	{
		name:   "a running change counts as ended",
		breaks: "the definition of a sequence is read before its change is visible, and never again",
		edits:  []edit{{"replication/sequence/definitions.go", "running[string(row[2])] = true", "running[string(row[2])] = !ON"}},
		tests:  []string{"replication/sequence TestDefinitionsFollowEveryChange"},
	},
	{
		name:   "sequence coverage off",
		breaks: "a position is confirmed before a chosen mark covers the sequence values drawn up to it",
		edits: []edit{
			{"sidecar/cluster/ledger/ledger.go", "\t\tif p.arrival > covered {", "\t\tif !ON && p.arrival > covered {"},
		},
		scenario: "nextval_only_failover",
	},
	{
		name:   "no horizon",
		breaks: "a region that leads again proposes transactions that began before another region led",
		edits: []edit{
			{"sidecar/cluster/ledger/ledger.go", "\tif c.Xid < horizon {", "\tif !ON && c.Xid < horizon {"},
			{"replication/catalog/fence.go", "\tn, err := endSessions(ctx, conn, pgsession.ForFence, conn.Config().Database, which)\n", "\tif ON {\n\t\treturn 0, nil\n\t}\n\tn, err := endSessions(ctx, conn, pgsession.ForFence, conn.Config().Database, which)\n"},
		},
		scenario: "straggler_across_terms",
	},
	{
		name:   "own entries are applied",
		breaks: "replay applies the database's own commits, which it already holds",
		edits: []edit{
			{"sidecar/shard/replayer.go", "d.Entry.Kind != paxosgroup.KindData || d.Entry.Incarnation == se.database.Incarnation() {\n\t\treturn nil, nil", "d.Entry.Kind != paxosgroup.KindData || !ON && d.Entry.Incarnation == se.database.Incarnation() {\n\t\treturn nil, nil"},
		},
		faults: "kill",
	},
	{
		name:   "redelivered commits are proposed",
		breaks: "a commit that PostgreSQL sends again is proposed again, though the log holds it",
		edits: []edit{
			{"sidecar/cluster/ledger/ledger.go", "\tif term.IsZero() || c.LSN < of.Judged() || of.Unproposed {", "\tif term.IsZero() || !ON && c.LSN < of.Judged() || of.Unproposed {"},
		},
		tests: []string{"sidecar/cluster/ledger TestLedgerDecidesOnTransactions"},
	},
	{
		name:   "divergent rows are not hidden",
		breaks: "clients stay connected, and can connect, to a database that holds commits that were not chosen",
		edits: []edit{
			{"sidecar/region/access.go", "\tc.mu.Update(func() { c.region.KeepBlocked(s) })\n\treturn c.server.ShutOut(ctx)", "\tif ON {\n\t\treturn nil\n\t}\n\tc.mu.Update(func() { c.region.KeepBlocked(s) })\n\treturn c.server.ShutOut(ctx)"},
		},
		scenario: "waiters_of_a_deposed_leader",
	},
	{
		name:   "confirm past divergent commits",
		breaks: "a position past commits that were not chosen is confirmed before the sessions that wait for them are ended",
		edits: []edit{
			{"sidecar/region/access.go", "import (\n", "import (\n\tchaostime \"time\"\n"},
			{"sidecar/region/access.go", "\tc.region.held = true\n\tc.mu.WakeWatchers()\n", "\tif ON && c.region.stream != nil {\n\t\tc.region.stream.Confirm(c.ledger.Captured)\n\t\tchaostime.Sleep(300 * chaostime.Millisecond)\n\t}\n\tc.region.held = true\n\tc.mu.WakeWatchers()\n"},
		},
		scenario: "waiters_of_a_deposed_leader",
	},
	{
		name:   "settings are not watched",
		breaks: "the sidecar does not notice that synchronous_standby_names was reset",
		edits: []edit{
			{"sidecar/region/watchdog.go", "\tif foreign || err == nil &&", "\tif foreign || !ON && err == nil &&"},
			{"sidecar/region/watchdog.go", "preflight.Stops); unfit != nil {\n", "preflight.Stops); !ON && unfit != nil {\n"},
		},
		scenario: "synchronous_setting_reset",
	},
	{
		name:   "a position of its own",
		breaks: "replay's position is not committed together with the rows",
		edits: []edit{
			{"replication/replay/position.go", "\tcase s.notesMoves:\n", "\tcase ON && !force:\n\t\treturn \"SELECT $1::pg_lsn, coalesce(pg_current_xact_id_if_assigned()::text, $2::text)\", params\n\tcase s.notesMoves:\n"},
		},
		faults: "PostgreSQL",
	},
	{
		name:   "a rollback moves the position",
		breaks: "replay skips a batch whose session ended just before its commit",
		edits: []edit{
			{"replication/replay/position.go", "err == nil && !noted {", "err == nil && (ON || !noted) {"},
		},
		tests: []string{"replication/replay TestBatchEndsInItsCommit"},
	},
	{
		name:   "any term of one's own will do",
		breaks: "a region that leads again continues as if no other region had led in between",
		edits: []edit{
			{"sidecar/cluster/role/role.go", "&& foreign.Less(opened)", "&& (ON || foreign.Less(opened))"},
		},
		faults: "transfer",
	},
	{
		name:   "a lost slot is made anew",
		breaks: "a database whose replication slot is gone gets a new slot and keeps what it committed without one",
		edits: []edit{
			{"sidecar/postgres/pgserver/incarnation.go", "\t\tcase errors.Is(err, pgx.ErrNoRows):\n\t\t\treturn 0, &slotLostError{name, \"is gone\"}", "\t\tcase ON && errors.Is(err, pgx.ErrNoRows):\n\t\t\tif _, err := conn.Exec(ctx, \"SELECT pg_create_logical_replication_slot($1, 'pgoutput')\", name); err != nil {\n\t\t\t\treturn 0, err\n\t\t\t}\n\t\tcase errors.Is(err, pgx.ErrNoRows):\n\t\t\treturn 0, &slotLostError{name, \"is gone\"}"},
		},
		scenario: "slot_lost_on_leader",
	},
	{
		name:   "undone commits are forgotten",
		breaks: "the sidecar does not record up to which position commits were undone, so it proposes them when PostgreSQL sends them again",
		edits: []edit{
			{"sidecar/shard/session.go", "\tse.shard.account.Repaired = repaired\n", "\tif !ON {\n\t\tse.shard.account.Repaired = repaired\n\t}\n"},
			{"sidecar/shard/repair.go", "\t\tse.shard.account.Repaired = last\n", "\t\tif !ON {\n\t\t\tse.shard.account.Repaired = last\n\t\t}\n"},
		},
		scenario: "undone_and_handed_over_again",
	},
	{
		name:   "a repair replays rows that it undid",
		breaks: "a repair replays log entries that touch the rows it undid, and then restores these rows as well",
		edits: []edit{
			{"replication/replay/repair.go", "\tif !a.touched.collecting && !slices.ContainsFunc(keys[:n], tt.has) {", "\tif !a.touched.collecting && (ON || !slices.ContainsFunc(keys[:n], tt.has)) {"},
		},
		scenario: "repair_meets_later_insert",
	},
	{
		name:   "COMMIT is not seen to wait",
		breaks: "a region takes writes though no test commit has waited for the sidecar",
		edits: []edit{
			{"sidecar/region/probes.go", "\t\tif waited, err = c.proveOnce(ctx); err != nil || waited {\n", "\t\tif waited, err = c.proveOnce(ctx); ON || err != nil || waited {\n"},
		},
		tests: []string{"test/cluster TestCommitsThatDoNotWaitYet"},
	},
	{
		name:   "what waits is not handed over again",
		breaks: "a restarted sidecar continues with the next commit and skips those that it had not proposed",
		edits: []edit{
			{"sidecar/shard/state.go", "\t\ts.role.restart = ballot\n\t} else {", "\t\tif ON {\n\t\t\ts.role.proposing, s.account.Unproposed = ballot, false\n\t\t} else {\n\t\t\ts.role.restart = ballot\n\t\t}\n\t} else {"},
		},
		tests: []string{"test/cluster TestCommitsThatDoNotWaitYet"},
	},
	{
		name:   "a second database is none of our business",
		breaks: "tables that are found in another database of the server take writes, which are released by confirmations for this one",
		edits: []edit{
			{"replication/catalog/guard.go", "if !found.open || template {", "if ON || !found.open || template {"},
		},
		tests: []string{"test/cluster TestSecondDatabaseOnTheLeadersServer"},
	},
	{
		name:   "fragments of any attempt",
		breaks: "a large transaction that was captured twice is assembled from fragments of both attempts",
		edits: []edit{
			{"sidecar/shard/shardlog/fragments.go", "p.Attempt == c.Attempt, nil", "(ON || p.Attempt == c.Attempt), nil"},
		},
		tests: []string{"sidecar/shard/shardlog TestFragmentsAreFoundAmongOtherEntries"},
	},
	{
		name:   "a failed batch leaves its session",
		breaks: "replay reuses a session that has set its position and rolled back",
		edits: []edit{
			{"replication/replay/apply.go", "force)\n\tif err != nil {\n\t\ts.drop()\n", "force)\n\tif err != nil && !ON {\n\t\ts.drop()\n"},
		},
		tests: []string{"replication/replay TestRollbackThenBookkeeping"},
	},
	{
		name:   "bookkeeping is published",
		breaks: "capture proposes changes of the sidecar's own tables as if users had made them",
		edits: []edit{
			{"replication/capture/decoder.go", "\tif string(schema) == entry.LocalSchema {\n", "\tif !ON && string(schema) == entry.LocalSchema {\n"},
		},
		tests: []string{"replication/capture TestCapture/all_tables_publishes_fence"},
	},
	{
		name:   "idle positions are not handed on",
		breaks: "capture does not report positions of WAL that holds nothing to replicate",
		edits: []edit{
			{"replication/capture/decoder.go", "\td.handed = walEnd\n\treturn d.handler.Position(ctx, walEnd)\n", "\td.handed = walEnd\n\tif ON {\n\t\treturn nil\n\t}\n\treturn d.handler.Position(ctx, walEnd)\n"},
		},
		tests: []string{"replication/capture TestCommitWaitsForConfirm"},
	},
	{
		name:   "only one position is told",
		breaks: "the sidecar reports the received position to PostgreSQL, and zero as flushed and applied",
		edits: []edit{
			{"replication/capture/stream.go", " // written\n", " // written\n\tif ON {\n\t\tp = positions{}\n\t}\n"},
		},
		tests: []string{"replication/capture TestStatusSetsAllThreePositions"},
	},
	{
		name:   "the stream outlives its session",
		breaks: "a sidecar whose other connections have ended keeps the replication stream open and confirms nothing on it",
		edits: []edit{
			{"replication/capture/stream.go", "\t\ts.conn.SetReadDeadline(time.Unix(1, 0))\n", "\t\tif ON {\n\t\t\treturn\n\t\t}\n\t\ts.conn.SetReadDeadline(time.Unix(1, 0))\n"},
		},
		tests: []string{"test/cluster TestLeadersServerBecomesUnfit"},
	},
	{
		name:   "one message a transaction",
		breaks: "the messages of one transaction's rows have the same id, and the stream keeps the first",
		edits: []edit{
			{"replication/feed/position.go", "\treturn string(strconv.AppendUint(b, p.Ordinal, 10))\n", "\tif ON {\n\t\tp.Ordinal = min(p.Ordinal, 1)\n\t}\n\treturn string(strconv.AppendUint(b, p.Ordinal, 10))\n"},
		},
		tests: []string{"replication/feed TestFeed/three_rows_one_slot_feed"},
	},
	{
		name:   "the feed begins at the present",
		breaks: "a publisher leaves out what was committed before it began",
		edits: []edit{
			{"replication/feed/publisher.go", "\tp.update(func(s *Status) { s.State, s.Slot = \"publishing\", tail.next })\n", "\tif ON && tail.next > 1 {\n\t\ttail.next++\n\t}\n\tp.update(func(s *Status) { s.State, s.Slot = \"publishing\", tail.next })\n"},
		},
		tests: []string{"replication/feed TestFeed/restart_beyond_the_duplicate_window"},
	},
	{
		name:    "the fence closes by DELETE",
		breaks:  "a transaction whose snapshot is older than the closing of the fence can still write",
		objects: []edit{{"fence", "TRUNCATE quorate.open RESTART IDENTITY;", "DELETE FROM quorate.open;"}},
		tests:   []string{"replication/catalog TestFence/rr_older_than_lease"},
	},
	{
		name:    "the short cut takes any snapshot",
		breaks:  "a transaction whose snapshot is older than the opening of the fence can write",
		objects: []edit{{"fence", "setval('quorate.opened_below', pg_snapshot_xmax(quorate.own_snapshot())::text::bigint)", "setval('quorate.opened_below', 1)"}},
		tests:   []string{"replication/catalog TestShortCutOfFence"},
	},
	{
		name:   "the fence survives a crash",
		breaks: "a server takes writes after a crash if it did before",
		edits: []edit{
			{"replication/catalog/install.go", "\t\tsteps = append(steps, string(b))\n", "\t\tif ON {\n\t\t\tb = []byte(strings.Replace(string(b), \"CREATE UNLOGGED TABLE quorate.open (\", \"CREATE TABLE quorate.open (PRIMARY KEY (shard),\", 1))\n\t\t}\n\t\tsteps = append(steps, string(b))\n"},
		},
		objects: []edit{{"fence", "AND o.postmaster_start OPERATOR(pg_catalog.=) pg_catalog.pg_postmaster_start_time()", ""}},
		tests:   []string{"replication/catalog TestFenceAfterRestart/fence_after_crash"},
	},
	{
		name:   "the replica role passes",
		breaks: "the triggers of the fence and of DDL do not fire with session_replication_role = replica",
		edits: []edit{
			{"replication/catalog/install.go", "\t\tdigest.Write([]byte(texts[i]))\n", "\t\tdigest.Write([]byte(texts[i]))\n\t\tif ON {\n\t\t\ttexts[i] = strings.NewReplacer(\"ENABLE ALWAYS\", \"ENABLE\", \"t.tgenabled = 'A'\", \"t.tgenabled = 'O'\").Replace(texts[i])\n\t\t}\n"},
		},
		tests: []string{"replication/catalog TestFence/replica_role_ddl"},
	},
	{
		name:    "partitions have no fence",
		breaks:  "a write that names a partition does not meet the fence",
		objects: []edit{{"fence", "c.relpersistence <> 't'", "c.relpersistence <> 't' AND NOT c.relispartition"}},
		tests:   []string{"replication/catalog TestFence/leaf_write"},
	},
	{
		name:   "a shut database is opened for all",
		breaks: "while the sidecar connects to a closed database, every client can connect too",
		edits: []edit{
			{"sidecar/postgres/pgserver/access.go", `" ALLOW_CONNECTIONS true CONNECTION LIMIT 0")`, `" ALLOW_CONNECTIONS true CONNECTION LIMIT "+map[bool]string{false: "0", true: "-1"}[ON])`},
		},
		tests: []string{"sidecar/postgres/pgserver TestNobodySlipsIn"},
	},
	{
		name:   "any server will do",
		breaks: "the sidecar does not check whether the server is the one it had before",
		edits: []edit{
			{"sidecar/postgres/pgserver/servermark.go", "\tcase m.Incarnation != now.Incarnation:\n", "\tcase ON || m.Incarnation != now.Incarnation:\n"},
		},
		tests: []string{"sidecar/postgres/pgserver TestAnotherServerIsRecognised"},
	},
	{
		name:   "recovery looks like an exchange",
		breaks: "after the crash of a backend, a region discards a database that was created or seeded shortly before",
		edits:  []edit{{"sidecar/postgres/pgserver/servermark.go", " && d.Run == now.Run\n", " && (ON || d.Run == now.Run)\n"}},
		tests:  []string{"sidecar/postgres/pgserver TestCrashRecoveryIsNoExchange"},
	},
	{
		name:   "all that is in suspense is remembered",
		breaks: "a sidecar without a quorum remembers every commit of clients that do not wait for one",
		edits: []edit{
			{"sidecar/cluster/ledger/ledger.go", "\tif l.Full {", "\tif !ON && l.Full {"},
		},
		tests: []string{"sidecar/region TestCommitsInSuspenseAreBounded"},
	},
	{
		name:   "deadlocks stand",
		breaks: "the sidecar does not end a session that waits in COMMIT and holds a lock that decoding this commit needs",
		edits: []edit{
			{"sidecar/region/incarnations.go", "\tbreaking.Go(func() { db.BreakDeadlocks(ctx, r.noteBlockers) })\n", "\tif !ON {\n\t\tbreaking.Go(func() { db.BreakDeadlocks(ctx, r.noteBlockers) })\n\t}\n"},
		},
		tests: []string{"test/cluster TestRulesOfTerms/lock_pg_class"},
	},
	{
		name:   "readers hold up a promotion",
		breaks: "a region that is about to lead waits for readers that block replay, as a follower does",
		edits: []edit{
			{"replication/replay/session.go", "{ s.promoting.Store(v) }", "{ s.promoting.Store(v && !ON) }"},
		},
		tests: []string{"replication/replay TestReaderInTheWay"},
	},
	{
		name:   "an invalidated slot will do",
		breaks: "the sidecar does not check whether the server has dropped WAL that the replication slot needs",
		edits: []edit{
			{"sidecar/postgres/pgserver/incarnation.go", "\t\tcase status != nil && *status == \"lost\" || position == nil:\n", "\t\tcase !ON && status != nil && *status == \"lost\" || position == nil:\n"},
		},
		tests: []string{"test/cluster TestServerLosesItsHistory/slot_invalidated"},
	},
	{
		name:   "only what writes is applied",
		breaks: "openings and no-ops, which write nothing to a database, do not count as applied",
		edits: []edit{
			{"sidecar/shard/replayer.go", "\tr.shard.role.applied = slot\n", "\tif !ON || r.session.replay.Progress() == uint64(slot) {\n\t\tr.shard.role.applied = slot\n\t}\n"},
		},
		tests: []string{"test/cluster TestRulesOfTerms/noop_slot_wait_applied"},
	},
	{
		name:   "own commits by their region",
		breaks: "commits of the region's earlier, wiped server count as commits of its new one",
		edits: []edit{
			{"sidecar/shard/learn.go", "\t\tif d.Entry.Incarnation != s.database.Incarnation() || p.Type == entry.TypeFragment {\n", "\t\tif d.Entry.Incarnation != s.database.Incarnation() && !(ON && d.Entry.Term.Replica == s.group.Status().ID) || p.Type == entry.TypeFragment {\n"},
			{"sidecar/cluster/ledger/ledger.go", "p.LSN > of.Repaired && !of.Own.Matches(p.Header) {", "p.LSN > of.Repaired && !ON && !of.Own.Matches(p.Header) {"},
			{"sidecar/region/capture.go", "return !s.Account().Own.AllResent(c.resumptions, c.ledger.Seen)", "return !ON && !s.Account().Own.AllResent(c.resumptions, c.ledger.Seen)"},
		},
		tests: []string{"test/cluster TestServerLosesItsHistory/lsn_reuse_after_wipe"},
	},
	{
		name:   "a server that was put back goes on",
		breaks: "the sidecar does not check whether the server still has its own commits from the log, or whether its replication slot has moved back",
		edits: []edit{
			{"sidecar/region/capture.go", "\tif !c.ledger.Looking {\n", "\tif ON || !c.ledger.Looking {\n"},
			{"sidecar/shard/session.go", "\tcase applied < base:\n", "\tcase !ON && applied < base:\n"},
			{"sidecar/shard/session.go", "\tcase redelivered < floor:\n", "\tcase !ON && redelivered < floor:\n"},
		},
		tests: []string{"test/cluster TestServerLosesItsHistory/vm_rollback"},
	},
	{
		name:   "the leader's image is an ordinary snapshot",
		breaks: "an image taken from the leader may hold commits that are not chosen",
		edits: []edit{
			{"sidecar/region/reseed.go", "\tcase leading:\n", "\tcase !ON && leading:\n"},
			{"sidecar/region/reseed.go", "\tcase settled:\n\t\treturn c.exporter.FromFollower(ctx)\n", "\tcase ON || settled:\n\t\treturn c.exporter.FromFollower(ctx)\n"},
			{"sidecar/region/export/exporter.go", "\t\t\tif !s.Settled() {\n", "\t\t\tif !ON && !s.Settled() {\n"},
		},
		tests: []string{"test/cluster TestRulesOfFive/seed_with_waiter_then_depose"},
	},
	{
		name:   "a new database begins at nothing",
		breaks: "a seeded region does not know the slot of its image",
		edits: []edit{
			{"sidecar/postgres/pgserver/incarnation.go", "\tif at > 0 {\n\t\tif _, err := conn.Exec(ctx, \"SELECT pg_replication_origin_advance(", "\tif !ON && at > 0 {\n\t\tif _, err := conn.Exec(ctx, \"SELECT pg_replication_origin_advance("},
		},
		tests: []string{"test/cluster TestRulesOfFive/reseed_with_two_losses"},
	},
	{
		name:   "a new database begins too far on",
		breaks: "a seeded region continues some slots above its image",
		edits: []edit{
			{"sidecar/postgres/pgserver/incarnation.go", "\tname := InstanceName(inc)\n", "\tname := InstanceName(inc)\n\tif ON && at > 0 {\n\t\tat += 20\n\t}\n"},
		},
		tests: []string{"test/cluster TestRulesOfFive/reseed_with_two_losses"},
	},
	{
		name:   "a region that is seeded cuts its log",
		breaks: "while a database is replaced, the region cuts its log at the last chosen slot, though no database here holds those entries",
		edits: []edit{
			{"sidecar/region/incarnations.go", "\tbases, err := seeder.Seed(ctx, above)\n", "\tbases, err := seeder.Seed(ctx, above)\n\tif ON {\n\t\t_ = r.main.Group().Truncate(ctx, r.main.Group().Status().Chosen)\n\t}\n"},
		},
		tests: []string{"test/cluster TestRulesOfFive/reseed_with_two_losses"},
	},
	{
		name:   "schema changes are not replayed",
		breaks: "followers do not apply the leader's DDL",
		edits: []edit{
			{"sidecar/shard/shardlog/replaying.go", "\tif err := catalog.ReplayDDL(ctx, conn, content); err != nil {\n", "\tif ON {\n\t\treturn nil\n\t}\n\tif err := catalog.ReplayDDL(ctx, conn, content); err != nil {\n"},
		},
		tests: []string{"test/cluster TestOperations/ddl_replicates"},
	},
	{
		name:   "followers keep their slots",
		breaks: "a region that no longer leads confirms no positions, so its server keeps all WAL",
		edits: []edit{
			{"sidecar/cluster/placement/directory.go", "v := s.View(); !v.Settled && v.Proposing", "v := s.View(); (ON || !v.Settled) && v.Proposing"},
		},
		tests: []string{"test/cluster TestOperations/planned_transfer"},
	},
	{
		name:   "what is on its way is handed over again",
		breaks: "a new session with the server does not wait for the outcome of what the earlier one proposed in the same term",
		edits: []edit{
			{"sidecar/shard/roles.go", "return !se.shard.account.InFlight(", "return ON || !se.shard.account.InFlight("},
		},
		tests: []string{"test/cluster TestSessionsLostInFlight"},
	},
	{
		name:   "roles are confirmed unseen",
		breaks: "a position is confirmed before the WAL was searched for changes of roles",
		edits: []edit{
			{"sidecar/cluster/ledger/ledger.go", "\t\tif p.arrival > l.Vetting.Vetted && l.Vetting.Needed {", "\t\tif !ON && p.arrival > l.Vetting.Vetted && l.Vetting.Needed {"},
		},
		tests: []string{"test/cluster TestRolesUnderFaults"},
	},
	{
		name:   "writers do not wait for replay",
		breaks: "commits are confirmed at once, however far the other databases lag",
		edits: []edit{
			{"sidecar/region/capture.go", "\tif r.paced > 0 && leads", "\tif !ON && r.paced > 0 && leads"},
		},
		tests: []string{"test/cluster TestOperations/slow_replay"},
	},
	{
		name:   "leadership goes by the wall clock",
		breaks: "a leader whose wall clock is set back gives up its lease",
		edits: []edit{
			{"paxosgroup/runner/engine.go", "\tif ahead <= 0 {\n", "\tif ahead == 0 || !ON && ahead < 0 {\n"},
		},
		tests: []string{"paxosgroup/runner TestWallClockOfALeader"},
	},
	{
		name:   "linearizable reads do not ask",
		breaks: "a read that is to be linearizable shows what its region has applied",
		edits: []edit{
			{"sidecar/gateway/reading.go", "return level{name: asked, since: time.Now}, nil", "return level{name: asked, since: func() time.Time {\n\t\t\tif ON {\n\t\t\t\treturn time.Time{}\n\t\t\t}\n\t\t\treturn time.Now()\n\t\t}}, nil"},
		},
		faults: "partition",
	},
	{
		name:   "the bound of a read is not kept",
		breaks: "a read with a bound shows what its region has applied, however old",
		edits: []edit{
			{"sidecar/gateway/reading.go", "since: func() time.Time { return time.Now().Add(-d) }}, nil", "since: func() time.Time {\n\t\t\t\tif ON {\n\t\t\t\t\treturn time.Time{}\n\t\t\t\t}\n\t\t\t\treturn time.Now().Add(-d)\n\t\t\t}}, nil"},
		},
		faults: "partition",
	},
	{
		name:   "the gateway awaits only COMMIT",
		breaks: "a transaction that ends without the statement COMMIT is reported before a majority has it",
		edits: []edit{
			{"sidecar/gateway/tracker/gate.go", "\tcase g.inBlock:\n", "\tcase g.inBlock || ON:\n"},
		},
		tests: []string{"sidecar/gateway TestEndings"},
	},
	{
		name:   "one wait covers later commits",
		breaks: "a wait of the gateway before a commit counts for that commit",
		edits: []edit{
			{"sidecar/gateway/tracker/gate.go", "position < g.awaitedTo &&", "(position < g.awaitedTo || ON && g.awaitedTo > 0) &&"},
		},
		tests: []string{"sidecar/gateway TestEndings"},
	},
	{
		name:   "routines are not surveyed",
		breaks: "a session moves without a setting that a routine has made under a computed name",
		edits: []edit{
			{"sidecar/gateway/handoff.go", "case setter != \"\":", "case setter != \"\" && !ON:"},
		},
		tests: []string{"sidecar/gateway TestGateway/moves_whole/custom_settings"},
	},
	{
		name:   "open transactions outlive the leader",
		breaks: "a transaction goes on with its locks in a region that leads no longer",
		edits: []edit{
			{"sidecar/gateway/transfer.go", "\t\tcase <-leader.Ctx.Done():\n", "\t\tcase <-leader.Ctx.Done():\n\t\t\tif ON {\n\t\t\t\t<-ctx.Done()\n\t\t\t\treturn\n\t\t\t}\n"},
			{"sidecar/gateway/transfer.go", "\t\ts.flow.Freeze()\n", "\t\tif !ON {\n\t\t\ts.flow.Freeze()\n\t\t}\n"},
		},
		tests: []string{"sidecar/gateway TestGateway/moves_whole/open_transactions"},
	},
	{
		name:   "open transactions are not frozen",
		breaks: "a transaction gets answers after its region has stopped waiting for it",
		edits: []edit{
			{"sidecar/gateway/transfer.go", "if n.Step == routing.StepFreeze {", "if n.Step == routing.StepFreeze && !ON {"},
		},
		tests: []string{"sidecar/gateway TestGateway/moves_whole/a_transfer_in_a_hurry"},
	},
	{
		name:   "commands on roles rest on the warning",
		breaks: "a cancelled command on roles reports success without a majority",
		edits: []edit{
			{"sidecar/gateway/tracker/gate.go", "case t.gate.unannounced &&", "case !ON && t.gate.unannounced &&"},
		},
		tests: []string{"sidecar/gateway TestGateway/cancels_a_muted_commit"},
	},
	{
		name:   "deferred statements may change their columns",
		breaks: "a driver decodes values by the description of before",
		edits: []edit{
			{"sidecar/gateway/tracker/deferred.go", "s.described && d.columns != s.columns:", "s.described && d.columns != s.columns && !ON:"},
		},
		tests: []string{"sidecar/gateway TestGateway/moves_whole/what_has_changed_since_the_log-in"},
	},
	{
		name:   "replay draws its own type OIDs",
		breaks: "a replayed type keeps the OID that this server gave it",
		edits: []edit{
			{"replication/catalog/ddl.go", "\tif d.Types != nil && d.Settings != nil {\n", "\tif !ON && d.Types != nil && d.Settings != nil {\n"},
		},
		tests: []string{"test/typenumbers TestGeneratedTypes"},
	},
	{
		name:   "own writes are not waited for",
		breaks: "a session that is to see its role's writes shows what its region has applied",
		edits: []edit{
			{"sidecar/gateway/request.go", "\t\ts.last.set()\n", "\t\tif !ON {\n\t\t\ts.last.set()\n\t\t}\n"},
		},
		faults: "partition",
	},
	{
		name:   "messages need no mark",
		breaks: "an entry has the messages of applications that were written on a follower",
		edits: []edit{
			{"replication/capture/messages.go", "case d.tx.mark == nil:", "case !ON && d.tx.mark == nil:"},
		},
		tests: []string{"replication/capture TestMessagesOfApplications"},
	},
	{
		name:   "large objects are not truncated",
		breaks: "replay leaves out the truncation of a large object",
		edits: []edit{
			{"replication/replay/messages.go", "\t\"encoding/hex\"\n", "\t\"bytes\"\n\t\"encoding/hex\"\n"},
			{"replication/replay/messages.go", "\treturn a.pl.query(\"SELECT quorate.replay_large_object", "\tif ON && bytes.Contains(content, []byte(`\"truncate\"`)) {\n\t\treturn nil\n\t}\n\treturn a.pl.query(\"SELECT quorate.replay_large_object"},
		},
		tests: []string{"replication/replay TestLargeObjects"},
	},
	{
		name:   "a repair ends with older marks",
		breaks: "a repaired region sets its sequences back to the marks of its own term",
		edits: []edit{
			{"sidecar/shard/repair.go", "\tse.mu.Update(func() { se.set.Directory().EndTenure(se.shard, true) })\n", "\tif !ON {\n\t\tse.mu.Update(func() { se.set.Directory().EndTenure(se.shard, true) })\n\t}\n"},
			{"replication/sequence/apply.go", "apply(ctx, conn, part, true)", "apply(ctx, conn, part, !ON)"},
		},
		tests: []string{"test/cluster TestRepairKeepsNewerMarks"},
	},
}
