package internals

import (
	"context"
	"encoding/binary"
	"errors"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/wal"
	"quorate/test/eventually"
)

// These assumptions need a second database, so no sidecar tries them: see "Further databases" in
// assumptions.txt. Each test first shows that the ordinary way fails.

// local returns a session whose commits do not wait, and whose statements do not wait for long.
func local(t *testing.T, server *postgres.Server, database string) *pgx.Conn {
	t.Helper()
	conn := postgrestest.Connect(t, server, database)
	postgrestest.Exec(t, conn, "SET synchronous_commit = local", "SET statement_timeout = '1min'")
	return conn
}

func value[T any](t *testing.T, conn *pgx.Conn, sql string, args ...any) (v T) {
	t.Helper()
	if err := conn.QueryRow(t.Context(), sql, args...).Scan(&v); err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	return v
}

func wantCode(t *testing.T, what string, err error, code string) {
	t.Helper()
	if pg, ok := errors.AsType[*pgconn.PgError](err); !ok || pg.Code != code {
		t.Fatalf("%s: %v, want SQLSTATE %s", what, err, code)
	}
}

func TestWaitingDatabaseCanBeEntered(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"synchronous_standby_names": "nobody"})
	c := &catalog.Committed{Exporter: local(t, server, "postgres"), Importer: local(t, server, "postgres")}
	for _, strategy := range []string{"wal_log", "file_copy"} {
		creator, created := postgrestest.Connect(t, server, "postgres"), make(chan error, 1)
		pid := creator.PgConn().PID()
		go func() {
			_, err := creator.Exec(t.Context(), "CREATE DATABASE "+strategy+" STRATEGY "+strategy)
			created <- err
		}()
		var waiting []uint64
		eventually.NoError(t, time.Minute, "the creator waits", func(ctx context.Context) (err error) {
			if waiting, err = c.Waiting(ctx, nil); err == nil && len(waiting) == 0 {
				err = errors.New("no commit waits")
			}
			return err
		})
		_, err := pgx.Connect(t.Context(), server.DSN(strategy))
		wantCode(t, "a connection before the update", err, "3D000")

		if err := c.Include(t.Context(), waiting); err != nil {
			t.Fatal(err)
		}
		postgrestest.Exec(t, c.Importer, "UPDATE pg_database SET datconnlimit = 7 WHERE datname = '"+strategy+"'", "COMMIT")
		postgrestest.Exec(t, c.Exporter, "ROLLBACK")
		inside := local(t, server, strategy)
		postgrestest.Exec(t, inside, "CREATE TABLE early AS SELECT 1 AS n")
		if len(created) > 0 {
			t.Fatalf("the creator waits no longer: %v", <-created)
		}

		value[bool](t, inside, "SELECT pg_cancel_backend($1::int)", pid) // ends the wait, as a confirmation does
		if err := <-created; err != nil {
			t.Fatal(err)
		}
		if limits := value[[]int](t, creator, "SELECT array_agg(datconnlimit) FROM pg_database WHERE datname = $1", strategy); !slices.Equal(limits, []int{7}) {
			t.Errorf("%s: the rows in pg_database have the limits %v, want one row with 7", strategy, limits)
		}
		value[int](t, local(t, server, strategy), "SELECT n FROM early")
	}
}

func TestCopiedSlotDecodesItsDatabase(t *testing.T) {
	server := postgrestest.Start(t, nil)
	first, open := local(t, server, "postgres"), local(t, server, "postgres")
	const prepare = "CREATE TABLE t (x text); CREATE PUBLICATION p FOR ALL TABLES"
	postgrestest.Exec(t, first, prepare, "SELECT pg_create_logical_replication_slot('first', 'pgoutput')", "CREATE DATABASE further")
	postgrestest.Exec(t, open, "BEGIN", "INSERT INTO t VALUES ('of the first')")
	further := local(t, server, "further")
	postgrestest.Exec(t, further, prepare, "SET lock_timeout = '50ms'")
	_, err := further.Exec(t.Context(), "SELECT pg_create_logical_replication_slot('new', 'pgoutput')")
	wantCode(t, "a new slot beside an open transaction", err, "55P03")

	postgrestest.Exec(t, further, "SELECT pg_copy_logical_replication_slot('first', 'copy')", "SELECT pg_replication_slot_advance('copy', pg_current_wal_flush_lsn())",
		"INSERT INTO t VALUES ('of the further')", "ALTER TABLE t ADD y int", "INSERT INTO t VALUES ('of the further', 1)")
	postgrestest.Exec(t, open, "COMMIT")
	decoded := func(when string) {
		t.Helper()
		got := value[[]int](t, local(t, server, "further"), `SELECT ARRAY[count(*), count(*) FILTER (WHERE position('of the further' IN data) > 0)]
			FROM pg_logical_slot_peek_binary_changes('copy', NULL, NULL, 'proto_version', '1', 'publication_names', 'p') WHERE get_byte(data, 0) = ascii('I')`)
		if !slices.Equal(got, []int{2, 2}) {
			t.Errorf("%s: the copy has %d rows, and %d of its own database; want 2 and 2", when, got[0], got[1])
		}
	}
	decoded("at first")
	if err := server.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := server.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	decoded("after a crash")
}

