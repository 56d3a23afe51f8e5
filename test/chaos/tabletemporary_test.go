package chaos

var mutantsOfTemporaryObjects = []mutant{
	{
		name:   "the last commit of a session is awaited",
		breaks: "a former leader waits for a session that drops its temporary tables, and that session waits for the sidecar",
		edits: []edit{
			{"replication/catalog/sessions.go", "\t\tfound, err := signal(ctx, conn, query, database)\n",
				"\t\tfound, err := signal(ctx, conn, query, database)\n\t\tif ON && err == nil && len(found) == 0 {\n" +
					"\t\t\terr = conn.QueryRow(ctx, `SELECT ARRAY(SELECT pid::text FROM (`+candidates+which+`) c)`, database).Scan(&found)\n\t\t}\n"},
		},
		faults: "partition", features: features{withTemporaryTables},
	},
	{
		name:   "any commit is released with the last ones",
		breaks: "a commit that no majority has returns when sessions that drop their temporary tables are released",
		edits:  []edit{{"replication/catalog/temporary.go", "\tif string(results[1].Rows[0][0]) != \"t\" {", "\tif !ON && string(results[1].Rows[0][0]) != \"t\" {"}},
		tests:  []string{"replication/catalog TestTemporaryDrops"},
	},
}
