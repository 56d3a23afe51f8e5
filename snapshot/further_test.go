package snapshot

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/replication/replay"
	"quorate/snapshot/snapshotpb"
)

// several is a Source with further databases, which have the numbers from 1 on.
type several struct {
	server *postgres.Server
	names  []string // the first database first
}

func (s several) Open(ctx context.Context) (*Exported, error) {
	e, err := Export(ctx, s.server.DSN(s.names[0]))
	if err != nil {
		return nil, err
	}
	for i, name := range s.names[1:] {
		h, err := Hold(ctx, s.server.DSN(name))
		if err != nil {
			e.Release()
			return nil, err
		}
		earlier := e.Release
		e.Release = func() { h.Release(); earlier() }
		e.Further = append(e.Further, h.As(FurtherDatabase{ID: entry.Database(i + 1), Name: name}))
	}
	return e, nil
}

func TestFurtherDatabases(t *testing.T) {
	from, to := servers(t)
	source := several{server: from}
	admin := postgrestest.Connect(t, from, "postgres")
	for i := range 3 {
		source.names = append(source.names, newDatabase(t, from, "several"))
		conn := postgrestest.Connect(t, from, source.names[i])
		postgrestest.Exec(t, conn, fmt.Sprintf("CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t VALUES (1, 'in %d')", i))
		pgsession.Close(conn)
	}
	address := serve(t, source, 0)
	// loading returns a configuration that wants only the database with the number 1.
	loading := func() (cfg LoadConfig, targets []string) {
		targets = []string{newWritable(t, to, "several"), newWritable(t, to, "several")}
		cfg = loadConfig(t, address, to.DSN(targets[0]))
		cfg.Further = func(d FurtherDatabase, further *LoadConfig) bool {
			further.ConnString = to.DSN(targets[1])
			return d.ID == 1
		}
		return cfg, targets
	}

	t.Run("a receiver that knows one database is refused", func(t *testing.T) {
		cfg := loadConfig(t, address, to.DSN("none"))
		if _, err := Load(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), "several databases") {
			t.Errorf("without LoadConfig.Further: %v", err)
		}
	})
	t.Run("the first database alone is not confirmed", func(t *testing.T) {
		client := snapshotpb.NewSnapshotClient(loadConfig(t, serve(t, source, 0), "").Client)
		stream, err := client.Open(t.Context(), &snapshotpb.OpenRequest{ClusterId: "c1", Protocol: protocol, Level: level})
		if err != nil {
			t.Fatal(err)
		}
		m, err := stream.Recv()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := client.Complete(t.Context(), &snapshotpb.CompleteRequest{Image: m.Image}); status.Code(err) != codes.FailedPrecondition {
			t.Errorf("got %v", err)
		}
	})
	t.Run("rows", func(t *testing.T) {
		rows, err := OpenRows(t.Context(), loadConfig(t, address, "").Client, "c1")
		if err != nil {
			t.Fatal(err)
		}
		defer rows.Close()
		query := replay.RowsQuery{Schema: "public", Table: "t", Columns: []string{"id", "v"}, Key: []string{"id"}, Values: [][]byte{[]byte("1")}}
		for _, id := range []entry.Database{2, 0, 1} {
			var got strings.Builder
			if _, err := rows.In(id).Copy(t.Context(), query, &got); err != nil || got.String() != fmt.Sprintf("1\tin %d\n", uint64(id)) {
				t.Errorf("database %s: %q, %v", id, &got, err)
			}
		}
		if _, err := rows.In(3).Copy(t.Context(), query, io.Discard); !errors.As(err, new(*replay.UnfitError)) {
			t.Errorf("an unknown database: %v", err)
		}
	})
	t.Run("load", func(t *testing.T) {
		cfg, targets := loading()
		var last Progress
		cfg.Streams, cfg.Progress = 1, func(p Progress) {
			if p.Phase == "data" {
				last = p
			}
		}
		m, err := Load(t.Context(), cfg)
		if err != nil || len(m.Further) != 2 || last.Parts != 2 || last.PartsDone != 2 {
			t.Fatalf("further databases %v, progress %+v: %v", m.Further, last, err)
		}
		for i, name := range targets {
			if got := one[string](t, postgrestest.Connect(t, to, name), "SELECT v FROM t"); got != fmt.Sprint("in ", i) {
				t.Errorf("database %d has %q", i, got)
			}
		}
	})
	t.Run("a database that takes the name of another voids the image", func(t *testing.T) {
		cfg, _ := loading()
		cfg.Create = func(context.Context, Manifest) error {
			postgrestest.Exec(t, admin, "DROP DATABASE "+source.names[1]+" WITH (FORCE)", "CREATE DATABASE "+source.names[1])
			return nil
		}
		if _, err := Load(t.Context(), cfg); status.Code(err) != codes.Aborted {
			t.Errorf("got %v", err)
		}
	})
}

// A database reads with the snapshot of a replication slot in another one, although its rows have been vacuumed since.
func TestAlign(t *testing.T) {
	ctx := t.Context()
	server, _ := servers(t)
	first, further := server.DSN(newDatabase(t, server, "aligned")), newDatabase(t, server, "aligned")
	writer := postgrestest.Connect(t, server, further)
	postgrestest.Exec(t, writer, "CREATE TABLE t (v text)")
	h, err := Hold(ctx, server.DSN(further))
	if err != nil {
		t.Fatal(err)
	}
	defer h.Release()
	postgrestest.Exec(t, writer, "BEGIN; SAVEPOINT s; INSERT INTO t VALUES ('before'); COMMIT")
	cfg, err := pgconn.ParseConfig(first)
	if err != nil {
		t.Fatal(err)
	}
	cfg.RuntimeParams["replication"] = "database"
	sender, err := pgconn.ConnectConfig(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer sender.Close(ctx)
	slot, err := pglogrepl.CreateReplicationSlot(ctx, sender, "aligned", "pgoutput", pglogrepl.CreateReplicationSlotOptions{Temporary: true, SnapshotAction: "EXPORT_SNAPSHOT"})
	if err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, writer, "INSERT INTO t VALUES ('after')", "DELETE FROM t WHERE v = 'before'", "VACUUM t")
	importing := func(connString, name string) *pgx.Conn {
		conn, err := Import(ctx, connString, name)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { pgsession.Close(conn) })
		return conn
	}
	if err := h.Align(ctx, slot.SnapshotName, importing(first, slot.SnapshotName)); err != nil {
		t.Fatal(err)
	}
	if got := one[string](t, importing(h.connString, h.name), "SELECT coalesce(string_agg(v, ' '), '') FROM public.t"); got != "before" {
		t.Errorf("the snapshot has %q", got)
	}
}
