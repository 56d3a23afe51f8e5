package capture

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/entry"
	"quorate/replication/pgversion"
)

var runningSeeds = flag.Uint64("running.seeds", 2, "how many seeds TestRunning draws transactions with")

// assembled is a transaction as a follower would read it from the log.
type assembled struct {
	header entry.Header
	body   []byte
}

// assembler is a Handler and a log: it keeps the pieces, and puts each transaction together at its commit.
type assembler struct {
	pieces  []entry.Payload // the number of each is its index plus one
	open    map[uint64]bool // attempts
	body    []byte
	commits []assembled
	cuts    int // references to a part of a piece

	until   entry.LSN
	reached chan struct{}
}

func newAssembler(until entry.LSN) *assembler {
	return &assembler{open: map[uint64]bool{}, until: until, reached: make(chan struct{}, 1)}
}

func (*assembler) Begin(Begin) Disposition                    { return Propose }
func (*assembler) Digest(context.Context, entry.Header) error { return errors.New("a digest") }
func (*assembler) Drained(context.Context) error              { return nil }
func (a *assembler) Continues(attempt uint64) bool            { return a.open[attempt] }

func (a *assembler) Position(_ context.Context, lsn entry.LSN) error {
	if lsn >= a.until && len(a.reached) == 0 {
		a.reached <- struct{}{}
	}
	return nil
}

func (a *assembler) Piece(_ context.Context, _ string, p entry.Payload) (uint64, error) {
	p, err := entry.Decode(p.Append(nil))
	a.pieces, a.open[p.Attempt] = append(a.pieces, p), true
	return uint64(len(a.pieces)), err
}

func (a *assembler) GiveUp(_ context.Context, p entry.Payload) error {
	_, err := entry.Decode(p.Append(nil))
	delete(a.open, p.Attempt)
	return err
}

func (a *assembler) Entry(ctx context.Context, p entry.Payload) error {
	p, err := entry.Decode(p.Append(nil))
	if err != nil {
		return err
	}
	if ref := p.Reference; ref != (entry.Reference{}) {
		piece := a.pieces[ref.Number-1]
		if piece.Attempt != p.Attempt || piece.Offset != uint64(len(a.body)) {
			return fmt.Errorf("fragment %d at offset %d refers to a piece of attempt %d at offset %d", p.Fragment, len(a.body), piece.Attempt, piece.Offset)
		}
		if p.Body = piece.Body[:ref.Bytes]; len(p.Body) < len(piece.Body) {
			a.cuts++
		}
	}
	if a.body = append(a.body, p.Body...); !p.Type.IsCommit() {
		return nil
	}
	delete(a.open, p.Attempt)
	a.commits, a.body = append(a.commits, assembled{p.Header, a.body}), nil
	return a.Position(ctx, p.Header.EndLSN)
}

// assemble reads a replication slot up to a position, and confirms nothing.
func (d *database) assemble(until entry.LSN, running bool) (*assembler, error) {
	d.t.Helper()
	a := newAssembler(until)
	cfg := d.config(a)
	cfg.FragmentBytesMax = 4 << 10
	if running {
		conn := postgrestest.Connect(d.t, d.server, d.name)
		cfg.Pieces, cfg.Session = a, func(ctx context.Context, use func(context.Context, *pgx.Conn) error) error { return use(ctx, conn) }
	}
	ctx, cancel := context.WithTimeout(context.Background(), waitMax)
	defer cancel()
	stream, err := Open(ctx, cfg)
	if err != nil {
		d.t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- stream.Run(ctx) }()
	select {
	case <-a.reached:
		cancel()
		return a, <-done
	case err := <-done:
		return a, errors.Join(err, ctx.Err())
	}
}

// end returns a position behind all that has been written.
func (d *database) end() entry.LSN {
	return d.lsn("SELECT pg_logical_emit_message(true, 'quorate.local', '')")
}

