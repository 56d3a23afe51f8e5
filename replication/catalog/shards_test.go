package catalog_test

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

// eu and us are shards beside main, each with a schema of that name.
var (
	eu = catalog.Placed{Name: "eu", Number: 2, Schemas: []string{"eu"}, Leader: "r1"}
	us = catalog.Placed{Name: "us", Number: 3, Schemas: []string{"us"}, Leader: "r5"}
)

func apart(p catalog.Placed) catalog.Placed {
	p.Apart, p.Decided = true, 10
	return p
}

func gate(p catalog.Placed) catalog.Gate {
	g := catalog.Gate{Shard: p.Name, Log: "main", Number: p.Number}
	if p.Apart {
		g.Log = p.Name
	}
	return g
}

func place(t *testing.T, own *pgx.Conn, shards ...catalog.Placed) {
	t.Helper()
	if err := catalog.PlaceShards(ctx(t), own, shards); err != nil {
		t.Fatal(err)
	}
}

func openGate(t *testing.T, own *pgx.Conn, p catalog.Placed, counter int64, horizon uint64) {
	t.Helper()
	if err := gate(p).Open(ctx(t), own, counter, 1, horizon); err != nil {
		t.Fatal(err)
	}
}

func TestShards(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	client := postgrestest.Connect(t, s, "postgres")
	open(t, own, 1)
	postgrestest.Exec(t, client, "CREATE SCHEMA eu", "CREATE SCHEMA us", "CREATE TABLE shared (id int PRIMARY KEY)",
		"CREATE TABLE eu.orders (id int PRIMARY KEY)", "CREATE TABLE us.orders (id int PRIMARY KEY)", "CREATE TYPE mood AS ENUM ('ok')", "CREATE TABLE eu.moods (m mood)",
		"CREATE TYPE street AS (name text)", "CREATE TYPE address AS (s street, zip text)", "CREATE TABLE shape (x int)", "CREATE TABLE eu.homes (a address[], s shape)", "CREATE SEQUENCE eu.numbers",
		"CREATE VIEW eu.recent AS SELECT FROM eu.orders", "CREATE MATERIALIZED VIEW eu.summary AS SELECT FROM eu.orders", "CREATE TYPE eu.pair AS (a int, b int)", `CREATE DOMAIN eu."odd ""name" AS int`,
		"CREATE FUNCTION eu.one() RETURNS int LANGUAGE sql AS 'SELECT 1'", "CREATE SEQUENCE our_numbers", "CREATE VIEW our_view AS SELECT 1 AS one", "CREATE TYPE our_pair AS (a int, b int)",
		"CREATE FUNCTION our_one() RETURNS int LANGUAGE sql AS 'SELECT 1'", "CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'",
		"CREATE TRIGGER pass BEFORE INSERT ON eu.orders FOR EACH ROW EXECUTE FUNCTION pass()", "CREATE RULE pass AS ON DELETE TO eu.orders WHERE false DO ALSO NOTHING", "CREATE POLICY pass ON eu.orders USING (true)",
		"CREATE TYPE colour AS ENUM ('red')", "CREATE TYPE paint AS (c colour, litres int)", "CREATE TYPE unit AS ENUM ('kg')", "CREATE TABLE weight (u unit)",
		"CREATE FUNCTION lowest() RETURNS int IMMUTABLE RETURN 0", "CREATE FUNCTION is_small(int) RETURNS boolean IMMUTABLE RETURN $1 > lowest()",
		"CREATE DOMAIN small AS int CHECK (is_small(VALUE))", "CREATE FUNCTION first_key() RETURNS int IMMUTABLE RETURN 0", "CREATE FUNCTION next_key() RETURNS int RETURN first_key()",
		"CREATE TABLE eu.cans (p paint[], w weight, s small, k int DEFAULT next_key())")
	before := query[string](t, own, "SELECT prosrc FROM pg_proc WHERE oid = 'quorate.pass(text, oid)'::regprocedure")

	t.Run("one_shard_pays_nothing", func(t *testing.T) {
		if strings.Contains(before, "quorate.enter") {
			t.Errorf("the fence of a cluster with one shard also looks after others:\n%s", before)
		}
	})
	t.Run("schemas", func(t *testing.T) {
		postgrestest.Exec(t, client, `CREATE SCHEMA "Far ""East"""`)
		for schema, want := range map[string]string{
			"eu": "", `Far "East"`: "", "none": "create it first", "": `there is no schema ""`, "EU": "pg_namespace, here eu", `"Far ""East"""`: `pg_namespace, here Far "East"`, "eu,us": "without commas",
			"pg_catalog": "cannot belong", "quorate": "cannot belong",
		} {
			err := catalog.SchemasFor(ctx(t), own, []string{schema})
			if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
				t.Errorf("schema %s: %v", schema, err)
			}
		}
	})

	place(t, own, eu, us)
	refused(t, client, "25006", "INSERT INTO eu.orders VALUES (1)") // its gate is made closed
	openGate(t, own, eu, 1, 0)
	openGate(t, own, us, 1, 0)
	if err := catalog.SchemasFor(ctx(t), own, []string{"eu"}); err == nil || !strings.Contains(err.Error(), "belongs to shard eu already") {
		t.Errorf("a schema of another shard: %v", err)
	}

	postgrestest.Exec(t, client, "CREATE TABLE eu.later (id int)")
	t.Run("folded shards are written together", func(t *testing.T) {
		postgrestest.Exec(t, client, "BEGIN", "INSERT INTO shared VALUES (1)", "INSERT INTO eu.orders VALUES (1)", "INSERT INTO us.orders VALUES (1)", "COMMIT",
			"INSERT INTO eu.later VALUES (1)")
		refused(t, client, "0A000", "ALTER SCHEMA eu RENAME TO europe")
	})

	place(t, own, apart(eu), apart(us))
	openGate(t, own, apart(eu), 1, 0)
	openGate(t, own, apart(us), 1, 0)
	if log := query[string](t, client, "SELECT quorate.log_of(quorate.shard_of('eu.later')) || quorate.log_of(quorate.shard_of('shared'))"); log != "eumain" {
		t.Errorf("logs of two tables: %s", log)
	}

	t.Run("roles_go_before_what_names_them", func(t *testing.T) {
		postgrestest.Exec(t, client, "CREATE ROLE clerk", "GRANT SELECT ON shared TO clerk")
		if sent := query[bool](t, own, "SELECT EXISTS (SELECT FROM quorate.sent_with_ddl w, jsonb_each_text(w.roles) r WHERE r.value = 'clerk')"); !sent {
			t.Error("the GRANT is in the log without the role")
		}
	})
	t.Run("a transaction writes in one shard", func(t *testing.T) {
		postgrestest.Exec(t, client, "BEGIN", "INSERT INTO eu.orders VALUES (10)", "INSERT INTO eu.later VALUES (2)")
		e := refused(t, client, "0A000", "INSERT INTO shared VALUES (10)")
		if want := "cannot execute INSERT on public.shared: this transaction has written in shard eu"; e.Message != want {
			t.Errorf("%q, want %q", e.Message, want)
		}
		postgrestest.Exec(t, client, "ROLLBACK", "INSERT INTO eu.orders VALUES (10)", "INSERT INTO shared VALUES (10)", "INSERT INTO us.orders VALUES (10)")
	})
	// 25006 would have clients repeat what fails in every region.
	t.Run("the_other_shard_is_led_elsewhere", func(t *testing.T) {
		for i, written := range []string{"INSERT INTO shared VALUES (40)", "INSERT INTO us.orders VALUES (40)"} {
			postgrestest.Exec(t, client, "BEGIN", written)
			if err := gate(apart(eu)).Close(ctx(t), own, 1, 1, 0); err != nil {
				t.Fatal(err)
			}
			e := refused(t, client, "0A000", "INSERT INTO eu.orders VALUES (40)")
			if !strings.Contains(e.Message, "this transaction has written in shard "+[]string{"main", "us"}[i]) {
				t.Error(e.Message)
			}
			postgrestest.Exec(t, client, "ROLLBACK")
			refused(t, client, "25006", "INSERT INTO eu.orders VALUES (40)")
			openGate(t, own, apart(eu), 1, 0)
		}
		postgrestest.Exec(t, client, "BEGIN", "INSERT INTO shared VALUES (40)")
		moved := apart(eu)
		moved.Decided++
		place(t, own, moved, apart(us))
		if err := gate(moved).Close(ctx(t), own, 1, 1, 0); err != nil {
			t.Fatal(err)
		}
		refused(t, client, "25006", "INSERT INTO eu.orders VALUES (40)") // it was written together with main until now
		postgrestest.Exec(t, client, "ROLLBACK")
		place(t, own, apart(eu), apart(us))
		openGate(t, own, apart(eu), 1, 0)
	})
	t.Run("savepoint_then_other_shard", func(t *testing.T) {
		postgrestest.Exec(t, client, "BEGIN", "SAVEPOINT s", "INSERT INTO eu.orders VALUES (11)", "ROLLBACK TO s", "INSERT INTO us.orders VALUES (11)")
		refused(t, client, "0A000", "INSERT INTO eu.orders VALUES (11)")
		postgrestest.Exec(t, client, "ROLLBACK")
	})
	t.Run("reset_all_then_other_shard", func(t *testing.T) {
		postgrestest.Exec(t, client, "BEGIN", "INSERT INTO eu.orders VALUES (12)", "RESET ALL")
		refused(t, client, "0A000", "INSERT INTO us.orders VALUES (12)")
		postgrestest.Exec(t, client, "ROLLBACK", "BEGIN", "INSERT INTO eu.orders VALUES (12)", "RESET ALL", "INSERT INTO eu.orders VALUES (13)", "COMMIT")
	})
	t.Run("temp_table_before_opening", func(t *testing.T) {
		other := postgrestest.Connect(t, s, "postgres")
		postgrestest.Exec(t, other, "BEGIN", "CREATE TEMP TABLE scratch (id int)")
		postgrestest.Exec(t, client, "BEGIN", "CREATE TEMP TABLE scratch (id int)", "INSERT INTO scratch VALUES (1)", "INSERT INTO eu.orders VALUES (14)", "COMMIT")
		horizon, err := catalog.Horizon(ctx(t), own)
		if err != nil {
			t.Fatal(err)
		}
		openGate(t, own, apart(eu), 2, horizon)
		refused(t, other, "25006", "INSERT INTO eu.orders VALUES (15)")
		postgrestest.Exec(t, other, "ROLLBACK", "INSERT INTO eu.orders VALUES (15)")
	})
	t.Run("neighbour_writes_on", func(t *testing.T) {
		neighbour := postgrestest.Connect(t, s, "postgres")
		postgrestest.Exec(t, neighbour, "BEGIN ISOLATION LEVEL REPEATABLE READ", "INSERT INTO us.orders VALUES (16)")
		if err := gate(apart(eu)).Close(ctx(t), own, 3, 1, 0); err != nil {
			t.Fatal(err)
		}
		e := refused(t, client, "25006", "INSERT INTO eu.orders VALUES (16)")
		if want := "does not take writes of shard eu"; !strings.Contains(e.Message, want) {
			t.Errorf("%q, want %q", e.Message, want)
		}
		postgrestest.Exec(t, neighbour, "INSERT INTO us.orders VALUES (17)", "COMMIT")
		openGate(t, own, apart(eu), 4, 0)
	})

	// The schema belongs to main.
	for scenario, statements := range map[string][]string{
		"ddl_of_two_leaders": {"ALTER TABLE eu.orders ADD COLUMN x int", "CREATE TABLE eu.more (id int)", "DROP TABLE eu.moods",
			"DROP TYPE mood CASCADE", "ALTER TYPE mood RENAME VALUE 'ok' TO 'fine'", "DROP SCHEMA eu CASCADE", "ALTER SCHEMA eu RENAME TO europe",
			"ALTER TYPE street ADD ATTRIBUTE number int", "ALTER TYPE address DROP ATTRIBUTE zip", "ALTER TABLE shape ADD COLUMN y int",
			"BEGIN; INSERT INTO eu.orders VALUES (30); CREATE TABLE x (id int)",
			"CREATE TRIGGER more BEFORE INSERT ON eu.orders FOR EACH ROW EXECUTE FUNCTION pass()", "ALTER TRIGGER pass ON eu.orders RENAME TO other", "CREATE RULE more AS ON DELETE TO eu.orders DO ALSO NOTHING",
			"ALTER RULE pass ON eu.orders RENAME TO other", "DROP RULE pass ON eu.orders", "CREATE POLICY more ON eu.orders USING (true)", "ALTER POLICY pass ON eu.orders USING (false)"},
		"ddl_through_other_objects": {"DROP TYPE colour CASCADE", "DROP TYPE unit CASCADE", "DROP FUNCTION lowest CASCADE",
			"CREATE OR REPLACE FUNCTION lowest() RETURNS int IMMUTABLE RETURN -9", "CREATE OR REPLACE FUNCTION first_key() RETURNS int IMMUTABLE RETURN 1"},
		"set_schema_out_of_shard": {"ALTER TABLE shared SET SCHEMA eu", "ALTER TABLE eu.moods SET SCHEMA public", "ALTER TABLE eu.homes SET SCHEMA us"},
		"orphan_across_shards": {"CREATE TABLE f (id int REFERENCES eu.orders (id))", "CREATE TABLE child () INHERITS (eu.orders)", "CREATE MATERIALIZED VIEW m AS SELECT * FROM eu.orders",
			"CREATE TABLE drawn (id int DEFAULT nextval('eu.numbers'))"},
	} {
		t.Run(scenario, func(t *testing.T) {
			for _, sql := range statements {
				refused(t, client, "0A000", sql)
				postgrestest.Exec(t, client, "ROLLBACK")
			}
		})
	}
	t.Run("set_schema_out_of_shard", func(t *testing.T) {
		for command, named := range map[string]string{
			"TABLE eu.moods": "eu.moods", "SEQUENCE eu.numbers": "eu.numbers", "TABLE eu.numbers": "eu.numbers", "VIEW eu.recent": "eu.recent", "MATERIALIZED VIEW eu.summary": "eu.summary",
			"TYPE eu.pair": "eu.pair", `DOMAIN eu."odd ""name"`: `eu."odd ""name"`, "FUNCTION eu.one": "eu.one()",
			"SEQUENCE our_numbers": "eu.our_numbers", "VIEW our_view": "eu.our_view", "TYPE our_pair": "eu.our_pair", "FUNCTION our_one": "eu.our_one()",
		} {
			into := []string{"eu"}
			if strings.Contains(command, " eu.") {
				into = []string{"public", "us"}
			}
			for _, schema := range into {
				e := refused(t, client, "0A000", "ALTER "+command+" SET SCHEMA "+schema)
				if !strings.Contains(e.Message, named+" belongs to shard eu") && schema != "us" || !strings.Contains(e.Hint, "shard migrate") {
					t.Errorf("ALTER %s SET SCHEMA %s: %s (%s)", command, schema, e.Message, e.Hint)
				}
			}
		}
		postgrestest.Exec(t, client, "CREATE FUNCTION moves() RETURNS void LANGUAGE sql AS 'ALTER SEQUENCE eu.numbers SET SCHEMA public'")
		for _, hidden := range []string{"ALTER SEQUENCE eu.numbers SET /* */ SCHEMA public", "SELECT moves()", "DO $$ BEGIN EXECUTE 'ALTER SEQUENCE eu.numbers SET SC' || 'HEMA public'; END $$"} {
			if e := refused(t, client, "0A000", hidden); !strings.Contains(e.Message, "belongs to shard eu") {
				t.Errorf("%s: %s", hidden, e.Message)
			}
		}
		postgrestest.Exec(t, client, "CREATE SCHEMA another", "ALTER SEQUENCE our_numbers SET SCHEMA another", "ALTER VIEW our_view SET SCHEMA another", "ALTER TYPE our_pair SET SCHEMA another",
			"ALTER FUNCTION our_one SET SCHEMA another", "DROP SCHEMA another CASCADE")
	})
	t.Run("what reaches no shard", func(t *testing.T) {
		postgrestest.Exec(t, client, "CREATE VIEW everywhere AS SELECT id FROM eu.orders UNION ALL SELECT id FROM us.orders",
			"GRANT SELECT ON eu.orders TO PUBLIC", "CREATE TABLE mine (id serial, m mood)", "INSERT INTO mine (m) VALUES ('ok')", "DROP TABLE mine", "DROP VIEW everywhere",
			"CREATE PUBLICATION theirs FOR TABLES IN SCHEMA eu", "DROP PUBLICATION theirs",
			"CREATE PUBLICATION theirs FOR TABLE eu.orders, us.orders", "ALTER PUBLICATION theirs DROP TABLE us.orders", "DROP PUBLICATION theirs")
	})
	t.Run("grants on temporary tables", func(t *testing.T) {
		client := postgrestest.Connect(t, s, "postgres")
		postgrestest.Exec(t, client, "CREATE ROLE reader", "BEGIN", "INSERT INTO eu.orders VALUES (60)", "CREATE TEMP TABLE scratch (id int)", "GRANT SELECT ON scratch TO reader", "REVOKE SELECT ON scratch FROM reader")
		if e := refused(t, client, "0A000", "GRANT SELECT ON scratch, shared TO reader"); !strings.Contains(e.Message, "this transaction has written in shard eu") {
			t.Error(e.Message)
		}
		postgrestest.Exec(t, client, "ROLLBACK", "CREATE TEMP TABLE scratch (id int)", "GRANT SELECT ON scratch, shared TO reader")
		if sent := query[bool](t, own, "SELECT EXISTS (SELECT FROM quorate.sent_with_ddl w, jsonb_each_text(w.roles) r WHERE r.value = 'reader')"); !sent {
			t.Error("the GRANT is in the log without the role")
		}
	})
	t.Run("a change of the schema where only a shard is led", func(t *testing.T) {
		if err := catalog.CloseFence(ctx(t), own, "main", 2, 1, 0, eu.Number, us.Number); err != nil {
			t.Fatal(err)
		}
		client := postgrestest.Connect(t, s, "postgres") // without temporary tables
		for sql, want := range map[string]string{
			"CREATE TABLE eu.more (id int)":              `Run what makes the change with "paxosctl shard migrate eu -- COMMAND", which folds the shard meanwhile.`,
			"DROP TABLE eu.later":                        `Run what makes the change with "paxosctl shard migrate eu -- COMMAND", which folds the shard meanwhile.`,
			"CREATE TABLE more (id int)":                 "No leader of shard main is known at the moment; try again shortly.",
			"DROP TABLE shared":                          "No leader of shard main is known at the moment; try again shortly.",
			"CREATE VIEW few AS SELECT FROM eu.orders":   "No leader of shard main is known at the moment; try again shortly.",
			"CREATE TABLE more AS SELECT FROM us.orders": "No leader of shard main is known at the moment; try again shortly.",
		} {
			code := "25006"
			if strings.HasPrefix(want, "Run") {
				code = "0A000"
			}
			if e := refused(t, client, code, sql); e.Hint != want {
				t.Errorf("%s: hint %q, want %q", sql, e.Hint, want)
			}
		}
		postgrestest.Exec(t, client, "CREATE TEMP TABLE passing (id int)", "CREATE TRIGGER pass BEFORE INSERT ON passing FOR EACH ROW EXECUTE FUNCTION pass()", "CREATE RULE pass AS ON DELETE TO passing DO ALSO NOTHING",
			"CREATE TEMP VIEW seen AS SELECT FROM eu.orders", "CREATE OR REPLACE TEMP VIEW seen AS SELECT id FROM eu.orders", "DROP VIEW seen", "DROP TRIGGER pass ON passing", "DROP TABLE passing")
		open(t, own, 3)
	})
	t.Run("row_through_parent", func(t *testing.T) {
		// Partitions are made while all is in one log.
		folded := func(p catalog.Placed) catalog.Placed { p.Decided = 15; return p }
		place(t, own, folded(eu), folded(us))
		openGate(t, own, folded(eu), 1, 0)
		openGate(t, own, folded(us), 1, 0)
		postgrestest.Exec(t, client, "CREATE TABLE parcels (id int, region text, weight int, PRIMARY KEY (region, id)) PARTITION BY LIST (region)",
			"CREATE TABLE eu.parcels PARTITION OF parcels FOR VALUES IN ('eu')", "CREATE TABLE us.parcels PARTITION OF parcels FOR VALUES IN ('us')",
			"CREATE TABLE others PARTITION OF parcels DEFAULT",
			"BEGIN", "INSERT INTO parcels VALUES (1, 'eu'), (1, 'us'), (1, 'jp')", "COMMIT", "ALTER TABLE eu.parcels DISABLE TRIGGER ALL")
		set := func(p catalog.Placed) catalog.Placed { p.Apart, p.Decided = true, 16; return p }
		for _, p := range []catalog.Placed{folded(eu), folded(us)} {
			if err := gate(p).Close(ctx(t), own, 6, 1, 0); err != nil {
				t.Fatal(err)
			}
		}
		place(t, own, set(eu), set(us))
		openGate(t, own, set(eu), 6, 0)
		if found, err := catalog.Crossing(ctx(t), own, "eu"); err != nil || found != "" {
			t.Errorf("a partition keeps its shard from having a log: %q, %v", found, err)
		}
		postgrestest.Exec(t, client, "INSERT INTO parcels VALUES (2, 'eu'), (3, 'eu')", "UPDATE parcels SET weight = 1 WHERE region = 'eu'", "DELETE FROM parcels WHERE region = 'eu' AND id = 3",
			"INSERT INTO parcels VALUES (2, 'jp')")
		for sql, code := range map[string]string{
			"INSERT INTO parcels VALUES (4, 'us')": "25006", "UPDATE parcels SET weight = 2 WHERE region = 'us'": "25006", "DELETE FROM parcels WHERE region = 'us'": "25006",
			"INSERT INTO parcels VALUES (4, 'eu'), (4, 'jp')": "0A000", "UPDATE parcels SET region = 'jp', id = 9 WHERE region = 'eu' AND id = 2": "0A000", "TRUNCATE parcels": "0A000",
			"COPY parcels FROM PROGRAM 'printf \"4\tus\t1\\n\"'":            "25006",
			"CREATE TABLE asia PARTITION OF parcels FOR VALUES IN ('asia')": "0A000", "ALTER TABLE parcels ADD COLUMN x int": "0A000",
			"ALTER TABLE parcels DETACH PARTITION eu.parcels": "0A000", "ALTER TABLE parcels DETACH PARTITION others": "0A000", "CREATE INDEX ON parcels (weight)": "0A000", "DROP TABLE parcels": "0A000",
		} {
			refused(t, client, code, sql)
		}
		place(t, own, folded(eu), folded(us))
		openGate(t, own, folded(eu), 7, 0)
		openGate(t, own, folded(us), 7, 0)
		postgrestest.Exec(t, client, "CREATE TABLE asia PARTITION OF parcels FOR VALUES IN ('asia')", "ALTER TABLE parcels DETACH PARTITION eu.parcels", "ALTER TABLE parcels DETACH PARTITION us.parcels")
		if left := query[int](t, own, "SELECT count(*)::int FROM pg_trigger t WHERE t.tgname = 'quorate_row' OR t.tgfoid = 'quorate_fence.parent()'::regprocedure"); left != 0 {
			t.Errorf("%d triggers are left of a table that is in one shard again", left)
		}
		postgrestest.Exec(t, client, "DROP TABLE parcels, eu.parcels, us.parcels")
		place(t, own, apart(eu), apart(us))
	})
	t.Run("what keeps a shard from being set apart", func(t *testing.T) {
		folded := eu
		folded.Decided = 20
		place(t, own, folded)
		openGate(t, own, folded, 8, 0)
		if found, err := catalog.Crossing(ctx(t), own, "eu"); err != nil || found != "" {
			t.Errorf("%q, %v", found, err)
		}
		postgrestest.Exec(t, client, "ALTER TABLE shared ADD FOREIGN KEY (id) REFERENCES eu.orders (id) NOT VALID")
		found, err := catalog.Crossing(ctx(t), own, "eu")
		if want := "foreign key shared_id_fkey joins shared (shard main) and eu.orders (shard eu)"; err != nil || found != want {
			t.Errorf("%q, %v; want %q", found, err, want)
		}
	})
	t.Run("while it is set apart", func(t *testing.T) {
		folded := eu
		folded.Decided = 30
		place(t, own, folded)
		openGate(t, own, folded, 30, 0)
		postgrestest.Exec(t, client, "ALTER TABLE shared DROP CONSTRAINT IF EXISTS shared_id_fkey")
		// What has begun in main's log must not commit after the shard has left that.
		counter := int64(30)
		for scenario, statements := range map[string][]string{
			"write_during_unfold": {"INSERT INTO eu.orders VALUES (50)"},
			"alter_open_during_unfold": {"ALTER TABLE eu.moods ADD COLUMN y int", "CREATE TABLE eu.more (id int)", "DROP TABLE eu.moods", "ALTER TYPE mood ADD VALUE 'bad'",
				"ALTER TABLE eu.moods SET SCHEMA public", "ALTER SEQUENCE eu.numbers SET SCHEMA public"},
		} {
			for _, sql := range statements {
				t.Run(scenario, func(t *testing.T) {
					counter++
					openGate(t, own, folded, counter, 0)
					writer := postgrestest.Connect(t, s, "postgres")
					postgrestest.Exec(t, writer, "BEGIN", sql)
					if err := gate(folded).Close(ctx(t), own, counter, 1, 0); err != nil {
						t.Fatal(err)
					}
					if tag, err := writer.Exec(ctx(t), "COMMIT"); err == nil && tag.String() == "COMMIT" {
						t.Errorf("%s committed when the gate was closed", sql)
					}
				})
			}
		}
	})
	t.Run("installed again", func(t *testing.T) {
		if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
			t.Fatal(err)
		}
		if fence := query[string](t, own, "SELECT tgfoid::regprocedure::text FROM pg_trigger WHERE tgrelid = 'eu.orders'::regclass AND tgname = 'quorate_fence'"); fence != "quorate_fence.fence_2()" {
			t.Errorf("the fence of eu.orders is %s", fence)
		}
	})
}
