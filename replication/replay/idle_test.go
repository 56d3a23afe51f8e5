package replay

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/eventually"
)

// While DROP INDEX CONCURRENTLY waits for readers, the leader takes rows that the index
// forbids. The command may be interrupted then, and be repeated later.
func TestRowsBeforeUniqueIndexIsDropped(t *testing.T) {
	p, s := installed(t)
	p.carried(s, `CREATE TABLE guest (id int PRIMARY KEY, email text, n int UNIQUE)`, `CREATE UNIQUE INDEX "guest;email" ON guest (email)`, `INSERT INTO guest SELECT g, 'e' || g, g FROM generate_series(1, 9) g`)
	first, second, dropper := postgrestest.Connect(t, p.server, p.sourceDB), postgrestest.Connect(t, p.server, p.sourceDB), postgrestest.Connect(t, p.server, p.sourceDB)
	postgrestest.Exec(t, first, "BEGIN", "SELECT FROM guest")
	done := make(chan error, 1)
	go func() {
		_, err := dropper.Exec(t.Context(), `DROP INDEX CONCURRENTLY "guest;email"`)
		done <- err
	}()
	// The command changes the state first, and then chooses the readers to wait for.
	waits := fmt.Sprintf("cardinality(pg_blocking_pids(%d)) > 0", dropper.PgConn().PID())
	await := func(state string) {
		t.Helper()
		eventually.True(t, 20*time.Second, "the command waits and the index is no longer "+state, func() bool {
			return one[bool](t, p.source, "SELECT NOT "+state+" AND "+waits+` FROM pg_index WHERE indexrelid = '"guest;email"'::regclass`)
		})
	}
	await("indisvalid")
	postgrestest.Exec(t, second, "BEGIN", "SELECT FROM guest")
	postgrestest.Exec(t, first, "COMMIT")
	await("indislive")
	p.do(`INSERT INTO guest VALUES (10, 'e1', 10), (11, 'e1', 11)`, `UPDATE guest SET email = 'e1' WHERE id = 5`)
	p.apply(s, p.transactions())
	p.same("guest")

	postgrestest.Exec(t, p.source, "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE query LIKE 'DROP INDEX CONCURRENTLY%' AND datname = current_database()")
	var pg *pgconn.PgError
	if err := <-done; !errors.As(err, &pg) || pg.Code != "57014" {
		t.Fatalf("the interrupted command ended with %v", err)
	}
	postgrestest.Exec(t, second, "COMMIT")
	p.do(`INSERT INTO guest VALUES (12, 'e2', 12)`, `DROP INDEX CONCURRENTLY "guest;email"`, `CREATE UNIQUE INDEX "guest;email" ON guest (email, id)`)
	p.apply(s, p.transactions())
	p.same("guest")
	if want, got := shape(t, p.source), shape(t, p.target); want != got {
		t.Errorf("the region has\n%s\nwant\n%s", got, want)
	}

	// A constraint is never dropped in this way: the databases differ.
	p.do("DELETE FROM guest WHERE id = 9")
	p.drop()
	p.do("INSERT INTO guest VALUES (99, 'e99', 9)")
	var conflict *ConflictError
	if err := s.Apply(t.Context(), p.transactions()); !errors.As(err, &conflict) || conflict.Key != "(id)=(99)" {
		t.Errorf("a row that contradicts a constraint: %v", err)
	}
}

// Rows that the leader wrote in an order that its unique index allows do not cost the index
// here, whatever the order in which many of them are replayed together.
func TestUniqueIndexOutlivesOrder(t *testing.T) {
	p, s := installed(t)
	p.carried(s, `CREATE TABLE item (id int PRIMARY KEY, place int)`, `CREATE UNIQUE INDEX ON item (place)`, `INSERT INTO item SELECT g, g FROM generate_series(1, 500) g`)
	p.do(`DO $$ BEGIN FOR i IN REVERSE 500..1 LOOP UPDATE item SET place = place + 1 WHERE id = i; END LOOP; END $$`, `DO $$ BEGIN FOR i IN 1..500 LOOP UPDATE item SET place = place - 1 WHERE id = i; END LOOP; END $$`)
	p.apply(s, p.transactions())
	p.same("item")
	if !one[bool](t, p.target, "SELECT bool_and(indisvalid) FROM pg_index WHERE indrelid = 'item'::regclass") {
		t.Error("an index was made invalid")
	}
}
