package chaos

const followerKeeps = "replication/catalog TestFollowerKeepsToWhatTheLeaderDid/"

const generatedRepairs = "replication/verify TestGeneratedRepairs"

// noDoubtAtInterrupt lets the sidecar terminate a session in COMMIT without a doubt.
var noDoubtAtInterrupt = edit{"sidecar/checks/doubt/doubt.go", "\tif !s.HasLed() {\n", "\tif ON {\n\t\treturn func([]string) {}\n\t}\n\tif !s.HasLed() {\n"}

// mutantsOfDifferences are the safeguards against regions that differ without a word, and against clients that
// learn too much or too little, where two features or two sessions meet.
var mutantsOfDifferences = []mutant{
	{
		name:   "a newer object hides REASSIGN OWNED",
		breaks: "REASSIGN OWNED is not sent if the former owner has anything when it commits",
		objects: []edit{{"globals", "WHERE f.oid IS NOT NULL OR n.value IS NOT NULL",
			"WHERE (f.oid IS NOT NULL OR n.value IS NOT NULL) AND NOT EXISTS (SELECT FROM pg_shdepend d WHERE d.refobjid = m.role AND d.deptype = 'o')"}},
		faults: "slow links", features: features{withOwners},
		tests: []string{followerKeeps + "commands_on_owners"},
	},
	{
		name:   "REASSIGN OWNED reaches newer objects",
		breaks: "followers also reassign what the role has got since the leader ran the command",
		edits:  []edit{{"replication/globals/plan.go", "\t\tif c.Objects == nil {\n", "\t\tif ON || c.Objects == nil {\n"}},
		faults: "slow links", features: features{withOwners},
		tests: []string{followerKeeps + "commands_on_owners"},
	},
	{
		name:   "DROP OWNED reaches newer objects",
		breaks: "followers also drop what the role has got since the leader ran the command",
		edits: []edit{{"replication/catalog/ddl.go", "\tif d.Reached != nil {\n\t\tif _, err := db.Exec(ctx, \"SELECT quorate.narrow_drop(",
			"\tif !ON && d.Reached != nil {\n\t\tif _, err := db.Exec(ctx, \"SELECT quorate.narrow_drop("}},
		faults: "slow links", features: features{withOwners},
		tests: []string{followerKeeps + "commands_on_owners"},
	},
	{
		name:    "sent pages are not counted",
		breaks:  "a write to a large object commits although a page that is newer than its snapshot was not sent",
		objects: []edit{{"large_objects", "quorate.send_pages(object, first, last) <> last - first + 1", "quorate.send_pages(object, first, last) < 0"}},
		faults:  "slow links", features: features{withLargeObjects},
		tests: []string{"replication/replay TestLargeObjects"},
	},
	{
		name:   "calls by built-in OIDs pass",
		breaks: "a driver that has the OIDs of functions built in writes large objects in one region only",
		edits:  []edit{{"sidecar/gateway/tracker/tracker.go", "\tcase t.callsUnwrapped && ", "\tcase !ON && t.callsUnwrapped && "}},
		faults: "slow links", features: features{withLargeObjects},
		tests: []string{"sidecar/gateway TestGateway/calls_by_built-in_OIDs"},
	},
	{
		name:    "changes of roles commit early",
		breaks:  "a change of roles where main is not led is acknowledged, and then set back",
		objects: []edit{{"early", " OR quorate.may_have_changed_roles())", ")"}},
		faults:  "slow links", features: features{withShards, withEarlyCommits, withRoles},
		tests: []string{"sidecar/gateway/earlycommit TestChangeOfRolesWaits"},
	},
	{
		name:   "a role that cannot be dropped stays",
		breaks: "a dropped role that owns something in another database of a server keeps its name and rights there",
		edits:  []edit{{"replication/globals/apply.go", "\t\tif known.PutAside {\n", "\t\tif !ON && known.PutAside {\n"}},
		faults: "slow links", features: features{withRoles, withLeftovers},
		tests: []string{followerKeeps + "a_role_that_cannot_be_dropped"},
	},
	{
		name:    "a role that was put aside is sent",
		breaks:  "a region that leads sends a dropped role that its server still has",
		objects: []edit{{"globals", "WHERE a.rolname ~ '^quorate_dropped_[0-9]+$')\n", "WHERE false)\n"}},
		tests:   []string{followerKeeps + "a_role_that_cannot_be_dropped"},
	},
	{
		name:   "settings of Quorate stay in the leader",
		breaks: "ALTER ROLE … SET quorate.commit reaches no other region",
		edits:  []edit{{"replication/globals/plan.go", "\tif want.QuorateSettings != nil {\n", "\tif !ON && want.QuorateSettings != nil {\n"}},
		faults: "slow links", features: features{withRoles},
		tests: []string{followerKeeps + "settings_of_Quorate"},
	},
	{
		name:   "every start is an upgrade",
		breaks: "a sidecar that starts installs its SQL again, and needs locks that a waiting COMMIT may hold",
		edits:  []edit{{"replication/catalog/install.go", "\tif have == want && listening == len(eventTriggers)", "\tif !ON && have == want && listening == len(eventTriggers)"}},
		tests:  []string{"replication/catalog TestSecondInstallOnlyReads"},
	},
	{
		name:     "a start causes no doubt",
		breaks:   "the gateway of a leader that has crashed shows commits that no majority has",
		edits:    []edit{{"sidecar/checks/doubt/doubt.go", "\ts.active.Store(s.marked.Load())\n", "\ts.active.Store(!ON && s.marked.Load())\n"}},
		scenario: "crash_of_a_cut_off_leader",
		tests:    []string{"sidecar/checks/doubt TestASidecarThatHasLedStartsInDoubt"},
	},
	{
		name:     "a lost term causes no doubt",
		breaks:   "listeners hear of the commits that a former leader ends and undoes",
		edits:    []edit{{"sidecar/region/access.go", "\tr.doubt.Begin()\n", "\tif !ON {\n\t\tr.doubt.Begin()\n\t}\n"}, noDoubtAtInterrupt},
		scenario: "notification_of_a_deposed_leader",
	},
	{
		name:   "an ended COMMIT causes no doubt",
		breaks: "the gateway shows the rows of a session that the sidecar has ended in COMMIT, although no majority has them",
		edits:  []edit{noDoubtAtInterrupt},
		tests:  []string{"test/cluster TestRolesWhereOnlyAShardIsLed"},
	},
	{
		name:   "LISTEN does not wait for early commits",
		breaks: "the row of an early commit is neither found by a read after LISTEN nor notified",
		edits:  []edit{{"sidecar/gateway/notify/source.go", "\t\tif listens && ", "\t\tif !ON && listens && "}},
		tests:  []string{"sidecar/gateway TestListen"},
	},
	{
		name:   "LISTEN does not wait for replay",
		breaks: "a row is neither found by a read after LISTEN nor notified",
		edits:  []edit{{"sidecar/gateway/notify/listener.go", "\tif err != nil || !added || ", "\tif ON || err != nil || !added || "}},
		faults: "replay held up", features: features{withListeners},
		tests: []string{"sidecar/gateway TestListen"},
	},
	{
		name:   "a new leader's notifications are not held",
		breaks: "a notification overtakes one that its sender had sent to the former leader",
		edits:  []edit{{"sidecar/gateway/notify/stream.go", "\tcase len(s.held) > 0:\n", "\tcase !ON && len(s.held) > 0:\n"}},
		tests:  []string{"sidecar/gateway/notify TestSenderKeepsItsOrderAcrossLeaders"},
	},
	{
		name:   "a term's notifications end before its commits",
		breaks: "a notification overtakes one whose commit the former leader still hides",
		edits:  []edit{{"sidecar/gateway/notify/source.go", "\t\tif len(ended) > 0 {\n", "\t\tif !ON && len(ended) > 0 {\n"}},
		tests:  []string{"sidecar/gateway TestListen"},
	},
	{
		name:     "notifications take two ways",
		breaks:   "a notification of a session's own server overtakes an earlier one of another region",
		edits:    []edit{{"sidecar/gateway/notify/listener.go", "\trelayed := home != nil && ", "\trelayed := !ON && home != nil && "}},
		scenario: "notification_behind_replay",
		tests:    []string{"sidecar/gateway TestListen"},
	},
	{
		name:   "prepared statements are judged once",
		breaks: "a statement that was prepared before its routine got a LISTEN hears only its own server",
		edits:  []edit{{"sidecar/gateway/listening.go", "\t\t\ts.track.DoubtPrepared()\n", "\t\t\tif !ON {\n\t\t\t\ts.track.DoubtPrepared()\n\t\t\t}\n"}},
		tests:  []string{"sidecar/gateway TestListen"},
	},
	{
		name:   "domains are not surveyed",
		breaks: "a session moves without a setting that the default of a domain has made",
		edits: []edit{{"sidecar/gateway/graph/rows.go", "\te := sqltext.Analyze(text, false).Effects()\n",
			"\tif ON && strings.HasPrefix(o.Name, \"default of domain \") {\n\t\treturn\n\t}\n\te := sqltext.Analyze(text, false).Effects()\n"}},
		tests: []string{"sidecar/gateway TestGateway/moves_whole"},
	},
	{
		name:   "new objects get the follower's default privileges",
		breaks: "an object in the log of an earlier version has other grants in followers",
		edits:  []edit{{"replication/catalog/ddl.go", "\tif d.Privileges != nil {\n", "\tif !ON && d.Privileges != nil {\n"}},
		tests:  []string{"replication/catalog TestOverlappingTransactions/privileges_in_an_old_log"},
	},
	{
		name:    "the words of a command are not read",
		breaks:  "a command commits although a name in it has got another meaning, and followers differ",
		objects: []edit{{"footprint", "named := quorate.lookups(tokens, path);", ""}},
		tests:   []string{"replication/catalog TestOverlappingTransactions/known_pairs"},
	},
	{
		name:    "sent rows have no footprint",
		breaks:  "a label is renamed before the commit of a REFRESH that has sent it, and followers stop",
		objects: []edit{{"renaming", "IF reads IS NOT NULL THEN", "IF false THEN"}},
		tests:   []string{"replication/catalog TestIndependentWork/sent_rows"},
	},
	{
		name:    "a renaming awaits no writer of a regclass",
		breaks:  "a row reaches the log with the former name of a table, and followers stop",
		objects: []edit{{"renaming", "quorate.tables_with(types || naming)", "quorate.tables_with(types)"}},
		tests:   []string{"replication/catalog TestIndependentWork/writers"},
	},
	{
		name:    "a renamed object counts as new",
		breaks:  "a renaming awaits no writer once its transaction has altered the object, and followers stop",
		objects: []edit{{"renaming", "SELECT bool_and(CASE WHEN age(r.writer)", "SELECT bool_or(CASE WHEN age(r.writer)"}},
		tests:   []string{"replication/catalog TestIndependentWork/writers"},
	},
	{
		name:    "replay forgets what it has dropped",
		breaks:  "a row names a table that was dropped before the row's commit, and followers stop",
		objects: []edit{{"dropped", "HAVING count(*) > 0;", "HAVING false;"}},
		tests:   []string{"replication/replay TestObjectsDroppedBesideTheirValues"},
	},
	{
		name:    "Quorate's rows can be deleted",
		breaks:  "a script that deletes from all tables takes a region's identity",
		objects: []edit{{"truncation", "AND g.applies", "AND g.type = 34"}},
		tests:   []string{"replication/catalog TestPrivilegesAreQuoratesOwn"},
	},
	{
		name:    "an unlogged parent hides its children",
		breaks:  "rows of a logged child reach the log without a tag, and a gateway repeats their request",
		objects: []edit{{"unlogged", " AND NOT c.relhassubclass", ""}},
		tests:   []string{"replication/catalog TestUnloggedWritesGetNoTag"},
	},
	{
		name:    "followers choose the names of constraints",
		breaks:  "two overlapping commands give constraints other names in followers",
		objects: []edit{{"chosen_names", "PERFORM quorate.take_constraint_names(told);", "NULL;"}},
		tests:   []string{"replication/catalog TestIndependentWork/names_of_constraints"},
	},
	{
		name:    "Quorate's tables can be truncated",
		breaks:  "a script that empties all tables takes a region's identity",
		objects: []edit{{"dumps", "PERFORM quorate.guard_tables(), ", "PERFORM "}},
		tests:   []string{"replication/catalog TestPrivilegesAreQuoratesOwn"},
	},
	{
		name:    "visible schema changes are not compared",
		breaks:  "a command commits although another one has overtaken it, and followers stop or differ",
		objects: []edit{{"overlap", "AND w.keys && read)", "AND false)"}},
		tests:   []string{"replication/catalog TestOverlappingTransactions/generated_pairs"},
	},
	{
		name:    "a reader makes no claim",
		breaks:  "a command commits although a conflicting one waits for the majority",
		objects: []edit{{"overlap", "VALUES (own, others, read)", "VALUES (own, others, '{}')"}},
		tests:   []string{"replication/catalog TestOverlappingTransactions/a_commit_that_waits"},
	},
	{
		name:   "a constant ends with its line",
		breaks: "the display of a schema change shows the part of a password that is in the next line",
		edits:  []edit{{"replication/sqltext/lexer.go", "\t\t\tif quote != '\\'' || n == 0 {\n", "\t\t\tif ON || quote != '\\'' || n == 0 {\n"}},
		tests:  []string{"replication/catalog TestShown"},
	},
	{
		name:   "a repair goes by the range",
		breaks: "a region that sorts a key differently loses rows that the leader has",
		edits:  []edit{{"replication/verify/repair.go", "\t\tif key == nil {\n", "\t\tif ON || key == nil {\n"}},
		tests:  []string{generatedRepairs},
	},
	{
		name:   "triggers fire in a repair",
		breaks: "a trigger that is always enabled keeps a repair from inserting the leader's rows",
		edits:  []edit{{"replication/verify/repair.go", "\tif allOff == \"\" {\n", "\tif ON || allOff == \"\" {\n"}},
		tests:  []string{generatedRepairs},
	},
	{
		name:   "keys have the operators of pg_catalog",
		breaks: "a key of type citext, or with a collation of its own, is compared in another order than that of its index",
		edits:  []edit{{"replication/verify/tables.go", "&t.Types, &t.Order)\n", "&t.Types, &t.Order)\n\t\tif ON {\n\t\t\tt.Order = nil\n\t\t}\n"}},
		tests:  []string{generatedRepairs},
	},
	{
		name:   "a comparison follows the statistics",
		breaks: "the planner may read a whole table for each range, and for each row of a repair",
		edits:  []edit{{"replication/verify/rows.go", "\t\tfmt.Fprintf(&set, ", "\t\tif ON {\n\t\t\tbreak\n\t\t}\n\t\tfmt.Fprintf(&set, "}},
		tests:  []string{generatedRepairs},
	},
	{
		name:   "an image is only a dump",
		breaks: "a seeded region lacks what a dump does not restore, and differs for good",
		edits:  []edit{{"snapshot/undumped.go", "\tif len(relations) == 0 {\n", "\tif ON || len(relations) == 0 {\n"}},
		tests:  []string{"snapshot TestCopyIsCalledEqual"},
	},
	{
		name:   "replay takes a role of an image",
		breaks: "a stopped entry is tried again while the server has the roles of a load that was given up",
		edits:  []edit{{"sidecar/shard/replayer.go", "\tif halt.ImageRoles && halt.missingRole != nil {", "\tif !ON && halt.ImageRoles && halt.missingRole != nil {"}},
		tests:  []string{"test/cluster TestStoppedRowWhereRolesStay"},
	},
}
