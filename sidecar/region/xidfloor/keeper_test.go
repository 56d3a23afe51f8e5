package xidfloor

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/xid"
	"quorate/test/eventually"
)

// region is a real server with a Keeper, which answers the others on loopback.
type region struct {
	*Keeper
	name        string
	server      *postgres.Server
	conn        *pgx.Conn
	leads       atomic.Bool
	interrupted atomic.Bool
	unheard     atomic.Bool // nothing else shows that the server answers
	stop        func()      // as if the sidecar were killed
}

func (r *region) Leads() bool       { return r.leads.Load() }
func (r *region) Interrupted() bool { return r.interrupted.Load() }

type regions struct {
	all       []*region
	addresses sync.Map
	owner     testing.TB // whose end stops them
}

func startRegions(t testing.TB, names ...string) *regions {
	c := &regions{owner: t}
	for _, name := range names {
		r := &region{name: name, server: postgrestest.Start(t, map[string]string{"autovacuum": "off", "wal_level": "logical"})}
		r.conn = postgrestest.Connect(t, r.server, "postgres")
		c.all = append(c.all, r)
	}
	for _, r := range c.all {
		c.start(t, r, true)
	}
	return c
}

func (c *regions) start(t testing.TB, r *region, advance bool) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	c.addresses.Store(r.name, listener.Addr().String())
	conns := map[string]*grpc.ClientConn{}
	cfg := Config{Region: r.name, Advance: advance, Logger: slog.New(slog.DiscardHandler),
		Connect: func(ctx context.Context) (*pgx.Conn, error) { return pgx.Connect(ctx, r.server.DSN("postgres")) },
		Dial:    func(region string) (*grpc.ClientConn, error) { return conns[region], nil }}
	cfg.ConnectToWatch = cfg.Connect
	cfg.Answered = func() time.Time {
		if r.unheard.Load() {
			return time.Time{}
		}
		return time.Now()
	}
	var others []string
	cfg.Others = func() []string { return others }
	for _, other := range slices.DeleteFunc(slices.Clone(c.all), func(o *region) bool { return o == r }) {
		others = append(others, other.name)
		conns[other.name], err = grpc.NewClient("passthrough:///127.0.0.1", grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
				address, ok := c.addresses.Load(other.name)
				if !ok {
					return nil, net.ErrClosed
				}
				return new(net.Dialer).DialContext(ctx, "tcp", address.(string))
			}))
		if err != nil {
			t.Fatal(err)
		}
	}
	k, server := New(cfg), grpc.NewServer()
	k.Join(r)
	k.Register(server)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = server.Serve(listener) })
	running.Go(func() { _ = k.Run(ctx) })
	r.Keeper, r.stop = k, sync.OnceFunc(func() {
		c.addresses.Delete(r.name)
		cancel()
		server.Stop()
		running.Wait()
		for _, conn := range conns {
			conn.Close()
		}
	})
	c.owner.Cleanup(r.stop)
}

// use has the server assign n ids that no commit shows, and returns the next one.
func (r *region) use(t testing.TB, n uint64) uint64 {
	t.Helper()
	next, err := xid.Next(t.Context(), r.conn)
	for goal := next + n; err == nil && next < goal; {
		next, err = xid.Advance(t.Context(), r.conn, goal, goal)
	}
	if err != nil {
		t.Fatal(err)
	}
	return next
}

// hears reports whether a leader's reports arrive, up to a floor.
func (r *region) hears(leader *region, floor uint64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	report := r.reports[leader.name]
	return time.Since(report.at) < interval && report.floor >= floor
}

// watching reports whether the server watches its counter.
func (r *region) watching(t testing.TB) (is bool) {
	t.Helper()
	if err := r.conn.QueryRow(t.Context(), "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep')").Scan(&is); err != nil {
		t.Fatal(err)
	}
	return is
}

// steps returns how often the Keeper has asked its server for the counter.
func (r *region) steps() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.begun
}

// awaitReports returns when n further reports of a leader have arrived.
func (r *region) awaitReports(t testing.TB, leader *region, n int) {
	t.Helper()
	at := func() time.Time {
		r.mu.Lock()
		defer r.mu.Unlock()
		return r.reports[leader.name].at
	}
	for range n {
		before := at()
		eventually.True(t, time.Minute, "the leader reports again", func() bool { return at().After(before) })
	}
}