func sameCommits(t *testing.T, got, want []assembled) {
	t.Helper()
	if len(got) != len(want) {
		t.Fatalf("%d commits, and %d without pieces", len(got), len(want))
	}
	for i, w := range want {
		if g := got[i]; g.header != w.header || !bytes.Equal(g.body, w.body) {
			at := 0
			for at < min(len(g.body), len(w.body)) && g.body[at] == w.body[at] {
				at++
			}
			around := func(body []byte) []byte { return body[max(0, at-80):min(len(body), at+40)] }
			t.Fatalf("commit %d is\n%+v\n%q\nbut without pieces\n%+v\n%q", i, g.header, around(g.body), w.header, around(w.body))
		}
	}
}

// writer is a session that draws its statements. It writes only to tables of its own, so it never waits.
type writer struct {
	conn       *pgx.Conn
	table      string
	savepoints int // -1: no transaction is open
	keys       int
}

// apart is the padding with which the installed SQL keeps a message and the next row apart: see rowOvertakesMessage.
const apart = "pg_logical_emit_message(true, '" + entry.PaddingPrefix + "', '')"

func (w *writer) draw(r *rand.Rand) string {
	if w.savepoints < 0 {
		w.savepoints = 0
		return "BEGIN"
	}
	rows := 1 + r.IntN(1<<r.IntN(10))
	w.keys += rows
	switch choice := r.IntN(26); {
	case choice < 6:
		return fmt.Sprintf("INSERT INTO %s (id, v) SELECT i, md5(i::text) FROM generate_series(%d, %d) i", w.table, w.keys-rows+1, w.keys)
	case choice == 6:
		return fmt.Sprintf("INSERT INTO %s (id, v) SELECT %d, string_agg(md5(i::text), '') FROM generate_series(1, %d) i", w.table, w.keys, 8*rows)
	case choice == 7:
		return fmt.Sprintf("INSERT INTO %s (id, v) SELECT i, 'new' FROM generate_series(%d, %d) i ON CONFLICT (id) DO UPDATE SET n = %d", w.table, w.keys-2*rows, w.keys, rows)
	case choice == 8:
		return fmt.Sprintf("UPDATE %s SET n = %d WHERE id %% 7 = %d", w.table, rows, r.IntN(7))
	case choice == 9:
		return fmt.Sprintf("DELETE FROM %s WHERE id %% 3 = %d", w.table, r.IntN(3))
	case choice == 10:
		return fmt.Sprintf("ALTER TABLE %s ADD COLUMN c%d int", w.table, w.keys)
	case choice == 11:
		return "TRUNCATE " + w.table
	case choice < 15:
		return fmt.Sprintf(`SELECT pg_logical_emit_message(true, 'quorate.ddl.test', repeat('%d', %d)), %s FROM generate_series(1, %d)`, r.IntN(10), 20*rows, apart, 1+r.IntN(3))
	case choice == 15:
		return fmt.Sprintf("SELECT pg_logical_emit_message(true, 'quorate.local.tag', '%010x'), %s", w.keys, apart)
	case choice == 16:
		return fmt.Sprintf(`DO $$ BEGIN FOR i IN %d..%d LOOP BEGIN INSERT INTO %s (id) VALUES (i); PERFORM pg_logical_emit_message(true, 'quorate.ddl.test', i::text), %s, 1 / (i %% 5);
			EXCEPTION WHEN division_by_zero THEN NULL; END; END LOOP; END $$`, w.keys-rows+1, w.keys, w.table, apart)
	case choice < 21:
		w.savepoints++
		return fmt.Sprint("SAVEPOINT s", w.savepoints)
	case choice < 24 && w.savepoints > 0:
		w.savepoints = 1 + r.IntN(w.savepoints)
		if choice < 23 {
			return fmt.Sprint("ROLLBACK TO s", w.savepoints)
		}
		w.savepoints--
		return fmt.Sprint("RELEASE s", w.savepoints+1)
	}
	if w.savepoints = -1; r.IntN(5) == 0 {
		return "ROLLBACK"
	}
	return "COMMIT"
}

