package differential

import "math/rand/v2"

// odd are names that need quotes, or are cut to 63 bytes.
var odd = []string{`"a;b'c""d$$%I\1"`, `"ü --x"`, "a_name_that_is_longer_than_sixty_three_bytes_so_that_the_server_cuts_it"}

// depth makes what only deeper schemas have: partitions of partitions, indexes that are put
// together, views over views, commands that fail or are interrupted halfway.
func depth(r *rand.Rand) string {
	name, col := qualified(r), column(r)
	alter := "ALTER TABLE " + name + " "
	return pick(r, []func() string{
		func() string {
			return "CREATE TABLE deep (id int, a int, b text, PRIMARY KEY (id, a)) PARTITION BY LIST (a); CREATE TABLE deep_1 PARTITION OF deep FOR VALUES IN (1, 2) PARTITION BY HASH (id);" +
				"CREATE TABLE deep_1_0 PARTITION OF deep_1 FOR VALUES WITH (MODULUS 2, REMAINDER 0); CREATE TABLE deep_1_1 PARTITION OF deep_1 FOR VALUES WITH (MODULUS 2, REMAINDER 1); CREATE TABLE deep_x PARTITION OF deep DEFAULT"
		},
		func() string {
			return "INSERT INTO deep SELECT g, g % 4, g FROM generate_series(1, 40) g ON CONFLICT DO NOTHING"
		},
		func() string {
			return "UPDATE deep SET a = " + one(r, []string{"1", "3", "a + 1"}) + " WHERE id % 3 = 0"
		},
		func() string {
			return "ALTER TABLE deep " + one(r, []string{"DETACH PARTITION deep_1", "ATTACH PARTITION deep_1 FOR VALUES IN (1, 2)", "DETACH PARTITION deep_x", "ATTACH PARTITION deep_x DEFAULT", "ADD COLUMN e uuid DEFAULT gen_random_uuid()", "DROP COLUMN IF EXISTS e"})
		},
		func() string {
			return one(r, []string{"CREATE INDEX deep_b ON ONLY deep (b)", "CREATE INDEX deep_1_b ON ONLY deep_1 (b)", "CREATE INDEX CONCURRENTLY deep_x_b ON deep_x (b)", "CREATE INDEX ON deep_1_0 (b)", "ALTER INDEX deep_b ATTACH PARTITION deep_1_b", "ALTER INDEX deep_b ATTACH PARTITION deep_x_b", "DROP INDEX deep_b"})
		},
		func() string {
			return alter + "ADD CONSTRAINT apart EXCLUDE (" + col + " WITH =)" + one(r, []string{"", " DEFERRABLE INITIALLY DEFERRED"})
		},
		func() string {
			return alter + "ADD CONSTRAINT later CHECK (" + col + " IS NOT NULL OR id > 0) NOT VALID"
		},
		func() string { return alter + "VALIDATE CONSTRAINT later" },
		func() string {
			return "CREATE TRIGGER counted AFTER INSERT ON " + name + " REFERENCING NEW TABLE AS fresh FOR EACH STATEMENT EXECUTE FUNCTION counted()"
		},
		func() string { return "CREATE OR REPLACE VIEW v1 AS SELECT id, id + 1 AS next FROM " + name },
		func() string {
			return "CREATE OR REPLACE VIEW v2 AS SELECT id FROM v1 WHERE id > 0 WITH CASCADED CHECK OPTION"
		},
		func() string { return "CREATE MATERIALIZED VIEW m2 AS SELECT n, random() AS r FROM m1" },
		func() string { return "REFRESH MATERIALIZED VIEW m2" + one(r, []string{"", " WITH NO DATA"}) },
		func() string {
			return "ALTER " + one(r, []string{"TYPE mood", "TYPE pair", "DOMAIN positive", "FUNCTION stamp()", "SEQUENCE s1"}) + " SET SCHEMA " + one(r, []string{"public", "other"})
		},
		func() string { return "ALTER SCHEMA other RENAME TO another; ALTER SCHEMA another RENAME TO other" },
		func() string {
			return "CREATE TABLE " + one(r, odd) + " (" + one(r, odd) + " serial PRIMARY KEY, b text DEFAULT ';')"
		},
		func() string { return "INSERT INTO " + one(r, odd) + " (b) VALUES ('x'), (NULL)" },
		func() string { return "CREATE INDEX ON " + one(r, odd) + " (b, lower(b))" },
		func() string { return "DROP TABLE IF EXISTS " + one(r, odd) + ", t3 CASCADE" },
		func() string {
			return "COPY " + name + " (id, " + col + ") FROM PROGRAM 'seq -f %g;\"%g\" 300 310' (FORMAT csv, DELIMITER ';', FORCE_NULL (" + col + "))"
		},
		func() string {
			return "DO $$ DECLARE r record; BEGIN FOR r IN SELECT * FROM " + name + " ORDER BY id LIMIT 9 FOR UPDATE LOOP BEGIN UPDATE " + name + " SET " + col + " = " + value(r) + " WHERE id = r.id; IF r.id % 2 = 0 THEN RAISE 'undone'; END IF; EXCEPTION WHEN raise_exception THEN NULL; END; END LOOP; END $$"
		},
		func() string {
			return "DO $$ BEGIN FOR i IN 1..4 LOOP EXECUTE 'CREATE TABLE IF NOT EXISTS step_' || i || ' (id int PRIMARY KEY); INSERT INTO step_' || i || ' VALUES (1) ON CONFLICT DO NOTHING'; IF i = 3 THEN ROLLBACK; ELSE COMMIT; END IF; END LOOP; END $$"
		},
		func() string { return "CREATE EVENT TRIGGER told ON ddl_command_end EXECUTE FUNCTION told()" },
		func() string {
			return "CREATE TEMP VIEW v1 AS SELECT 1 AS id; CREATE TEMP TABLE IF NOT EXISTS t3 AS SELECT 1 AS id"
		},
		func() string { return "DISCARD TEMP" },
	})
}

// long are commands that take a while and can be interrupted in the midst of it.
func long(r *rand.Rand) string {
	name, col := qualified(r), column(r)
	return pick(r, []func() string{
		func() string { return "ALTER TABLE " + name + " ADD COLUMN e uuid DEFAULT gen_random_uuid()" },
		func() string { return "ALTER TABLE " + name + " ALTER id TYPE bigint" },
		func() string { return "CREATE UNIQUE INDEX CONCURRENTLY hurried ON " + name + " (" + col + ")" },
		func() string { return "REINDEX TABLE CONCURRENTLY " + name },
		func() string { return "DROP INDEX CONCURRENTLY IF EXISTS hurried" },
		func() string { return "REFRESH MATERIALIZED VIEW m1" },
		func() string { return "CREATE TABLE t3 AS SELECT * FROM " + name },
		func() string { return "UPDATE " + name + " SET " + col + " = " + col },
	})
}
