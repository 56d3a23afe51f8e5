package packed

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/snapshot"
	"quorate/snapshot/snapshotpb"
)

func pack(t *testing.T, w io.Writer, connString string) error {
	t.Helper()
	exported, err := snapshot.Export(t.Context(), connString)
	if err != nil {
		t.Fatal(err)
	}
	defer exported.Release()
	if exported.BinDir, err = postgres.BinDir(); err != nil {
		t.Fatal(err)
	}
	return Write(t.Context(), w, exported)
}

var errFull = errors.New("full")

// limited takes so many bytes.
type limited int

func (l *limited) Write(p []byte) (int, error) {
	if *l -= limited(len(p)); *l < 0 {
		return 0, errFull
	}
	return len(p), nil
}

// A copy of a guarded template arrives with its rows and its own properties. It brings no guard, and changes nothing
// that belongs to the server.
func TestLoadAsFurther(t *testing.T) {
	ctx := t.Context()
	server := postgrestest.Start(t, nil)
	admin := postgrestest.Connect(t, server, "postgres")
	if _, err := catalog.GuardNeighbours(ctx, admin, "postgres", nil, true); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, admin, "CREATE ROLE shopkeeper LOGIN")
	postgrestest.Exec(t, admin, "CREATE DATABASE shop OWNER shopkeeper CONNECTION LIMIT 7")
	began := time.Now()
	var empty bytes.Buffer
	if err := pack(t, &empty, server.DSN("shop")); err != nil {
		t.Fatal(err)
	}
	t.Logf("an empty database: %d bytes in %v", empty.Len(), time.Since(began))

	source := postgrestest.Connect(t, server, "shop")
	postgrestest.Exec(t, source, `CREATE TABLE item (id serial PRIMARY KEY, v text); CREATE TABLE nothing (); ALTER TABLE item OWNER TO shopkeeper;
		INSERT INTO item (v) SELECT md5(g::text) FROM generate_series(1, 60000) g;
		REVOKE CONNECT ON DATABASE shop FROM PUBLIC; ALTER DATABASE shop SET work_mem = '5MB';
		ALTER ROLE shopkeeper IN DATABASE shop SET work_mem = '6MB'; ALTER ROLE shopkeeper SET work_mem = '7MB'; ALTER ROLE ALL SET temp_buffers = '9MB'`)
	var image bytes.Buffer
	if err := pack(t, &image, server.DSN("shop")); err != nil {
		t.Fatal(err)
	}
	if room := limited(image.Len() / 2); !errors.Is(pack(t, &room, server.DSN("shop")), errFull) {
		t.Error("the writer's error is lost")
	}
	postgrestest.Exec(t, admin, "ALTER ROLE shopkeeper NOLOGIN; ALTER ROLE shopkeeper RESET ALL; ALTER ROLE ALL RESET ALL")

	path := filepath.Join(t.TempDir(), "image")
	if err := os.WriteFile(path, image.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
	opened, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer opened.Close()
	bin, _ := postgres.BinDir()
	loaded, err := snapshot.Load(ctx, snapshot.LoadConfig{ClusterID: "any", Client: opened, ConnString: server.DSN("copy"), BinDir: bin,
		Dir: filepath.Join(t.TempDir(), "load"), AsFurther: true,
		Create: func(ctx context.Context, m snapshot.Manifest) error {
			return m.Database.Create(ctx, admin, "copy", "", "")
		}})
	if err != nil || loaded.Rows != 60000 || len(loaded.Notes) > 0 {
		t.Fatalf("loaded %d rows with the notes %q: %v", loaded.Rows, loaded.Notes, err)
	}
	target := postgrestest.Connect(t, server, "copy")
	const guard = "SELECT (SELECT count(*) FROM pg_event_trigger) || ' ' || count(*) FROM pg_proc WHERE proname LIKE 'quorate%'"
	for _, c := range []struct{ query, atSource, atTarget string }{
		{guard, "2 9", "0 0"}, // the functions of the two triggers, and the originals of those that create large objects
		{"SELECT count(DISTINCT v) || ' ' || nextval('item_id_seq') FROM item", "60000 60001", "60000 60001"},
		{"SELECT concat_ws(' ', datdba::regrole, datconnlimit, has_database_privilege('public', oid, 'CONNECT')) FROM pg_database WHERE datname = current_database()", "shopkeeper 7 f", "shopkeeper 7 f"},
		{`SELECT string_agg(setconfig::text, ' ' ORDER BY setrole) FROM pg_db_role_setting
			WHERE setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))`, "{work_mem=5MB} {work_mem=6MB}", "{work_mem=5MB} {work_mem=6MB}"},
		{"SELECT rolcanlogin::text FROM pg_roles WHERE rolname = 'shopkeeper'", "false", "false"},
	} {
		var here, there string
		if err := errors.Join(source.QueryRow(ctx, c.query).Scan(&there), target.QueryRow(ctx, c.query).Scan(&here)); err != nil || there != c.atSource || here != c.atTarget {
			t.Errorf("%s: %q at the source and %q in the copy, want %q and %q: %v", c.query, there, here, c.atSource, c.atTarget, err)
		}
	}
}

// small returns an image of two parts.
func small(t testing.TB) []byte {
	var b bytes.Buffer
	w := &recordWriter{w: &b}
	err := w.header()
	for _, m := range []proto.Message{&snapshotpb.Manifest{Protocol: 1, Parts: []*snapshotpb.Part{{}}},
		&snapshotpb.Chunk{Data: []byte("schema")}, &snapshotpb.Chunk{Index: 1, Last: true}, &snapshotpb.Chunk{Last: true}} {
		body, failed := proto.Marshal(m)
		err = errors.Join(err, failed, w.record(body))
	}
	if err := errors.Join(err, w.record(nil)); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func index(b []byte) error {
	return new(Image).index(io.NewSectionReader(bytes.NewReader(b), 0, int64(len(b))))
}

func TestDamage(t *testing.T) {
	whole := small(t)
	if err := index(whole); err != nil {
		t.Fatal(err)
	}
	for i := range whole {
		if err := index(whole[:i]); !errors.Is(err, snapshot.ErrCorrupt) {
			t.Errorf("cut to %d bytes: %v", i, err)
		}
		changed := bytes.Clone(whole)
		changed[i] ^= 1
		if index(changed) == nil {
			t.Errorf("a change of byte %d is not noticed", i)
		}
	}
	if err := index(append(whole, 0)); !errors.Is(err, snapshot.ErrCorrupt) {
		t.Errorf("with a byte more: %v", err)
	}
}