func TestSnapshotTakesTheListsOfASlot(t *testing.T) {
	server := postgrestest.Start(t, nil)
	postgrestest.Exec(t, local(t, server, "postgres"), "CREATE DATABASE further")
	writer, holder, reader := local(t, server, "further"), local(t, server, "further"), local(t, server, "further")
	postgrestest.Exec(t, writer, "CREATE TABLE t (x text)")
	postgrestest.Exec(t, holder, "BEGIN ISOLATION LEVEL REPEATABLE READ")
	own := value[string](t, holder, "SELECT pg_export_snapshot()")
	postgrestest.Exec(t, writer, "INSERT INTO t VALUES ('before')")
	sender, err := pgconn.Connect(t.Context(), server.DSN("postgres")+"?replication=database")
	if err != nil {
		t.Fatal(err)
	}
	defer sender.Close(context.WithoutCancel(t.Context()))
	made, err := sender.Exec(t.Context(), "CREATE_REPLICATION_SLOT moment TEMPORARY LOGICAL pgoutput EXPORT_SNAPSHOT").ReadAll()
	if err != nil {
		t.Fatal(err)
	}
	slots := string(made[0].Rows[0][2])
	postgrestest.Exec(t, writer, "INSERT INTO t VALUES ('after')", "DELETE FROM t WHERE x = 'before'", "VACUUM t")
	_, err = reader.Exec(t.Context(), "BEGIN ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT '"+slots+"'")
	wantCode(t, "the slot's own snapshot", err, "0A000")

	path := func(name string) string { return filepath.Join(server.DataDir(), "pg_snapshots", name) }
	ours, oursErr := os.ReadFile(path(own))
	theirs, theirsErr := os.ReadFile(path(slots))
	exporter, _, _ := strings.Cut(string(ours), "xmin:")
	_, lists, _ := strings.Cut(string(theirs), "xmin:")
	if err := errors.Join(oursErr, theirsErr, os.WriteFile(path(own), []byte(exporter+"xmin:"+lists), 0o600)); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, reader, "ROLLBACK", "BEGIN ISOLATION LEVEL REPEATABLE READ", "SET TRANSACTION SNAPSHOT '"+own+"'")
	if rows := value[[]string](t, reader, "SELECT array_agg(x) FROM t"); !slices.Equal(rows, []string{"before"}) {
		t.Errorf("with the slot's lists the table has %q, want only the row from before the slot", rows)
	}
}

// commits collects the database that each commit record names, by transaction; 0: it names none.
type commits map[uint32]uint32

func (commits) Wants(header wal.Record) uint64 {
	const operation = 0x70 // 0 is a commit
	if header.Manager() == wal.ManagerXact && header.Info()&operation == 0 {
		return min(header.Length(), 64)
	}
	return 0
}

// Visit reads what follows the header of the record's data: its time, its flags, and then the database.
func (c commits) Visit(r wal.Record) error {
	const shortData, hasFlags, hasDatabase = 255, 0x80, 1
	data := r[wal.HeaderBytes+5:]
	if r[wal.HeaderBytes] == shortData {
		data = r[wal.HeaderBytes+2:]
	}
	if c[r.Xid()] = 0; r.Info()&hasFlags != 0 && binary.LittleEndian.Uint32(data[8:])&hasDatabase != 0 {
		c[r.Xid()] = binary.LittleEndian.Uint32(data[12:])
	}
	return nil
}

func TestCommitRecordsNameTheirDatabase(t *testing.T) {
	server := postgrestest.Start(t, nil)
	first := local(t, server, "postgres")
	postgrestest.Exec(t, first, "CREATE DATABASE further")
	reader, err := wal.NewReader(t.Context(), first.PgConn())
	if err == nil {
		err = reader.SeekEnd(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	want, got := commits{}, commits{}
	for _, conn := range []*pgx.Conn{local(t, server, "postgres"), local(t, server, "further")} {
		for _, sql := range []string{"CREATE TABLE t (n int PRIMARY KEY)", "INSERT INTO t VALUES (1)", "SAVEPOINT s; INSERT INTO t VALUES (2)", "SELECT pg_logical_emit_message(true, 'x', '')"} {
			postgrestest.Exec(t, conn, "BEGIN", sql)
			want[value[uint32](t, conn, "SELECT pg_current_xact_id()::xid")] = value[uint32](t, conn, "SELECT oid FROM pg_database WHERE datname = current_database()")
			postgrestest.Exec(t, conn, "COMMIT")
		}
	}
	if err := reader.Read(t.Context(), math.MaxUint64, got); err != nil {
		t.Fatal(err)
	}
	for xid, database := range want {
		if got[xid] != database {
			t.Errorf("the commit of transaction %d names database %d, want %d", xid, got[xid], database)
		}
	}
}
