package earlycommit

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/client_golang/prometheus"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/sqlnotice"
	"quorate/test/endings"
	"quorate/test/eventually"
)

var shared postgrestest.Shared

func TestMain(m *testing.M) { postgrestest.Run(m, &shared) }

var installed sync.Once

// leader is a real server with an open fence, and a region that confirms what the test says.
type leader struct {
	t       *testing.T
	server  *postgres.Server
	admin   *pgx.Conn
	dataDir string
	keeper  *Keeper
	stop    func()

	twoLogs atomic.Bool
	cutOff  atomic.Bool   // nothing is confirmed
	deposed atomic.Bool   // every wait fails
	rounds  atomic.Int64  // that were confirmed
	end     atomic.Uint64 // of the last one
	rows    atomic.Int64  // in table sink at that time
}

func newLeader(t *testing.T) *leader {
	l := &leader{t: t, server: shared.Server(t), dataDir: t.TempDir()}
	l.admin = postgrestest.Connect(t, l.server, "postgres")
	installed.Do(func() {
		if err := catalog.Install(t.Context(), l.admin, catalog.Options{ClusterID: "1", Region: "r1", Level: catalog.LevelMax}); err != nil {
			t.Fatal(err)
		}
		if err := catalog.OpenFence(t.Context(), l.admin, catalog.DefaultShard, 1, 1); err != nil {
			t.Fatal(err)
		}
		postgrestest.Exec(t, l.admin, "CREATE TABLE sink (n int)", "CREATE TABLE secret (word text PRIMARY KEY)", "INSERT INTO secret VALUES ('"+endings.Secret+"')",
			"CREATE ROLE app LOGIN", "GRANT ALL ON sink, secret TO app")
	})
	postgrestest.Exec(t, l.admin, "SELECT quorate.permit_early(0)")
	l.start()
	t.Cleanup(func() { l.stop() })
	return l
}

// start starts a Keeper, as a sidecar does.
func (l *leader) start() {
	l.keeper = New(l.dataDir, prometheus.NewRegistry(), slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = l.keeper.Run(ctx, l, l.connect) })
	l.stop = func() {
		cancel()
		running.Wait()
	}
}

func (l *leader) connect(ctx context.Context) (*pgx.Conn, error) {
	return pgx.Connect(ctx, l.server.DSN("postgres"))
}

func (l *leader) LeadsOneLog() bool { return !l.twoLogs.Load() }

func (l *leader) Confirmations(ctx context.Context) (func(context.Context, entry.LSN) error, error) {
	return func(ctx context.Context, end entry.LSN) error {
		for l.cutOff.Load() && !l.deposed.Load() && ctx.Err() == nil {
			time.Sleep(time.Millisecond)
		}
		if l.deposed.Load() || ctx.Err() != nil {
			return errors.New("deposed")
		}
		var rows int64
		var flushed entry.LSN
		if err := l.observe("SELECT count(*), pg_current_wal_flush_lsn()::text FROM sink", &rows, &flushed); err != nil {
			return err
		}
		if flushed < end {
			l.t.Errorf("a round waits for %s, and the server sends only up to %s", end, flushed)
		}
		l.rows.Store(rows)
		l.end.Store(max(l.end.Load(), uint64(end)))
		l.rounds.Add(1)
		return nil
	}, nil
}

var observing sync.Mutex

// observe asks on a direct connection.
func (l *leader) observe(sql string, into ...any) error {
	observing.Lock()
	defer observing.Unlock()
	return l.admin.QueryRow(context.Background(), sql).Scan(into...)
}

func (l *leader) count(sql string) (n int64) {
	l.t.Helper()
	if err := l.observe(sql, &n); err != nil {
		l.t.Fatal(err)
	}
	return n
}

// client is a session as the gateway opens it.
type client struct {
	*pgconn.PgConn
	t    *testing.T
	conn *Conn
	id   atomic.Pointer[string] // the last that was announced
}

func (l *leader) open(commit string) *client {
	l.t.Helper()
	cfg, err := pgconn.ParseConfig(l.server.DSN("postgres") + "?quorate.announced=0&user=app&quorate.commit=" + commit)
	if err != nil {
		l.t.Fatal(err)
	}
	plain, err := pgconn.ConnectConfig(l.t.Context(), cfg)
	if err != nil {
		l.t.Fatal(err)
	}
	if err := plain.SyncConn(l.t.Context()); err != nil { // see postgrestest.Socket
		l.t.Fatal(err)
	}
	session, err := plain.Hijack()
	if err != nil {
		l.t.Fatal(err)
	}
	c := &client{t: l.t, conn: l.keeper.Watch(session.Conn, session.PID)}
	session.Conn = c.conn
	session.Config.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		if n.Code == sqlnotice.Announcement {
			c.id.Store(&n.Message)
		}
	}
	if c.PgConn, err = pgconn.Construct(session); err != nil {
		l.t.Fatal(err)
	}
	l.t.Cleanup(func() { c.conn.Close() })
	return c
}

// run returns the first value of the last result, if there is one.
func (c *client) run(sql string) (string, error) {
	results, err := c.Exec(context.Background(), sql).ReadAll()
	if err != nil || len(results) == 0 || len(results[len(results)-1].Rows) == 0 {
		return "", err
	}
	return string(results[len(results)-1].Rows[0][0]), nil
}

func (c *client) must(sql string) string {
	c.t.Helper()
	value, err := c.run(sql)
	if err != nil {
		c.t.Fatalf("%s: %v", sql, err)
	}
	return value
}

// send runs a request in the background.
func (c *client) send(sql string) <-chan error {
	answer := make(chan error, 1)
	go func() {
		_, err := c.run(sql)
		answer <- err
	}()
	return answer
}

// begin begins a transaction that writes, and reports whether it will commit early.
func (c *client) begin() bool {
	c.t.Helper()
	return c.must("BEGIN; INSERT INTO sink VALUES (0); SHOW synchronous_commit") == "off"
}

// beginEarly returns a session in a transaction that has written and will commit early.
func (l *leader) beginEarly() *client {
	l.t.Helper()
	c := l.open("early")
	eventually.True(l.t, time.Minute, "a permit", func() bool {
		if c.begin() {
			return true
		}
		c.must("ROLLBACK")
		return false
	})
	return c
}

// commitCutOff has a transaction commit early without a majority, and returns its answer.
func (l *leader) commitCutOff(c *client) <-chan error {
	l.t.Helper()
	const rows = "SELECT count(*) FROM sink"
	before := l.count(rows)
	l.cutOff.Store(true)
	answer := c.send("COMMIT")
	eventually.True(l.t, time.Minute, "the commit to be visible", func() bool { return l.count(rows) > before })
	return answer
}

func unanswered(t *testing.T, what string, answer <-chan error) {
	t.Helper()
	select {
	case err := <-answer:
		t.Fatalf("%s was answered without a majority: %v", what, err)
	case <-time.After(200 * time.Millisecond):
	}
}

// answered returns the SQLSTATE and the detail of an answer; both are empty for a success.
func answered(t *testing.T, answer <-chan error) (code, detail string) {
	t.Helper()
	select {
	case err := <-answer:
		if refused, ok := errors.AsType[*pgconn.PgError](err); ok {
			return refused.Code, refused.Detail
		} else if err != nil {
			t.Fatal(err)
		}
	case <-time.After(time.Minute):
		t.Fatal("no answer came")
	}
	return "", ""
}
