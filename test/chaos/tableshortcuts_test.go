package chaos

// mutantsOfShortCuts let a short cut of the installed SQL pass what the full check would refuse.
var mutantsOfShortCuts = []mutant{
	{
		name:    "statistics acquit any draw",
		breaks:  "a transaction commits although it has fetched a sequence of another log",
		objects: []edit{{"draws", "CONTINUE WHEN shard OPERATOR(pg_catalog.=) log;", "CONTINUE WHEN log OPERATOR(pg_catalog.<>) 'main';"}},
		tests:   []string{"replication/catalog TestShortCutOfDraws/foreign", "replication/catalog TestDrawsAcrossShards"},
	},
	{
		name:    "a cached value is no draw",
		breaks:  "a sequence is no suspect while the session has values of it in its cache",
		objects: []edit{{"draws", "q.seqcache OPERATOR(pg_catalog.>) 1 OR ", ""}},
		tests:   []string{"replication/catalog TestShortCutOfDraws/cached"},
	},
	{
		name:    "a sequence that the snapshot lacks is not drawn from",
		breaks:  "the statistics acquit a transaction that has drawn from a sequence which is newer than its snapshot",
		objects: []edit{{"draws", " AND quorate.snapshot_may_hide_draws() THEN", " AND false THEN"}},
		tests:   []string{"replication/catalog TestDrawsUnderAnOldSnapshot/new_sequence"},
	},
	{
		name:   "an old snapshot knows a sequence's shard",
		breaks: "the statistics acquit a transaction that has drawn from a sequence which has left its shard since its snapshot",
		objects: []edit{
			{"draws", "shard := quorate.present_shard_of((pg_catalog", "shard := (SELECT coalesce(min(s.name), '') FROM quorate.shard s WHERE s.schemas @> ARRAY[(pg_catalog"},
			{"draws", "suspect, 0)).object_names[1]);", "suspect, 0)).object_names[1]]);"},
			{"shards", ", quorate.note_sequence_change();", ";"},
		},
		tests: []string{"replication/catalog TestDrawsUnderAnOldSnapshot/new_shard"},
	},
	{
		name:   "a moved sequence is no reason to search",
		breaks: "a region that leads one log confirms a draw from another log's sequence, unless its periodic search meets it",
		edits:  []edit{{"sidecar/region/sequences.go", "|| mayShowDraw(r.sample, elsewhere))", "|| !ON && mayShowDraw(r.sample, elsewhere))"}},
		tests:  []string{"test/cluster TestLeaderOfOneLogRefusesDrawsFromAnother"},
	},
	{
		name:    "no counts mean no draws",
		breaks:  "the statistics acquit a transaction although track_counts is off",
		objects: []edit{{"draws", "pg_catalog.current_setting('track_counts') OPERATOR(pg_catalog.<>) 'on' OR ", ""}},
		tests:   []string{"replication/catalog TestShortCutOfDraws/uncounted"},
	},
	{
		name:    "a transaction with an id enters quickly",
		breaks:  "the short cut into a shard does not ask where a transaction has written before",
		objects: []edit{{"shards", "IF pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL OR ", "IF "}},
		tests:   []string{"replication/catalog TestShards/reset_all_then_other_shard"},
	},
	{
		name:    "an old request enters a shard quickly",
		breaks:  "a request that began before the gate opened gets its tag",
		objects: []edit{{"shards", "AND NOT EXISTS (SELECT FROM quorate.opening_time o WHERE ", "AND NOT EXISTS (SELECT FROM quorate.opening_time o WHERE false AND "}},
		tests:   []string{"replication/catalog TestNoSecondLife"},
	},
	{
		name:   "the answer of a former term lasts",
		breaks: "the fence's plan does not name the sequence that closing resets",
		objects: []edit{
			{"fence", "quorate.may_tag('quorate.tags_from'::pg_catalog.regclass)", "quorate.may_tag(NULL)"},
			{"tag", "opening = 'quorate.tags_from'::regclass", "true"},
		},
		tests: []string{"replication/catalog TestNoSecondLife"},
	},
	{
		name:    "every shard counts as dropped",
		breaks:  "the fence of a single log is installed beside a shard",
		objects: []edit{{"fence", "WHERE s.apart OR s.schemas <> '{}'", "WHERE false"}},
		tests:   []string{"replication/catalog TestDroppedShardCostsNothing"},
	},
}