// The server's own decoding at the commit is the reference for transactions that it sends while they run.
func runningLikeWhole(t *testing.T, server *postgres.Server, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 0))
	db := newDatabase(t, server)
	var writers []*writer
	for i, origin := range []string{"", "", fmt.Sprint("quorate_migration_", seed), fmt.Sprint("quorate_0000000000000001_", seed)} {
		w := &writer{conn: postgrestest.Connect(t, server, db.name), table: fmt.Sprint("t", i), savepoints: -1}
		db.exec("CREATE TABLE " + w.table + " (id int PRIMARY KEY, n int, v text)")
		if origin != "" {
			postgrestest.Exec(t, w.conn, fmt.Sprintf("SELECT pg_replication_origin_create('%s')", origin), fmt.Sprintf("SELECT pg_replication_origin_session_setup('%s')", origin))
			t.Cleanup(func() {
				postgrestest.Exec(t, w.conn, "SELECT pg_replication_origin_session_reset()", fmt.Sprintf("SELECT pg_replication_origin_drop('%s')", origin))
			})
		}
		writers = append(writers, w)
	}
	for range 700 {
		w := writers[r.IntN(len(writers))]
		postgrestest.Exec(t, w.conn, w.draw(r))
	}
	for _, w := range writers {
		postgrestest.Exec(t, w.conn, "COMMIT")
	}
	end := db.end()
	want, err := db.assemble(end, false)
	if err != nil {
		t.Fatal(err)
	}
	// The writers change their schemas all the time, so the server discards some snapshots, and capture ends the stream.
	// Another one then begins behind the next commit.
	var compared, pieces, cuts, streams int
	for rest, refused := want.commits, true; refused; streams++ {
		got, err := db.assemble(end, true)
		refusal, _ := errors.AsType[*AtCommitError](err)
		if refused = refusal != nil && refusal.Reason == ReasonSchemaChange; !refused && err != nil {
			t.Fatal(err)
		}
		n := len(rest)
		if refused {
			n = min(n, len(got.commits))
		} else if len(got.open) > 0 {
			t.Errorf("attempts without an end: %v", got.open)
		}
		sameCommits(t, got.commits, rest[:n])
		compared, pieces, cuts = compared+n, pieces+len(got.pieces), cuts+got.cuts
		if refused = refused && n < len(rest); refused {
			db.exec(fmt.Sprintf("SELECT pg_replication_slot_advance('%s', '%s')", db.name, rest[n].header.EndLSN))
			rest = rest[n+1:]
		}
	}
	t.Logf("%d of %d commits in %d streams, %d pieces, %d of which count in part", compared, len(want.commits), streams, pieces, cuts)
	if compared < len(want.commits)/2 || pieces == 0 || cuts == 0 {
		t.Error("the seed has tried too little")
	}
}

// A stream that begins in the middle of a transaction writes its earlier changes to files, and sends them later.
// PostgreSQL may then keep quiet about the rollback of a subtransaction whose changes it has sent.
func rollbackAfterFiles(t *testing.T, server *postgres.Server) {
	db := newDatabase(t, server, "CREATE TABLE t (id int)")
	conn := postgrestest.Connect(t, server, db.name)
	postgrestest.Exec(t, conn, "BEGIN", "INSERT INTO t VALUES (0)", "SAVEPOINT s", "INSERT INTO t SELECT generate_series(1, 10000)")
	db.end()
	db.exec("SELECT pg_replication_slot_advance('" + db.name + "', pg_current_wal_flush_lsn())")
	postgrestest.Exec(t, conn, "INSERT INTO t VALUES (1)", "ROLLBACK TO s", "INSERT INTO t VALUES (-1)", "COMMIT")
	// PostgreSQL 18 sends none of these rows.
	if got := db.sameAsAtCommit(t); len(got.pieces) == 0 && pgversion.Major(conn.PgConn().ParameterStatus("server_version")) < 18 {
		t.Error("no piece was sent")
	}
}

// The server takes the end of a message for its position, and the beginning of a row. So of a message and the next row,
// in two subtransactions, it may send either first. At the beginning of a block that is another than without blocks.
func rowOvertakesMessage(t *testing.T, server *postgres.Server) {
	db := newDatabase(t, server, "CREATE TABLE t (id int)")
	db.exec("BEGIN", "INSERT INTO t VALUES (0)", "SAVEPOINT s", "SELECT pg_logical_emit_message(true, 'quorate.ddl.test', repeat('x', 100000))",
		"SELECT pg_logical_emit_message(true, 'quorate.ddl.test', 'first'); RELEASE s; INSERT INTO t VALUES (1)", "COMMIT")
	db.sameAsAtCommit(t, ReasonMessage)
}

