package chaos

const (
	staleValues     = "replication/replay TestStaleValues"
	reportsFollow   = "replication/replay TestReportsFollowTheColumns"
	defaultsWriting = "replication/replay TestDefaultsThatWrite"
)

// mutantsOfValues are what gives a follower the leader's stored values, and the short cuts beside that.
var mutantsOfValues = []mutant{
	{
		name:    "a proved column is never reported",
		breaks:  "a follower keeps a stale generated value that the leader has computed again",
		objects: []edit{{"reports", "IF proved <> '{}' THEN", "IF false THEN"}},
		tests:   []string{staleValues},
	},
	{
		name:    "a row that moves counts as computed",
		breaks:  "a follower computes a stale generated value again that PostgreSQL 15 has moved to another partition",
		objects: []edit{{"reports", "unproved := generated;", "unproved := quorate.unproved_columns(relation);"}},
		tests:   []string{"replication/replay TestStaleValuesThatMove"},
	},
	{
		name:    "one changed input acquits all proved columns",
		breaks:  "a follower computes a stale generated value again that the leader has kept",
		objects: []edit{{"reports", "RETURN quorate.joined_clauses('or', conditions);", "RETURN quorate.joined_clauses('and', conditions);"}},
		tests:   []string{staleValues},
	},
	{
		name:   "updates that take an input there and back become one",
		breaks: "a follower keeps a stale generated value that the leader has computed twice",
		edits:  []edit{{"replication/replay/generated.go", "\treturn slices.ContainsFunc(p.untoldInputs,", "\treturn !ON && slices.ContainsFunc(p.untoldInputs,"}},
		tests:  []string{staleValues},
	},
	{
		name:    "every report has the session's formats",
		breaks:  "the report of a row with a time or a float finds no row, which gets the follower's own value",
		objects: []edit{{"reports", "WHEN quorate.columns_of_types(relation, fields, plain) @> fields THEN", "WHEN true THEN"}},
		tests:   []string{reportsFollow},
	},
	{
		name:    "a report keeps the former names of its columns",
		breaks:  "after a renaming, a follower stores the generated values that it computes itself",
		objects: []edit{{"ddl_end", "PERFORM quorate.refit_reports();", "NULL;"}},
		tests:   []string{reportsFollow},
	},
	{
		name:    "a default that writes is never refused",
		breaks:  "a follower evaluates it too, and writes twice",
		objects: []edit{{"rewrites", "PERFORM quorate.refuse_repeated_writes(statement, kept);", "NULL;"}},
		tests:   []string{defaultsWriting},
	},
	{
		name:   "an invalid NOT NULL stays in force",
		breaks: "a follower refuses the leader's older rows in a rewrite, and loads a new copy",
		edits:  []edit{{"replication/replay/constraints.go", "\tif pgversion.Major(a.s.conn.PgConn().ParameterStatus(\"server_version\")) < 18 {", "\tif ON || pgversion.Major(a.s.conn.PgConn().ParameterStatus(\"server_version\")) < 18 {"}},
		tests:  []string{"replication/replay TestRowsBesideConstraintsThatAreNotValid"},
		since:  18,
	},
	{
		name:   "an invalid CHECK refuses a repaired row",
		breaks: "paxosctl verify --repair cannot write a row that is older than the constraint",
		edits:  []edit{{"replication/verify/repair.go", "\trows, _ := r.conn.Query(ctx, objectionsSQL, r.quoted())\n", "\tobjectionsSQL := objectionsSQL\n\tif ON {\n\t\tobjectionsSQL = mutatedText(objectionsSQL, \", relchecks = 0\", \"\")\n\t}\n\trows, _ := r.conn.Query(ctx, objectionsSQL, r.quoted())\n"}},
		tests:  []string{"replication/verify TestRepairBesideConstraintsThatAreNotValid"},
	},
}
