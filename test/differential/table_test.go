package differential

import "quorate/test/overlay"

func edit(file, before, after string) overlay.Edit {
	return overlay.Edit{File: file, Before: before, After: after}
}

var mutants = []mutant{
	{
		name: "names are looked up as another role", dimension: role, seed: 1, failure: `has stopped|differs in`,
		objects: []overlay.Edit{
			edit("statement", "WHEN '$user' THEN caller->>'role'", "WHEN '$user' THEN current_user::text"),
			edit("contents", "IF NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = partition AND NOT c.relispartition AND quorate.row_age(c.xmin) <= 0) THEN", "IF false THEN"),
		},
	},
	{
		name: "an invalid index stays on the leader", dimension: interrupted, seed: 2, failure: `has stopped|lacks the invalid index`,
		objects: []overlay.Edit{edit("unfinished", "WHERE x.object = ANY (objects) AND (x.state <> 'valid'", "WHERE x.object = ANY (objects) AND x.state = 'valid' AND (false")},
	},
	{
		name: "the planner chooses how replay joins", dimension: statistics, seed: 3, failure: `too much processor time`,
		edits: []overlay.Edit{edit("replication/replay/plan.go", "\tif p.byKey != nil && p.byKey.joins() {\n",
			"\tif ON {\n\t\treturn &statement{sql: before + p.unnest(which) + \" WHERE \" + p.sameKey(p.unnestedKey)}\n\t}\n\tif p.byKey != nil && p.byKey.joins() {\n")},
	},
	{
		name: "an inner command erases the notes of the outer one", dimension: triggers, seed: 10, failure: `has stopped|differs in`,
		objects: []overlay.Edit{edit("event_triggers", "coalesce(aside->(-1)->>n, '')", "''")},
	},
	{
		name: "overlapping commands are not checked", dimension: overlap, seed: 5, failure: `has stopped|differs in`,
		objects: []overlay.Edit{edit("overlap", "IF NOT EXISTS (SELECT FROM quorate.footprint f WHERE f.ctid = NEW.ctid) THEN", "IF true THEN")},
	},
	{
		// The fault needs both: the followers still have the partition, and the comparison reads through the parent.
		name: "a repair reads through a parent whose partition is half detached", dimension: interrupted, seed: 8, failure: `the repair has changed`,
		objects: []overlay.Edit{edit("unfinished", "AND h.inhdetachpending AND h.inhrelid = ANY (objects)", "AND false")},
		edits: []overlay.Edit{
			edit("replication/verify/unsettled.go", "\tif t.Only {\n", "\tif ON || t.Only {\n"),
			edit("replication/verify/tables.go", "\trows, _ := conn.Query(ctx, tablesQuery,",
				"\ttablesQuery := tablesQuery\n\tif ON {\n\t\ttablesQuery = mutatedText(tablesQuery, \"OR d.strategy = 'h' AND\", \"OR true OR\")\n\t}\n\trows, _ := conn.Query(ctx, tablesQuery,"),
		},
	},
}