// sameAsAtCommit checks that all commits arrive as they do without pieces. The last one may instead be refused for one of some reasons.
func (d *database) sameAsAtCommit(t *testing.T, excuses ...Reason) *assembler {
	t.Helper()
	end := d.end()
	want, err := d.assemble(end, false)
	if err != nil {
		t.Fatal(err)
	}
	got, err := d.assemble(end, true)
	if refusal, refused := errors.AsType[*AtCommitError](err); refused && slices.Contains(excuses, refusal.Reason) {
		t.Log(err)
		want.commits = want.commits[:len(want.commits)-1]
	} else if err != nil {
		t.Fatal(err)
	}
	sameCommits(t, got.commits, want.commits)
	return got
}

// A block names no origin if the transaction begins with a message, as a large batch of replay does.
func originOfTheCommit(t *testing.T, server *postgres.Server) {
	db := newDatabase(t, server, "CREATE TABLE t (id int)")
	for _, origin := range []string{"quorate_0000000000000001_first", "quorate_first"} {
		conn := postgrestest.Connect(t, server, db.name)
		postgrestest.Exec(t, conn, fmt.Sprintf("SELECT pg_replication_origin_create('%s')", origin), fmt.Sprintf("SELECT pg_replication_origin_session_setup('%s')", origin),
			"BEGIN", "SELECT pg_logical_emit_message(true, 'quorate.local', '')", "INSERT INTO t SELECT generate_series(1, 2000)", "COMMIT")
	}
	got, err := db.assemble(db.end(), true)
	if err != nil || len(got.commits) != 1 || len(got.open) > 0 {
		t.Errorf("%d commits and %d open attempts, want only the commit of the other origin: %v", len(got.commits), len(got.open), err)
	}
}

// A large batch of replay takes its rows out of the publication. That must not hold for the commits between its blocks.
func unpublishedBetweenBlocks(t *testing.T, server *postgres.Server) {
	db := newDatabase(t, server, "CREATE TABLE t (id int)")
	if db.one("SELECT (current_setting('server_version_num')::int >= 180000)::text") == "true" {
		db.exec("INSERT INTO t VALUES (0)") // there the table must be known before, so replay does not do this
	}
	batch := postgrestest.Connect(t, server, db.name)
	const publish = "UPDATE pg_publication SET pubinsert = %t"
	postgrestest.Exec(t, batch, "BEGIN", fmt.Sprintf(publish, false))
	for i := range 3 {
		postgrestest.Exec(t, batch, "INSERT INTO t SELECT generate_series(1, 2000)")
		db.exec(fmt.Sprintf("INSERT INTO t VALUES (-%d)", i+1))
	}
	postgrestest.Exec(t, batch, "ROLLBACK")
	db.exec("INSERT INTO t VALUES (-4)")
	got, err := db.assemble(db.end(), true)
	if err != nil {
		t.Fatal(err)
	}
	if n := len(got.commits); n < 4 || slices.ContainsFunc(got.commits, func(c assembled) bool { return c.header.Changes != 1 }) {
		t.Errorf("%d commits have arrived, want at least the four of one row each", n)
	}
}

// withoutAutovacuum leaves all changes of the catalogs to a test, which can then say where a stream must not end.
var withoutAutovacuum = map[string]string{"autovacuum": "off"}

func TestRunning(t *testing.T) {
	t.Parallel()
	server := postgrestest.Start(t, withoutAutovacuum)
	for seed := range *runningSeeds {
		t.Run(fmt.Sprint("seed ", seed+1), func(t *testing.T) { runningLikeWhole(t, server, seed+1) })
	}
	t.Run("a rollback after files", func(t *testing.T) { rollbackAfterFiles(t, server) })
	t.Run("a row overtakes a message", func(t *testing.T) { rowOvertakesMessage(t, server) })
	t.Run("the origin of the commit", func(t *testing.T) { originOfTheCommit(t, server) })
	t.Run("unpublished between blocks", func(t *testing.T) { unpublishedBetweenBlocks(t, server) })
}
