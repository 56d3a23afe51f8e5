package walsend

import (
	"encoding/binary"
	"errors"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/entry"
	"quorate/test/eventually"
)

func (p *publisher) requireChanges(publication, want string) {
	p.t.Helper()
	if got, err := p.stream(start(0, false, publication), p.config()); err != nil || changes(got) != want {
		p.t.Errorf("publication %s: got %q, %v; want %q", publication, changes(got), err, want)
	}
}

func requireState(t *testing.T, conn *pgx.Conn, code, statement string) {
	t.Helper()
	_, err := conn.Exec(t.Context(), statement)
	if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.Code != code {
		t.Fatalf("%s: got %v, want SQLSTATE %s", statement, err, code)
	}
}

// blocked starts a statement, and returns when it waits for a lock. The result waits for its end.
func (p *publisher) blocked(conn *pgx.Conn, statement string) (wait func()) {
	p.t.Helper()
	pid, done := conn.PgConn().PID(), make(chan error, 1)
	go func() {
		_, err := conn.Exec(p.t.Context(), statement)
		done <- err
	}()
	eventually.True(p.t, time.Minute, "a wait of "+statement, func() bool {
		var waits bool
		if err := p.own.QueryRow(p.t.Context(), "SELECT pg_blocking_pids($1) <> '{}'", pid).Scan(&waits); err != nil || len(done) > 0 {
			p.t.Fatalf("%s does not wait: %v", statement, err)
		}
		return waits
	})
	return func() {
		p.t.Helper()
		if err := <-done; err != nil {
			p.t.Fatal(err)
		}
	}
}

func TestFactsUnderOverlappingTransactions(t *testing.T) {
	p := newPublisher(t, "CREATE TABLE root (id int PRIMARY KEY) PARTITION BY LIST (id)", "CREATE TABLE t (id int PRIMARY KEY)")
	other := p.connect()
	const repeatableRead = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT"

	// A snapshot that lacks a partition cannot describe the first publication.
	p.exec(repeatableRead)
	postgrestest.Exec(t, other, "CREATE TABLE zero PARTITION OF root FOR VALUES IN (0)")
	requireState(t, p.client, "40001", "CREATE PUBLICATION p FOR TABLE root")
	p.exec("ROLLBACK")

	// The first publication waits for a partition that it cannot see yet.
	old := p.connect()
	postgrestest.Exec(t, old, repeatableRead)
	p.exec("BEGIN", "CREATE TABLE one PARTITION OF root FOR VALUES IN (1)")
	wait := p.blocked(other, "CREATE PUBLICATION p FOR TABLES IN SCHEMA public WITH (publish_via_partition_root)")
	p.exec("COMMIT")
	wait()
	p.exec("INSERT INTO one VALUES (1)")

	// A snapshot without that publication would take the command for one that concerns none.
	requireState(t, old, "40001", "ALTER TABLE t RENAME TO u")
	postgrestest.Exec(t, old, "ROLLBACK")

	// Two commands that do not conflict change the fact of one table.
	p.exec("BEGIN", "GRANT SELECT ON one TO PUBLIC")
	wait = p.blocked(other, "ALTER TABLE root RENAME TO trunk")
	p.exec("COMMIT")
	wait()
	p.exec("DELETE FROM one")

	p.capture()
	p.requireFactsInLog()
	p.requireChanges("p", "I public.root, D public.trunk")
}

