package differential

import "math/rand/v2"

// servers is the major version of the cluster's servers.
var servers int

// newer uses what PostgreSQL 17 and 18 have brought. It is drawn where the servers are that
// new, so that a seed gives the same run on older ones.
func newer(r *rand.Rand) string {
	name, col := qualified(r), column(r)
	alter := "ALTER TABLE " + name + " "
	expression := one(r, []string{"upper(id::text)", "coalesce(b, 'none')", "'x' || (id % 7)"})
	return pick(r, []func() string{
		func() string {
			return alter + "ADD COLUMN " + col + " text GENERATED ALWAYS AS (" + expression + ")" + one(r, []string{"", " VIRTUAL", " STORED"})
		},
		func() string { return alter + "ALTER COLUMN " + col + " SET EXPRESSION AS (" + expression + ")" },
		func() string {
			return alter + "ADD CONSTRAINT filled NOT NULL " + col + one(r, []string{"", " NOT VALID", " NO INHERIT"})
		},
		func() string { return alter + "VALIDATE CONSTRAINT filled" },
		func() string {
			return alter + "ALTER CONSTRAINT filled " + one(r, []string{"INHERIT", "NO INHERIT"})
		},
		func() string {
			return alter + "ADD " + one(r, []string{"CHECK (id > 5)", "FOREIGN KEY (" + col + ") REFERENCES " + qualified(r) + " (id)"}) + " NOT ENFORCED"
		},
		func() string { return alter + "ADD COLUMN " + col + " uuid DEFAULT uuidv7()" },
		func() string {
			return "CREATE TABLE " + name + " (a int4range, id int4range, b text, PRIMARY KEY (a, id WITHOUT OVERLAPS))"
		},
		func() string {
			return "INSERT INTO " + name + " (a, id) SELECT int4range(g % 5, g % 5 + 1), int4range(g, g + 5) FROM generate_series(1, 50) g"
		},
		func() string {
			return "UPDATE " + name + " SET id = int4range(lower(id) + " + one(r, []string{"5", "100"}) + ", upper(id) + 100)"
		},
		func() string {
			return "MERGE INTO " + name + " t USING generate_series(1, 9) g ON t.id = g WHEN MATCHED THEN UPDATE SET " + col + " = " + value(r) +
				" WHEN NOT MATCHED BY SOURCE AND t.id % 2 = 0 THEN DELETE RETURNING merge_action(), old.id, new.id"
		},
		func() string {
			return "WITH c AS (UPDATE " + name + " SET " + col + " = " + value(r) + " RETURNING old.id AS o, new.id AS n) INSERT INTO t1 (a) SELECT o + n FROM c"
		},
		func() string {
			return "COPY " + name + " (id, " + col + `) FROM PROGRAM 'printf "5001\t1\nx\t2\n5003\ty\n"' WITH (ON_ERROR ignore)`
		},
	})
}
