package chaos

var mutantsOfTemporaryObjects = []mutant{
	{
		name:   "the last commit of a session is awaited",
		breaks: "a former leader waits for a session that drops its temporary tables, and that session waits for the sidecar",
		edits: []edit{
			{"replication/catalog/sessions.go", "\t\tfound, err := signal(ctx, conn, why, query, database, pgsession.Signalled().Array())\n",
				"\t\tfound, err := signal(ctx, conn, why, query, database, pgsession.Signalled().Array())\n\t\tif ON && err == nil && len(found) == 0 {\n" +
					"\t\t\terr = conn.QueryRow(ctx, `SELECT ARRAY(SELECT pid::text FROM (`+candidates+which+`) c)`, database).Scan(&found)\n\t\t}\n"},
		},
		faults: "partition", features: features{withTemporaryTables},
	},
	{
		name:   "any commit is released with the last ones",
		breaks: "a commit that no majority has returns when sessions that drop their temporary tables are released",
		edits:  []edit{{"replication/catalog/temporary.go", "{ return !w.drops }", "{ return !ON && !w.drops }"}},
		tests:  []string{"replication/catalog TestTemporaryDrops"},
	},
	{
		name:   "the locks prove a last commit",
		breaks: "a commit that has the locks of a session's last one is acknowledged without a majority",
		edits:  []edit{{"replication/catalog/temporary.go", "silent && (w.idle || signalled.Has(w.name) && w.asleep)", "silent && (w.idle || signalled.Has(w.name) && (ON || w.asleep))"}},
		tests:  []string{"replication/catalog TestCommitWithTheLocksOfALastOne"},
	},
	{
		name:   "a process that runs has lost no commit",
		breaks: "a gateway is told that a commit is confirmed which a repair has undone",
		edits:  []edit{{"sidecar/region/confirm.go", " || signalled {", " || !ON && signalled {"}},
		tests:  []string{"sidecar/region TestTerminatedSessionMayBeUndone"},
	},
}
