package catalog_test

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/entry"
)

// withFoldedShard returns an open database with the shard eu, folded, in which keys may lead to main.
func withFoldedShard(t *testing.T) (s *postgres.Server, own, client *pgx.Conn) {
	t.Helper()
	s, own = installed(t)
	client = postgrestest.Connect(t, s, "postgres")
	open(t, own, 1)
	postgrestest.Exec(t, client, "CREATE SCHEMA eu")
	place(t, own, eu)
	openGate(t, own, eu, 1, 0)
	return s, own, client
}

// decide places eu with a later decision, and opens its gate for the log that this names.
func decide(t *testing.T, own *pgx.Conn, isApart bool, slot uint64) catalog.Placed {
	t.Helper()
	p := eu
	p.Apart, p.Decided = isApart, slot
	place(t, own, p)
	openGate(t, own, p, int64(slot), 0)
	return p
}

// serveRounds plays the sidecar for the sessions that miss a parent. catchUp stands for main's replay.
func serveRounds(t *testing.T, s *postgres.Server, catchUp func(*pgx.Conn)) (rounds *atomic.Int32) {
	conn, rounds := sidecar(t, s), new(atomic.Int32)
	serving, stop := context.WithCancel(context.Background())
	var running sync.WaitGroup
	t.Cleanup(func() { stop(); running.Wait() })
	running.Go(func() {
		for serving.Err() == nil {
			round, err := catalog.AwaitRound(context.Background(), conn)
			if err == nil && round > 0 {
				rounds.Add(1)
				catchUp(conn)
				err = catalog.EndRound(context.Background(), conn, round)
			}
			if err != nil {
				t.Error(err)
				return
			}
		}
	})
	return rounds
}