func TestPublicationsComeAndGo(t *testing.T) {
	p := newPublisher(t, "CREATE TABLE t (id int PRIMARY KEY)")
	p.exec("INSERT INTO t VALUES (1)", "CREATE PUBLICATION p FOR TABLE t", "UPDATE t SET id = 2", "ALTER PUBLICATION p RENAME TO q", "DELETE FROM t")
	p.openTerm()
	p.exec("DROP PUBLICATION q", "ALTER TABLE t RENAME TO u", "INSERT INTO u VALUES (3)")
	p.capture()
	p.requireFactsInLog()
	p.exec("CREATE PUBLICATION q FOR TABLE u", "TRUNCATE u")
	p.capture()
	p.requireFactsInLog()
	// Changes from before the publication are not in it. One that it has missed ends the stream, also a later one.
	got, err := p.stream(start(0, false, "q"), p.config())
	if requireCode(t, err, "42704"); changes(got) != "D public.t" {
		t.Errorf("got %q", changes(got))
	}
	missed := p.log.items[len(p.log.items)-3].Slot
	for slot, want := range map[uint64]string{missed - 1: "", missed: "T public.u"} {
		cfg := p.config()
		if cfg.From, err = Advance(t.Context(), p.log, p.from, slot); err == nil {
			cfg.From.Facts, err = DecodeFacts(cfg.From.Facts.Encode())
		}
		if err != nil {
			t.Fatal(err)
		}
		if got, err := p.stream(start(0, false, "q"), cfg); changes(got) != want || (err == nil) != (want != "") {
			t.Errorf("after slot %d: got %q, %v; want %q", slot, changes(got), err, want)
		}
	}
	p.exec("CREATE ROLE "+p.name, "ALTER PUBLICATION q OWNER TO "+p.name)
	p.openTerm()
	p.exec("DROP OWNED BY " + p.name)
	p.capture()
	p.requireFactsInLog()
}

func TestTruncatingPartitionsDoesNotTruncateTheRoot(t *testing.T) {
	p := newPublisher(t, "CREATE TABLE root (id int) PARTITION BY LIST (id)", "CREATE TABLE one PARTITION OF root FOR VALUES IN (1)",
		"CREATE TABLE two PARTITION OF root FOR VALUES IN (2)", "CREATE PUBLICATION p FOR TABLE root WITH (publish_via_partition_root)")
	p.exec("TRUNCATE one, two", "SELECT quorate.mark_truncated('root'::regclass); TRUNCATE one", "INSERT INTO one VALUES (1)", "TRUNCATE root")
	p.capture()
	p.requireChanges("p", "I public.root, T public.root")
}

func TestTransactionsBeforeAFailingFilterAreSent(t *testing.T) {
	p := newPublisher(t, "CREATE TABLE t (v text PRIMARY KEY)", "CREATE PUBLICATION p FOR TABLE t WHERE (sqrt(length(v) - 7) > 0)")
	p.exec("INSERT INTO t VALUES ('long enough')", "INSERT INTO t VALUES ('secret')", "INSERT INTO t VALUES ('long enough too')")
	p.capture()
	got, err := p.stream(start(0, false, "p"), p.config())
	if requireCode(t, err, "2201F"); changes(got) != "I public.t" || got[len(got)-1].data[0] != 'C' {
		t.Errorf("got %q", changes(got))
	}
}

// TestNumbersAreTheServers serves the log of one database from another, whose OIDs differ.
func TestNumbersAreTheServers(t *testing.T) {
	schema := []string{"CREATE TABLE pair (a int)", "CREATE TABLE t (id int PRIMARY KEY, kept pair, dropped pair)", "CREATE PUBLICATION p FOR TABLE t"}
	later := []string{"INSERT INTO t VALUES (1)", "ALTER TABLE t RENAME TO u", "ALTER TABLE u DROP dropped", "CREATE TABLE t (dropped pair)"}
	leader, successor := newPublisher(t, schema...), newPublisher(t, append(schema, later...)...)
	leader.openTerm() // the first command of a term sends all facts
	leader.exec(later...)
	leader.capture()
	cfg := leader.config()
	cfg.Server, cfg.Incarnation = successor.connect(), ownIncarnation+1
	got, err := leader.stream(start(0, false, "p"), cfg)
	if err != nil || len(got) != 5 {
		t.Fatalf("%d messages, %v", len(got), err)
	}
	var table, pair uint32
	if err := successor.own.QueryRow(t.Context(), "SELECT 'u'::regclass::oid, 'pair'::regtype::oid").Scan(&table, &pair); err != nil {
		t.Fatal(err)
	}
	r, err := entry.NewRelationCache().Relation(got[2].data)
	if err != nil || r.ID != table || r.Name != "t" || r.Columns[1].TypeOID != pair || r.Columns[2].TypeOID != pgtype.TextOID || binary.BigEndian.Uint32(got[1].data[1:]) != pair {
		t.Errorf("got %+v, %v; want table %d with types %d and text", r, err, table, pair)
	}
}
