package catalog_test

import (
	"errors"
	"maps"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

func TestSchemaJoinsAShard(t *testing.T) {
	t.Parallel()
	s, own, client := withFoldedShard(t)
	other := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, client, "CREATE TABLE eu.orders (id serial)", "CREATE TABLE users (id int PRIMARY KEY)", "INSERT INTO users VALUES (1), (2)", "CREATE TYPE mood AS ENUM ('ok')",
		"CREATE SCHEMA new", "CREATE TABLE new.orders (id serial PRIMARY KEY, buyer int REFERENCES users DEFERRABLE INITIALLY DEFERRED, m mood)")
	placed, joining := decide(t, own, true, 10), []string{"new"}
	closeSchemas := func() error {
		_, err := catalog.CloseSchemas(ctx(t), own, "eu", joining)
		return err
	}
	cancel := func(t *testing.T, logged ...string) {
		t.Helper()
		if err := catalog.CancelJoins(ctx(t), own, logged); err != nil {
			t.Fatal(err)
		}
	}

	t.Run("what ties a schema to main", func(t *testing.T) {
		for want, schema := range map[string]string{
			"foreign key":             "CREATE TABLE m.t (id int REFERENCES new.orders)",
			"a default":               "CREATE TABLE m.t (id int DEFAULT nextval('new.orders_id_seq'))",
			"the default of a domain": "CREATE DOMAIN m.d AS int DEFAULT nextval('new.orders_id_seq'); CREATE TABLE m.t (id m.d)",
			"a materialized view":     "CREATE MATERIALIZED VIEW m.t AS TABLE new.orders",
			"inheritance":             "CREATE TABLE m.t () INHERITS (new.orders)",
			"cannot join":             "CREATE TABLE m.t (k int) PARTITION BY LIST (k); CREATE TABLE new.part PARTITION OF m.t DEFAULT",
		} {
			postgrestest.Exec(t, client, "CREATE SCHEMA m", schema)
			if err := catalog.CheckJoin(ctx(t), own, "eu", joining); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %v", schema, err)
			}
			postgrestest.Exec(t, client, "DROP SCHEMA m CASCADE")
		}
	})
	for name, open := range map[string]string{
		"the deletion of a parent": "DELETE FROM users WHERE id = 2", "a change of its key": "UPDATE users SET id = 3 WHERE id = 2",
		"a writer": "INSERT INTO new.orders DEFAULT VALUES", "a new table": "CREATE TABLE new.late ()", "a change of a type": "ALTER TYPE mood RENAME VALUE 'ok' TO 'fine'",
	} {
		t.Run("it waits for "+name, func(t *testing.T) {
			postgrestest.Exec(t, client, "BEGIN", open)
			closing, closer := make(chan error, 1), own.PgConn().PID()
			go func() { closing <- closeSchemas() }()
			for !query[bool](t, other, "SELECT $1::int = ANY (pg_blocking_pids($2))", client.PgConn().PID(), closer) {
				select {
				case err := <-closing:
					t.Fatalf("the schema was closed beside the open transaction: %v", err)
				case <-time.After(2 * time.Millisecond):
				}
			}
			postgrestest.Exec(t, client, "ROLLBACK")
			if err := <-closing; err != nil {
				t.Fatal(err)
			}
			cancel(t)
		})
	}
	t.Run("a join that is cancelled leaves nothing", func(t *testing.T) {
		postgrestest.Exec(t, client, "BEGIN", "INSERT INTO new.orders DEFAULT VALUES", "DELETE FROM users WHERE id = 2", "CREATE TABLE new.late ()", "ROLLBACK")
	})

	postgrestest.Exec(t, other, "BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT")
	isClosed := func(t *testing.T) {
		t.Helper()
		refused(t, client, "25006", "INSERT INTO new.orders (id) VALUES (100)")
		refused(t, client, "25006", "SELECT setval('new.orders_id_seq', 100)")
		refused(t, client, "40001", "INSERT INTO eu.orders VALUES (nextval('new.orders_id_seq'))")
		refused(t, client, "40001", "INSERT INTO users VALUES (100 + nextval('new.orders_id_seq'))")
		refused(t, client, "0A000", "DELETE FROM users WHERE id = 2")
		postgrestest.Exec(t, client, "INSERT INTO eu.orders DEFAULT VALUES", "SET statement_timeout = '200ms'")
		defer postgrestest.Exec(t, client, "RESET statement_timeout")
		if _, err := client.Exec(ctx(t), "CREATE INDEX ON new.orders (buyer)"); err == nil {
			t.Error("a closed table has got an index")
		}
	}
	t.Run("closed", func(t *testing.T) {
		if refers, err := catalog.CloseSchemas(ctx(t), own, "eu", joining); !refers || err != nil {
			t.Fatalf("refers is %v: %v", refers, err)
		}
		cancel(t, joining...)
		mustOnlyRead(t, s, own, placed)
		isClosed(t)
	})
	t.Run("recorded", func(t *testing.T) {
		if err := catalog.RecordJoins(ctx(t), own, "eu", 10, []catalog.Join{{Slot: 11, Schemas: joining}}); err != nil {
			t.Fatal(err)
		}
		lost := errors.New("the entry was lost")
		if err := catalog.AdmitJoins(ctx(t), own, "eu", 11, func() error { return lost }); !errors.Is(err, lost) {
			t.Fatal(err)
		}
		cancel(t)
		mustOnlyRead(t, s, own, placed)
		isClosed(t)
		refused(t, client, "0A000", "CREATE TABLE new.late ()")
		refused(t, other, "40001", "CREATE TABLE new.late ()")
	})
	t.Run("admitted", func(t *testing.T) {
		if err := catalog.AdmitJoins(ctx(t), own, "eu", 11, func() error { return nil }); err != nil {
			t.Fatal(err)
		}
		postgrestest.Exec(t, client, "BEGIN", "INSERT INTO eu.orders DEFAULT VALUES", "INSERT INTO new.orders (buyer) VALUES (1)", "COMMIT", "CREATE INDEX ON new.orders (buyer)")
		if got, err := catalog.ReadSchemas(ctx(t), own, "eu"); !maps.Equal(got, map[string]bool{"eu": true, "new": true}) || err != nil {
			t.Errorf("schemas %v: %v", got, err)
		}
	})
	t.Run("a fold opens what is on its way", func(t *testing.T) {
		postgrestest.Exec(t, client, "CREATE SCHEMA next", "CREATE TABLE next.t ()")
		if err := catalog.RecordJoins(ctx(t), own, "eu", 10, []catalog.Join{{Slot: 12, Schemas: []string{"next"}}}); err != nil {
			t.Fatal(err)
		}
		folded := eu
		folded.Schemas, folded.Decided = []string{"eu", "new", "next"}, 20
		place(t, own, folded)
		openGate(t, own, folded, 20, 0)
		postgrestest.Exec(t, client, "BEGIN", "INSERT INTO next.t DEFAULT VALUES", "INSERT INTO users VALUES (5)", "COMMIT")
	})
}