// No timer reads the counter in this test, so only the sentinel can find that it has moved.
func TestSentinel(t *testing.T) {
	every := idleEvery
	t.Cleanup(func() { idleEvery = every })
	idleEvery = time.Hour
	c := startRegions(t, "a", "b")
	a, b := c.all[0], c.all[1]
	a.leads.Store(true)
	random := rand.New(rand.NewPCG(1, 192))
	for round := range 12 {
		eventually.True(t, time.Minute, "the server watches", func() bool { return a.watching(t) })
		shown := a.use(t, 1+random.Uint64N(unreportedMax*3/2))
		eventually.True(t, time.Minute, "the floor is near the counter", func() bool { return b.Floor()+unreportedMax >= shown })
		if round == 0 {
			// An id that is taken and kept writes no WAL, and is in no snapshot's xmax.
			holder := postgrestest.Connect(t, a.server, "postgres")
			postgrestest.Exec(t, holder, "BEGIN", strings.Repeat("SAVEPOINT s;", 2*unreportedMax), "CREATE TEMP TABLE held ()")
			eventually.True(t, time.Minute, "open transactions count", func() bool { return b.Floor() >= shown+2*unreportedMax })
			postgrestest.Exec(t, holder, "ROLLBACK")
		}
	}

	eventually.True(t, time.Minute, "an idle leader reports without queries", func() bool {
		steps := a.steps()
		b.awaitReports(t, a, 2)
		return a.steps() == steps
	})

	a.unheard.Store(true)
	b.awaitReports(t, a, 2)
	steps := a.steps()
	b.awaitReports(t, a, 3)
	if a.steps() == steps {
		t.Error("a leader goes on reporting although nothing shows that its server answers")
	}
	a.unheard.Store(false)

	postgrestest.Exec(t, a.conn, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query LIKE 'DO %pg_sleep%' AND pid <> pg_backend_pid()")
	shown := a.use(t, 1)
	eventually.True(t, time.Minute, "without its sentinel a leader asks for the counter", func() bool { return b.Floor() >= shown })
}

func TestKeeper(t *testing.T) {
	// A leader that is only slow, on a busy machine, must not count as one that failed.
	reported, answer := reportedWithin, answerWithin
	t.Cleanup(func() { reportedWithin, answerWithin = reported, answer })
	reportedWithin, answerWithin = time.Minute, time.Minute
	c := startRegions(t, "a", "b")
	a, b := c.all[0], c.all[1]
	takeOver := func(t *testing.T, to, from *region) {
		t.Helper()
		from.leads.Store(false)
		to.leads.Store(true)
		if err := to.BeforeWrites(t.Context(), from.name); err != nil {
			t.Fatal(err)
		}
	}

	t.Run("ids never go back", func(t *testing.T) {
		random := rand.New(rand.NewPCG(1, 71))
		a.leads.Store(true)
		for round := range 8 {
			eventually.True(t, time.Minute, "the leader reports", func() bool { return b.hears(a, 0) })
			shown := a.use(t, random.Uint64N(12_000))
			killed := round%4 == 3
			if killed { // a commit is in the log, and ids after it are in no report
				b.Committed(shown - 1)
				a.stop()
				shown = a.use(t, 1+random.Uint64N(margin))
			}
			takeOver(t, b, a)
			if next := b.use(t, 0); next < shown {
				t.Fatalf("round %d: the next id is %d, after %d in the old leader", round, next, shown)
			}
			if killed {
				c.start(t, a, true)
			}
			a, b = b, a
		}
	})

	t.Run("a successor that asks late", func(t *testing.T) {
		eventually.True(t, time.Minute, "the leader reports", func() bool { return b.hears(a, 0) })
		shown := a.use(t, 3*margin)
		a.leads.Store(false)
		eventually.True(t, time.Minute, "it hears the last id", func() bool { return b.use(t, 0) >= shown })
	})

	t.Run("two leaders come to rest", func(t *testing.T) {
		a.leads.Store(true)
		b.leads.Store(true)
		want := max(a.use(t, 20_000), b.use(t, 100))
		eventually.True(t, time.Minute, "both report", func() bool { return a.hears(b, want) && b.hears(a, want) && b.use(t, 0) >= want })
		want = max(a.use(t, 0), b.use(t, 0))
		time.Sleep(5 * interval)
		if now := max(a.use(t, 0), b.use(t, 0)); now != want {
			t.Errorf("the counters went from %d to %d by themselves", want, now)
		}
	})

	t.Run("a region that starts hears the floor from a follower", func(t *testing.T) {
		b.stop()
		b.leads.Store(false)
		want := a.use(t, 10_000)
		a.Committed(want - 1)
		a.leads.Store(false)
		c.start(t, b, true)
		eventually.True(t, time.Minute, "it catches up", func() bool { return b.use(t, 0) >= want })
	})

	t.Run("turned off", func(t *testing.T) {
		b.stop()
		c.start(t, b, false)
		before := b.use(t, 0)
		b.Committed(before + 1e9)
		takeOver(t, b, a)
		next, err := b.await(t.Context(), 0)
		if far, _ := b.Unfit(); far || err != nil || next != before {
			t.Errorf("the counter went from %d to %d, %v; far behind: %v", before, next, err, far)
		}
	})

	t.Run("far behind", func(t *testing.T) {
		b.stop()
		_, changed := a.Unfit()
		a.Committed(1e9)
		eventually.True(t, time.Minute, "it notices", func() bool { far, _ := a.Unfit(); return far })
		<-changed
		if text, _ := a.Problem(); !strings.Contains(text, "to go, about") {
			t.Errorf("HEALTH: %q", text)
		}
		ctx, cancel := context.WithTimeout(t.Context(), interval)
		defer cancel()
		if a.BeforeWrites(ctx, b.name) == nil {
			t.Error("it may take writes")
		}
	})
}

// If commits do not wait for the disk, a crash loses more ids than the server has sessions. Their clients ask what became of them.
func TestInterruptedLeaderCommitsNoID(t *testing.T) {
	r := startRegions(t, "r1").all[0]
	committedOf := func(ids uint64) (committed uint64) {
		t.Helper()
		first := r.use(t, 0)
		if _, err := r.await(t.Context(), first+ids); err != nil {
			t.Fatal(err)
		}
		const count = "SELECT count(*) FROM generate_series($1::int8, $2) id WHERE pg_xact_status(id::text::xid8) = 'committed'"
		if err := r.conn.QueryRow(t.Context(), count, first, first+ids-1).Scan(&committed); err != nil {
			t.Fatal(err)
		}
		return committed
	}
	r.interrupted.Store(true)
	if n := committedOf(2000) + committedOf(10) + committedOf(100); n > 0 {
		t.Errorf("%d ids have committed that a crash may have lost", n)
	}
	r.interrupted.Store(false)
	if n := committedOf(10); n != 10 {
		t.Errorf("%d of 10 ids have committed in a follower", n)
	}
}
