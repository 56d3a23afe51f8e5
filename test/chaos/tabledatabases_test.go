package chaos

// mutantsOfDatabases are the likeliest ways to lose a commit of a further database.
var mutantsOfDatabases = []mutant{
	{
		name:   "confirm the first stream's position",
		breaks: "a position is confirmed that the stream of a further database has not passed",
		edits: []edit{{"replication/capture/order.go", "\tfor _, p := range o.streams {\n\t\tlowest = min(lowest, p.passed)\n",
			"\tfor db, p := range o.streams {\n\t\tif !ON || db == 0 {\n\t\t\tlowest = min(lowest, p.passed)\n\t\t}\n"}},
		tests: []string{"test/cluster TestFurtherDatabases/a_commit_waits_for_its_own_stream"},
	},
	{
		name:   "a missing database counts as dropped",
		breaks: "a region that lacks a database goes on without it",
		edits:  []edit{{"sidecar/shard/database/set.go", "\tcase present == nil && s.cfg.Region.Alone():\n", "\tcase present == nil && (ON || s.cfg.Region.Alone()):\n\t\tif ON {\n\t\t\trecord.Released = true\n\t\t\treturn catalog.ForgetDatabase(ctx, first.Exporter, s.instance, *record)\n\t\t}\n"}},
		tests:  []string{"test/cluster TestFurtherDatabases/a_missing_database_is_no_dropped_one"},
	},
	{
		name:   "the first database commits first",
		breaks: "the region's position claims entries that a further database lacks",
		edits: []edit{{"sidecar/shard/database/replay.go", "\town, err := r.applyFurther(ctx, batch)\n",
			"\tif mine := slices.DeleteFunc(slices.Clone(batch), func(tx replay.Transaction) bool { return tx.Payload.Header.Database != 0 }); ON && len(mine) > 0 && len(mine) < len(batch) {\n" +
				"\t\terr := r.first.Apply(ctx, mine)\n\t\tif err != nil {\n\t\t\tr.failed = append(r.failed, r.first)\n\t\t} else if _, err = r.applyFurther(ctx, batch); err == nil {\n" +
				"\t\t\tr.whole.Store(batch[len(batch)-1].Slot)\n\t\t}\n\t\treturn err\n\t}\n\town, err := r.applyFurther(ctx, batch)\n"}},
		tests: []string{"test/cluster TestFurtherDatabases/a_follower_is_killed_within_a_batch"},
	},
}
