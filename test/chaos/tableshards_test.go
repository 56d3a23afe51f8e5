package chaos

// mutantsOfShards are safeguards that matter once a database has several shards.
var mutantsOfShards = []mutant{
	{
		name:   "two logs change the schema",
		breaks: "main's leader changes the schema of a shard that has a log of its own",
		objects: []edit{
			{"shards", "quorate.reached(tag) r GROUP BY", "quorate.reached(tag) r WHERE false GROUP BY"},
			{"shards", "u) r (shard, apart, object)", "u) r (shard, apart, object) WHERE false"},
		},
		tests: []string{"replication/catalog TestShards/ddl_of_two_leaders"},
	},
	{
		name:    "a table's shard goes by its schema",
		breaks:  "a table can leave the schemas of a shard that has a log of its own",
		objects: []edit{{"shards", "WHERE n.objects < b.objects;", "WHERE false;"}},
		tests:   []string{"replication/catalog TestShards/set_schema_out_of_shard"},
	},
	{
		name:    "shards may be joined",
		breaks:  "foreign keys and the like may join shards that have logs of their own",
		objects: []edit{{"crossings", "IF crossed.apart THEN", "CONTINUE WHEN crossed.apart; IF false THEN"}},
		tests:   []string{"replication/catalog TestShards/orphan_across_shards"},
	},
	{
		name:    "a gate closes behind writers",
		breaks:  "a shard changes its log while transactions are open that have written in it",
		objects: []edit{{"shards", "EXECUTE format('TRUNCATE %s', gate)", "EXECUTE format('DELETE FROM %s', gate)"}},
		tests:   []string{"replication/catalog TestShards/while_it_is_set_apart/write_during_unfold"},
	},
	{
		name:    "schema changes pass no gate",
		breaks:  "a shard changes its log while a transaction is open that has changed its schema",
		objects: []edit{{"shards", "PERFORM quorate.enter(reached.shard, tag);\n    END LOOP;\n    PERFORM quorate.enter(quorate.shard(), tag);\n    -- What moves", "    END LOOP;\n    PERFORM quorate.enter(quorate.shard(), tag);\n    -- What moves"}},
		tests:   []string{"replication/catalog TestShards/while_it_is_set_apart/alter_open_during_unfold"},
	},
	{
		name:    "one gate for all shards",
		breaks:  "closing one shard closes its neighbours",
		objects: []edit{{"shards", "EXECUTE format('TRUNCATE %s', gate)", "EXECUTE (SELECT 'TRUNCATE ' || string_agg(format('quorate.gate_%s', s.number), ', ') FROM quorate.shard s)"}},
		tests:   []string{"replication/catalog TestShards/neighbour_writes_on"},
	},
	{
		name:    "a gate has no horizon",
		breaks:  "a transaction that had an id before the region led a shard may write there",
		objects: []edit{{"shards", "IF xid::text::bigint < (", "IF false AND xid::text::bigint < ("}},
		tests:   []string{"replication/catalog TestShards/temp_table_before_opening"},
	},
	{
		name:    "a transaction writes in any shards",
		breaks:  "a transaction may write in two logs",
		objects: []edit{{"shards", "IF wrote <> log THEN", "IF false THEN"}},
		tests:   []string{"replication/catalog TestShards/savepoint_then_other_shard"},
	},
	{
		name:    "locks are not asked",
		breaks:  "only a setting of the session says where a transaction has written",
		objects: []edit{{"shards", "WHERE e.pid = pg_backend_pid() AND", "WHERE false AND"}},
		tests:   []string{"replication/catalog TestShards/reset_all_then_other_shard"},
	},
	{
		name:    "rows through a parent pass",
		breaks:  "partitions have no trigger for rows that are written through their parent",
		objects: []edit{{"shards", "IF part.due IS NOT NULL THEN", "IF false THEN"}},
		tests:   []string{"replication/catalog TestShards/row_through_parent"},
	},
	{
		name:   "the stream starts over at once",
		breaks: "a shard has its commits sent again while a neighbour's are on their way in a term that goes on",
		edits: []edit{
			{"sidecar/shard/propose.go", "\t\treturn s.account.InFlight(", "\t\treturn !ON && s.account.InFlight("},
		},
		tests: []string{"sidecar/shard TestStreamOverInRunningTerm"},
	},
	{
		name:   "shards confirm for themselves",
		breaks: "an effective commit is confirmed though one of another shard before it is not effective",
		edits: []edit{
			{"sidecar/cluster/ledger/ledger.go", "\tfor covered := l.covered(); n < len(l.Pending); n++ {\n", "\tfor covered := l.covered(); n < len(l.Pending); n++ {\n\t\tif next := n + 1; ON && next < len(l.Pending) && l.Pending[next].Of != l.Pending[n].Of && l.Pending[next].Of != nil && l.Pending[next].LSN <= l.Pending[next].Of.Judged() {\n\t\t\tcontinue\n\t\t}\n"},
		},
		tests: []string{"sidecar/region TestLaterCommitOfNeighbour"},
	},
	{
		name:   "a commit is looked for in one log",
		breaks: "a commit that PostgreSQL sends again belongs to the log that orders its tables by now",
		edits: []edit{
			{"sidecar/cluster/placement/directory.go", "\t\tif other != s && other.View()", "\t\tif !ON && other != s && other.View()"},
		},
		tests: []string{"sidecar/region TestRedeliveredFromBeforeUnfold"},
	},
	{
		name:   "a closed shard may be opened",
		breaks: "the next leader of a shard that was closed, to be folded, takes its writes",
		edits: []edit{
			{"sidecar/cluster/placement/record.go", "return r.Apart && (r.Decided > r.Opened || !r.Closed)", "return r.Apart && (ON || r.Decided > r.Opened || !r.Closed)"},
		},
		tests: []string{"sidecar/cluster/placement TestShardOpensInOneLog/led_from_image_behind_closed"},
	},
	{
		name:   "replay ends waiters",
		breaks: "replay terminates sessions that wait in COMMIT for a shard that the region leads, if they are in its way",
		edits: []edit{
			{"replication/replay/blockers.go", "\tspare := s.cfg.SpareCommits != nil && ", "\tspare := !ON && s.cfg.SpareCommits != nil && "},
		},
		tests: []string{"replication/replay TestAlterBehindCommit"},
	},
	{
		name:   "shards beside remote_apply_regions",
		breaks: "a shard can be made although commits wait until other regions have applied them",
		edits: []edit{
			{"sidecar/shard/placing.go", "\tif len(s.cfg.Current().RemoteApplyRegions) > 0 {\n", "\tif !ON && len(s.cfg.Current().RemoteApplyRegions) > 0 {\n"},
		},
		tests: []string{"sidecar/shard TestRemoteApplyBothWays"},
	},
	{
		name:   "migrations are not kept apart",
		breaks: "a shard can be folded and unfolded while another command changes its schema",
		edits: []edit{
			{"sidecar/operator/control/migrations.go", "\tif !ok || c.id == id", "\tif ON || !ok || c.id == id"},
		},
		tests: []string{"sidecar/operator/control TestMigrationsAreKeptApart"},
	},
	{
		name:   "a second shard is not noticed",
		breaks: "a transaction that has written in two logs, past the fence, is proposed in one of them",
		edits: []edit{
			{"replication/capture/decoder.go", "\tif d.oneLog == nil || ", "\tif ON || d.oneLog == nil || "},
		},
		tests: []string{"replication/capture TestCapture/forged_second_shard"},
	},
	{
		name:   "a torn transaction is kept",
		breaks: "a database goes on with a transaction that has written in two logs and is in none",
		edits: []edit{
			{"sidecar/region/capture.go", "\tr.markForReseed(fmt.Sprintf(\"transaction %d has written in shards %s and %s, past the fence\"", "\tif ON {\n\t\treturn\n\t}\n\tr.markForReseed(fmt.Sprintf(\"transaction %d has written in shards %s and %s, past the fence\""},
		},
		tests: []string{"sidecar/region TestForgedSecondShard"},
	},
	{
		name:   "a void closing counts",
		breaks: "a shard counts as closed though the entry that says so is void",
		edits: []edit{
			{"sidecar/shard/learn.go", "\tif d.Verdict != paxosgroup.Effective {\n", "\tif ON && d.Entry.Kind == paxosgroup.KindData && entry.IsPlacement(d.Entry.Payload) {\n\t\td.Payload, _ = entry.Decode(d.Entry.Payload)\n\t} else if d.Verdict != paxosgroup.Effective {\n"},
		},
		tests: []string{"sidecar/shard TestOnlyEffectiveSlotsAreNamed"},
	},
	{
		name:   "replaced in main first",
		breaks: "main's group forgets a region's lost disk while the group of another shard still counts on it",
		edits: []edit{
			{"sidecar/cluster/membership.go", "\tnext := main\n", "\tif ON {\n\t\treturn main\n\t}\n\tnext := main\n"},
			{"sidecar/cluster/reconfigure.go", "ok && waiting.on(", "ok && !ON && waiting.on("},
		},
		tests: []string{"sidecar/cluster TestReplacedInMainOnly/it_has_caught_up_here"},
	},
	{
		name:   "one directory answers for all",
		breaks: "a replica votes although one of log.dirs was restored to an earlier state, if main's log is not there",
		edits: []edit{
			{"paxosgroup/peer/life.go", "l.beganWith(d.Number, since); ok", "l.beganWith(d.Number, since); !ON && ok"},
		},
		tests: []string{"test/cluster TestLogDirectoryPutBack"},
	},
	{
		name:   "other shards are discarded too",
		breaks: "a region that has to undo a commit does not wait for the commits of its other shards, and undoes them with it",
		edits: []edit{
			{"sidecar/region/access.go", "\tsome := c.region.database.rewindable && ", "\tsome := !ON && c.region.database.rewindable && "},
		},
		tests: []string{"test/cluster TestRulesOfShards/divergent_beside_busy_shard"},
	},
	{
		name:   "a leader's database is not replaced",
		breaks: "a region whose replay has stopped keeps its database for as long as it leads another shard",
		edits: []edit{
			{"sidecar/region/reseed.go", "\tcase r.database.divergent != \"\" || !stopped.Proposing().IsZero():\n", "\tcase r.database.divergent != \"\" || !stopped.Proposing().IsZero() || ON && len(r.shards.Directory().Tenures()) > 0:\n"},
		},
		tests: []string{"test/cluster TestRulesOfShards/seeded_beside_busy_shard"},
	},
	{
		name:   "replay goes on below an image",
		breaks: "a region that leads one shard exports its database while it applies entries of another",
		edits: []edit{
			{"sidecar/region/export/exporter.go", "\tresume, err := x.shards.PauseReplay(ctx, followed)\n", "\tresting := followed\n\tif ON {\n\t\tresting = nil\n\t}\n\tresume, err := x.shards.PauseReplay(ctx, resting)\n"},
			// Time for entries to be applied behind the snapshot.
			{"sidecar/region/export/exporter.go", "\tpoint, err := pglogrepl.ParseLSN(made.ConsistentPoint)\n", "\tif ON {\n\t\ttime.Sleep(time.Second)\n\t}\n\tpoint, err := pglogrepl.ParseLSN(made.ConsistentPoint)\n"},
		},
		tests: []string{"test/cluster TestRulesOfShards/image_of_partial_leader"},
	},
	{
		name:   "a shard resumes below an image",
		breaks: "an image claims commits that its source made after the snapshot, in a shard that it had not taken up again",
		edits: []edit{
			{"sidecar/cluster/placement/marks.go", "\treturn slices.Equal(led, d.Tenures()) &&", "\treturn ON || slices.Equal(led, d.Tenures()) &&"},
			// Time for the export to begin, and, once the shard has resumed, for commits behind its snapshot.
			{"sidecar/shard/roles.go", "\t// An earlier session may have proposed commits", "\tif ON && !se.shard.IsMain() {\n\t\ttime.Sleep(15 * time.Second)\n\t}\n\t// An earlier session may have proposed commits"},
			{"sidecar/region/export/exporter.go", "\tnudged := make(chan error, 1)\n", `	if ON {
		_ = x.mu.Await(slotCtx, func() bool {
			return !slices.ContainsFunc(followed, func(s *shard.Shard) bool { return !s.Settled() && s.Proposing().IsZero() })
		})
		time.Sleep(2 * time.Second)
	}
	nudged := make(chan error, 1)
`},
		},
		tests: []string{"test/cluster TestImageOfResumingLeader"},
	},
	{
		name:   "any replay stands in the way",
		breaks: "commits of one shard cannot be undone once entries of another were applied behind them",
		edits: []edit{
			{"replication/rewind/collect.go", "slices.ContainsFunc(c.Commits, beneath) {", "ON && len(c.Commits) > 0 || slices.ContainsFunc(c.Commits, beneath) {"},
		},
		tests: []string{"replication/rewind TestReplayedOnTop", "test/cluster TestRewindInShards/repair_among_replays"},
	},
	{
		name:   "rows stand where main's do",
		breaks: "a repair takes another region's rows of a shard to stand at the slot of main's log",
		edits: []edit{
			{"sidecar/shard/seeding/image.go", "\t\tslots[s.Record.Name] = base.Slot\n", "\t\tif ON {\n\t\t\tbase.Slot = paxosgroup.Slot(rows.Slot)\n\t\t}\n\t\tslots[s.Record.Name] = base.Slot\n"},
		},
		tests: []string{"test/cluster TestRewindInShards/repair_among_replays"},
	},
	{
		name:   "a repair lets clients in early",
		breaks: "clients can connect to a database as soon as one of the shards to repair is right again",
		edits: []edit{
			{"sidecar/region/rewind.go", "\t\tleft--\n", "\t\tleft--\n\t\tif ON && done.Touched > 0 {\n\t\t\tif err := c.server.AllowConnections(ctx); err != nil {\n\t\t\t\treturn done, err\n\t\t\t}\n\t\t\ttime.Sleep(100 * time.Millisecond)\n\t\t}\n"},
		},
		tests: []string{"test/cluster TestRewindInShards/repair_among_replays"},
	},
	{
		name:   "main alone lets clients in",
		breaks: "a region that has lost main lets clients in while commits of another shard may still be lost",
		edits: []edit{
			{"sidecar/shard/roles.go", "\tif lost {\n\t\t// Clients that waited in COMMIT for another shard", "\tif lost && !ON {\n\t\t// Clients that waited in COMMIT for another shard"},
		},
		tests: []string{"test/cluster TestCommitOfShardWithoutLeader"},
	},
	{
		name:   "every database gets the newest schema version at once",
		breaks: "a region cannot go back to the released programs, though the log level has not risen",
		edits: []edit{
			{"replication/catalog/install.go", "i < versionMin; i++", "i < versionMin || ON && i < versionMax; i++"},
		},
		tests: []string{"test/upgrade TestDowngradeAndBack"},
	},
	{
		name:   "a copy forgets its log level",
		breaks: "a seeded region stays below the level of its log, and lacks what that level installs",
		edits:  []edit{{"sidecar/shard/seeding/seed.go", "image.Base.Slot, m.LogLevel,", "image.Base.Slot, map[bool]int{false: m.LogLevel}[ON],"}},
		tests:  []string{"test/cluster TestCopyBringsItsLevel"},
	},
	{
		name:   "entries name their shard",
		breaks: "the entries of a cluster with one log differ from those of versions without shards",
		edits: []edit{
			{"replication/entry/codec.go", "\tbe.PutUint64(b[8:], p.Header.Xid)\n", "\tif ON {\n\t\tb[2] = 1\n\t}\n\tbe.PutUint64(b[8:], p.Header.Xid)\n"},
		},
		tests: []string{"replication/capture TestOneShardPaysNothing"},
	},
	{
		name:   "marks outlive a move",
		breaks: "a region keeps the marks of sequences that another log has ordered since",
		edits: []edit{
			{"sidecar/cluster/placement/marks.go", "\tif m.Tracker != nil {\n\t\tm.Tracker = m.Tracker.Without(", "\tif !ON && m.Tracker != nil {\n\t\tm.Tracker = m.Tracker.Without("},
		},
		tests: []string{"sidecar/cluster/placement TestMarksDoNotOutliveAMove"},
	},
	{
		name:   "a read misses a move",
		breaks: "a linearizable read chooses the logs to wait for by what its region knew when it began",
		edits: []edit{
			{"sidecar/shard/fresh.go", "\tindex, err := set.main.group.ReadIndex(ctx)\n", "\tset.mu.Lock()\n\tearly := set.Directory().ReadTargets(0)\n\tset.mu.Unlock()\n\tindex, err := set.main.group.ReadIndex(ctx)\n"},
			{"sidecar/shard/fresh.go", "\tg, asking := errgroup.WithContext", "\tif ON && early != nil {\n\t\ttargets = append(targets[:1], early[1:]...)\n\t}\n\tg, asking := errgroup.WithContext"},
		},
		faults: "move unseen",
		shards: 2,
	},
	{
		name:   "only main can be too far behind",
		breaks: "a region waits for ever for truncated entries of another shard",
		edits:  []edit{{"sidecar/region/incarnations.go", "\t\t\tif s.Group().NeedsSnapshot() {", "\t\t\tif (!ON || s.IsMain()) && s.Group().NeedsSnapshot() {"}},
		tests:  []string{"test/cluster TestLogOfAShardIsCut"},
	},
}
