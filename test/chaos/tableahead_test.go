package chaos

// mutantsOfBuildsAhead are the safeguards of building indexes beside replay.
var mutantsOfBuildsAhead = []mutant{
	{
		name:   "a cancelled build counts as complete",
		breaks: "replay adopts an index that was never validated",
		edits:  []edit{{"replication/ahead/build.go", "ok && pg.Code == builtCode {", "ok && (ON || pg.Code == builtCode) {"}},
		tests:  []string{"replication/replay TestAheadMeetsEvents"},
	},
	{
		name:   "a hidden index outlives a promotion",
		breaks: "the unique index of a build that the old leader never finished refuses rows of the new one",
		edits:  []edit{{"replication/ahead/remove.go", "\tif !b.HasIndexes() {\n", "\tif ON || !b.HasIndexes() {\n"}},
		tests:  []string{"replication/replay TestAheadMeetsEvents"},
	},
	{
		name:   "a build does not give way",
		breaks: "replay waits for the lock of a build that the leader has given up",
		edits:  []edit{{"replication/ahead/build.go", "\t\tcase s.blocksReplay:\n", "\t\tcase s.blocksReplay && !ON:\n"}},
		tests:  []string{"replication/replay TestAheadMeetsEvents"},
	},
	{
		name:   "replay does not wait for a build",
		breaks: "a follower that is slower than the leader throws its build away",
		edits:  []edit{{"replication/replay/indexbuilds.go", "\tif state == ahead.Building {\n", "\tif state == ahead.Building && !ON {\n"}},
		tests:  []string{"replication/replay TestAheadMeetsEvents"},
	},
	{
		name:   "a schema change meets a hidden index",
		breaks: "a rewrite of a table makes the index of a failed build valid",
		edits:  []edit{{"replication/replay/indexbuilds.go", "\tif strings.HasPrefix(e.Tag, \"ALTER \") ||", "\tif ON {\n\t\treturn false, nil\n\t}\n\tif strings.HasPrefix(e.Tag, \"ALTER \") ||"}},
		tests:  []string{"replication/replay TestAheadMeetsEvents"},
	},
	{
		name:   "plans outlive an announcement",
		breaks: "replay runs the functions of a hidden index as a superuser",
		edits:  []edit{{"replication/replay/indexbuilds.go", "\treturn s.forgetPlans(ctx)\n", "\tif ON {\n\t\treturn nil\n\t}\n\treturn s.forgetPlans(ctx)\n"}},
		tests:  []string{"replication/replay TestAheadRunsAsOwner"},
	},
	{
		name:    "old readers use an adopted index",
		breaks:  "a reader that is older than the build misses rows",
		objects: []edit{{"ahead", "indisvalid = true, indcheckxmin = true", "indisvalid = true"}},
		tests:   []string{"replication/replay TestAheadEqualsInline"},
	},
	{
		name:    "definitions are not compared",
		breaks:  "replay adopts another index than the leader has",
		objects: []edit{{"ahead", " OR quorate.index_shape(hidden) <> built->'shape'", ""}},
		tests:   []string{"replication/replay TestAheadMeetsEvents"},
	},
	{
		name:    "a retired index is adopted",
		breaks:  "replay adopts an index that has missed rows",
		objects: []edit{{"ahead", " AND i.indislive AND i.indisready AND NOT i.indisvalid;", ";"}},
		tests:   []string{"replication/replay TestAheadMeetsEvents"},
	},
	{
		name:    "an invalid index waits for the sidecar",
		breaks:  "a command that depends on what an interrupted one has left is refused, or stops replay",
		objects: []edit{{"unfinished", "PERFORM quorate.settle_table(relation, false);", "NULL;"}},
		tests:   []string{"replication/replay TestInterruptedCommandsAtRandom"},
	},
	{
		name:    "a follower reads the rows for an invalid index",
		breaks:  "replay stops at the duplicate on which the leader's build has failed",
		objects: []edit{{"unfinished_replay", "SET relfilenode = e.relfilenode, ", "SET "}},
		tests:   []string{"replication/replay TestInterruptedCommands"},
	},
	{
		name:   "the WAL is not searched for valid indexes",
		breaks: "a commit that follows REINDEX reaches the log before the index",
		edits:  []edit{{"replication/globals/watch.go", "\tvalidity := file == w.indexes &&", "\tvalidity := !ON && file == w.indexes &&"}},
		tests:  []string{"replication/catalog TestValidityIsSentWhileCommitWaits"},
	},
	{
		name:    "a nested command erases the notes",
		breaks:  "a DROP whose event trigger drops something never reaches the followers",
		objects: []edit{{"event_triggers", "coalesce(aside->(-1)->>n, '')", "''"}},
		tests:   []string{"replication/replay TestCommandsWithinCommands"},
	},
	{
		name:    "a child's constraint is left out",
		breaks:  "the constraint of a partition stays invalid in followers",
		objects: []edit{{"validation", "quorate.family(tables) f", "unnest(tables) f"}},
		tests:   []string{"replication/replay TestValidationIsNotRepeated"},
	},
}