func TestKeysToMain(t *testing.T) {
	t.Parallel()
	s, own, client := withFoldedShard(t)
	postgrestest.Exec(t, client, "CREATE ROLE keeper", "CREATE ROLE clerk", "GRANT CREATE ON SCHEMA public TO keeper", "GRANT USAGE ON SCHEMA eu TO clerk",
		`CREATE TABLE users (gone int, id int PRIMARY KEY, "e$mail" varchar(20) UNIQUE, name text)`, "ALTER TABLE users DROP gone", "ALTER TABLE users OWNER TO keeper",
		"CREATE TABLE plans (kind text, n bigint, PRIMARY KEY (kind, n)) PARTITION BY LIST (kind)", "CREATE TABLE free (n bigint NOT NULL, kind text NOT NULL)",
		"ALTER TABLE plans ATTACH PARTITION free FOR VALUES IN ('free')",
		`CREATE TABLE eu.orders (buyer int REFERENCES users ON DELETE CASCADE, mail text REFERENCES users ("e$mail"), kind text, n int, FOREIGN KEY (kind, n) REFERENCES plans)`,
		"CREATE TABLE eu.later (buyer int REFERENCES users DEFERRABLE INITIALLY DEFERRED) PARTITION BY HASH (buyer)",
		"CREATE TABLE eu.later_0 PARTITION OF eu.later FOR VALUES WITH (MODULUS 1, REMAINDER 0)", "GRANT INSERT ON eu.orders TO clerk",
		"INSERT INTO users VALUES (1, 'a', 'A'), (2, NULL, 'B'), (3, 'c', 'C')", "INSERT INTO plans VALUES ('free', 1), ('free', 2)")
	if found, err := catalog.Crossing(ctx(t), own, "eu"); found != "" || err != nil {
		t.Fatalf("keys to main keep the shard folded: %s, %v", found, err)
	}
	if refers, err := catalog.PlaceFences(ctx(t), own, "eu"); !refers || err != nil {
		t.Fatalf("refers is %v: %v", refers, err)
	}
	placed := decide(t, own, true, 10)
	mustOnlyRead(t, s, own, placed)
	if owners := query[string](t, own, `SELECT string_agg(DISTINCT p.proowner::regrole::text, ' ') FROM pg_trigger t JOIN pg_proc p ON p.oid = t.tgfoid
		WHERE t.tgrelid = 'eu.later_0'::regclass AND t.tgname LIKE 'Quorate_key%'`); owners != "keeper" {
		t.Errorf("after a second installation the check of a key runs as %s, and not as the parent's owner", owners)
	}
	var arriving atomic.Pointer[string] // what main's replay brings in the next round
	main := postgrestest.Connect(t, s, "postgres")
	rounds := serveRounds(t, s, func(*pgx.Conn) {
		if sql := arriving.Swap(nil); sql != nil {
			if _, err := main.Exec(context.Background(), *sql); err != nil {
				t.Error(err)
			}
		}
	})
	waits := func(t *testing.T, want int32, run func()) {
		t.Helper()
		before := rounds.Load()
		if run(); rounds.Load()-before != want {
			t.Errorf("%d waits for main, want %d", rounds.Load()-before, want)
		}
	}

	t.Run("a parent that is present needs no wait", func(t *testing.T) {
		waits(t, 0, func() {
			postgrestest.Exec(t, client, "INSERT INTO eu.orders VALUES (1, 'a', 'free', 1), (NULL, NULL, 'none', NULL)", "UPDATE eu.orders SET buyer = 2", "INSERT INTO eu.later VALUES (1)",
				"SET ROLE clerk", "INSERT INTO eu.orders VALUES (1, 'a', 'free', 2)", "RESET ROLE")
		})
	})
	t.Run("a missing parent is awaited", func(t *testing.T) {
		arriving.Store(new("INSERT INTO users VALUES (4), (5)"))
		waits(t, 1, func() { postgrestest.Exec(t, client, "INSERT INTO eu.orders VALUES (4), (5)") })
		arriving.Store(new(`UPDATE users SET "e$mail" = 'b' WHERE id = 2`))
		waits(t, 1, func() { postgrestest.Exec(t, client, "UPDATE eu.orders SET mail = 'b' WHERE buyer = 4") })
		waits(t, 1, func() { refused(t, client, "23503", "INSERT INTO eu.orders VALUES (1, NULL, 'free', 3)") })
	})
	t.Run("a deferred key waits when it is checked", func(t *testing.T) {
		arriving.Store(new("INSERT INTO users VALUES (6)"))
		waits(t, 0, func() { postgrestest.Exec(t, client, "BEGIN", "INSERT INTO eu.later VALUES (6), (6)") })
		waits(t, 1, func() { postgrestest.Exec(t, client, "COMMIT") })
		arriving.Store(new("INSERT INTO users VALUES (7)"))
		waits(t, 1, func() {
			postgrestest.Exec(t, client, "BEGIN", "SET CONSTRAINTS eu.later_buyer_fkey IMMEDIATE", "INSERT INTO eu.later VALUES (7)", "ROLLBACK")
		})
	})
	t.Run("an old snapshot fails so that a retry helps", func(t *testing.T) {
		arriving.Store(new("INSERT INTO users VALUES (8)"))
		for _, attempt := range []struct{ buyer, code string }{{"8", "40001"}, {"8", ""}, {"9", "23503"}} {
			postgrestest.Exec(t, client, "BEGIN ISOLATION LEVEL REPEATABLE READ")
			if insert := "INSERT INTO eu.orders VALUES (" + attempt.buyer + ")"; attempt.code == "" {
				postgrestest.Exec(t, client, insert)
			} else {
				refused(t, client, attempt.code, insert)
			}
			postgrestest.Exec(t, client, "ROLLBACK")
		}
	})
	t.Run("keys can only be added", func(t *testing.T) {
		for _, sql := range []string{
			"DELETE FROM users WHERE id = 3", "DELETE FROM users WHERE id = 1", "UPDATE users SET id = 30 WHERE id = 3", `UPDATE users SET "e$mail" = NULL WHERE id = 3`,
			"DELETE FROM plans", "UPDATE plans SET n = n + 10", "MERGE INTO users u USING (SELECT 3 AS id) s ON u.id = s.id WHEN MATCHED THEN DELETE",
			"INSERT INTO users VALUES (3) ON CONFLICT (id) DO UPDATE SET id = 31", "SET LOCAL session_replication_role = replica; DELETE FROM users",
		} {
			if e := refused(t, client, "0A000", sql); !strings.Contains(e.Hint, "paxosctl shard migrate") {
				t.Errorf("%s: %s has no remedy", sql, e.Message)
			}
		}
		refused(t, client, "0A000", "TRUNCATE users CASCADE")
		postgrestest.Exec(t, client, `UPDATE users SET id = id, "e$mail" = "e$mail", name = 'renamed'`, "DELETE FROM users WHERE false")
	})
	t.Run("a transaction that adds keys says so once", func(t *testing.T) {
		postgrestest.Exec(t, own, "SELECT pg_create_logical_replication_slot('keys', 'test_decoding')")
		postgrestest.Exec(t, client, "UPDATE users SET name = 'no key'", "INSERT INTO users VALUES (10), (11)",
			"BEGIN", "SAVEPOINT s", "INSERT INTO plans VALUES ('free', 8)", "ROLLBACK TO s", "INSERT INTO free VALUES (9, 'free')", "COMMIT")
		if n := query[int](t, own, "SELECT count(*)::int FROM pg_logical_slot_get_changes('keys', NULL, NULL) WHERE strpos(data, $1) > 0", "prefix: "+entry.KeysPrefix); n != 2 {
			t.Errorf("%d messages, want 2", n)
		}
		postgrestest.Exec(t, own, "SELECT pg_drop_replication_slot('keys')")
	})
	t.Run("a parent can get columns, indexes and constraints", func(t *testing.T) {
		postgrestest.Exec(t, client, "ALTER TABLE users ADD COLUMN age int DEFAULT 0, ADD CHECK (age >= 0)", "CREATE INDEX ON users (age)", "ALTER TABLE users ADD UNIQUE (id, age)",
			"CREATE TABLE notes (author int REFERENCES users)", "ALTER TABLE notes ADD FOREIGN KEY (author) REFERENCES users", "DROP TABLE notes", "GRANT SELECT ON users TO clerk",
			"CREATE FUNCTION shift() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.id := NEW.id + 100; RETURN NEW; END'")
		check := query[string](t, own, "SELECT tgfoid::regprocedure::text FROM pg_trigger WHERE tgrelid = 'eu.later_0'::regclass AND tgname LIKE 'Quorate_key%'")
		for _, sql := range []string{
			"ALTER TABLE users DROP age CASCADE", "ALTER TABLE users ADD x int, ALTER name TYPE varchar", "ALTER TABLE users RENAME TO people", "ALTER TABLE users RENAME id TO number",
			"ALTER TABLE users DISABLE TRIGGER ALL", "ALTER TABLE users SET SCHEMA eu", "DROP TABLE users CASCADE", "ALTER TABLE users DROP CONSTRAINT users_pkey CASCADE",
			"CREATE TRIGGER shift BEFORE UPDATE ON users FOR EACH ROW EXECUTE FUNCTION shift()", "CREATE TABLE paid PARTITION OF plans FOR VALUES IN ('paid')",
			"ALTER TABLE free SET (fillfactor = 50)", "CREATE TABLE back (id int); ALTER TABLE eu.orders ADD UNIQUE (n)",
			"SET LOCAL ROLE keeper; ALTER FUNCTION " + check + " SET SCHEMA public",
		} {
			refused(t, client, "0A000", sql)
		}
	})
	t.Run("a folded shard needs none of this", func(t *testing.T) {
		decide(t, own, false, 20)
		waits(t, 0, func() {
			refused(t, client, "23503", "INSERT INTO eu.orders VALUES (99)")
			postgrestest.Exec(t, client, "DELETE FROM users WHERE id = 3", "ALTER TABLE users RENAME id TO number", "ALTER TABLE users ALTER number TYPE bigint",
				"ALTER TABLE eu.orders RENAME buyer TO customer", "ALTER TABLE eu.orders DROP mail", "INSERT INTO eu.orders VALUES (1)",
				"BEGIN", "UPDATE eu.later SET buyer = buyer", "ALTER TABLE eu.later ADD note text", "COMMIT",
				"CREATE TRIGGER shift BEFORE UPDATE ON users FOR EACH ROW EXECUTE FUNCTION shift()",
				"CREATE OR REPLACE FUNCTION shift() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.number := NEW.number + 100; RETURN NEW; END'",
				"BEGIN", "DELETE FROM users WHERE number = 8")
		})
		if !holds(t, client, "gate_2") {
			t.Error("an unfold would not wait for the deletion of a parent")
		}
		postgrestest.Exec(t, client, "COMMIT")
		decide(t, own, true, 30)
		waits(t, 0, func() {
			postgrestest.Exec(t, client, "INSERT INTO eu.orders VALUES (1)", "INSERT INTO eu.later VALUES (1)")
		})
		refused(t, client, "0A000", "UPDATE users SET name = 'its trigger changes the key' WHERE number = 10")
	})
	t.Run("orphans", func(t *testing.T) {
		postgrestest.Exec(t, client, "SET session_replication_role = replica", "INSERT INTO eu.orders VALUES (77)", "INSERT INTO eu.later VALUES (78)", "RESET session_replication_role")
		if err := catalog.DoubtKeys(ctx(t), own, []string{"eu"}); err != nil {
			t.Fatal(err)
		}
		const invalid = "SELECT string_agg(conname, ' ' ORDER BY conname) FROM pg_constraint WHERE NOT convalidated"
		if got := query[string](t, own, invalid); got != "orders_buyer_fkey orders_kind_n_fkey" {
			t.Errorf("not valid: %s", got)
		}
		orphans := 0
		for _, sql := range query[[]string](t, client, "SELECT ARRAY(SELECT quorate.orphan_queries('eu'))") {
			orphans += query[int](t, client, "SELECT count(*)::int FROM ("+sql+") o")
		}
		if orphans != 2 {
			t.Errorf("%d orphans, want 2", orphans)
		}
	})
	t.Run("a dropped shard leaves no trigger", func(t *testing.T) {
		place(t, own, catalog.Placed{Name: "eu", Number: 2, Leader: "r1", Decided: 40})
		if n := query[int](t, own, "SELECT count(*)::int FROM pg_trigger WHERE tgname LIKE 'Quorate%'"); n != 0 {
			t.Errorf("%d triggers are left", n)
		}
	})
}

// Other keys between shards still keep them folded.
func TestKeysThatCrossShards(t *testing.T) {
	t.Parallel()
	_, own, client := withFoldedShard(t)
	postgrestest.Exec(t, client, "CREATE SCHEMA us")
	place(t, own, us)
	openGate(t, own, us, 1, 0)
	for name, schema := range map[string]string{
		"from main":          "CREATE TABLE eu.t (id int PRIMARY KEY); CREATE TABLE p (id int REFERENCES eu.t)",
		"to another shard":   "CREATE TABLE us.p (id int PRIMARY KEY); CREATE TABLE eu.t (id int REFERENCES us.p)",
		"to an unlogged one": "CREATE UNLOGGED TABLE p (id int PRIMARY KEY); CREATE UNLOGGED TABLE eu.t (id int REFERENCES p)",
		"to a partition":     "CREATE TABLE p (id int PRIMARY KEY) PARTITION BY LIST (id); CREATE TABLE us.p PARTITION OF p DEFAULT; CREATE TABLE eu.t (id int REFERENCES p)",
	} {
		postgrestest.Exec(t, client, schema)
		if found, err := catalog.Crossing(ctx(t), own, "eu"); !strings.HasPrefix(found, "foreign key") || err != nil {
			t.Errorf("%s: %q, %v", name, found, err)
		}
		postgrestest.Exec(t, client, "DROP TABLE IF EXISTS eu.t, p, us.p CASCADE")
	}
}
