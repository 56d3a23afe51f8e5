package cluster

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/host/credentials"
	"quorate/test/eventually"
)

// TestMoveToTLS moves a running cluster from open ports to certificates, as
// docs/guides/security.md describes, while a client writes. The client continues after every
// step, and no acknowledged row is lost.
func TestMoveToTLS(t *testing.T) {
	dir := t.TempDir()
	ca, err := credentials.NewAuthority(dir, "demo")
	if err != nil {
		t.Fatal(err)
	}
	issue := func(name string, holder credentials.Identity) credentials.Files {
		files, err := ca.Issue(dir, name, holder, nil, 24*time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		return files
	}
	operator, err := credentials.Open(issue("paxosctl", credentials.Identity{Role: credentials.RoleAdmin}))
	if err != nil {
		t.Fatal(err)
	}

	var sites []*site
	for _, name := range []string{"r1", "r2", "r3"} {
		sites = append(sites, newSite(t, "demo", name, newServer(t, nil)))
	}
	together(sites...)
	firstLeads(sites...)
	for _, s := range sites {
		s.start()
	}
	leaderOf(t, sites...).run("CREATE TABLE t (id int PRIMARY KEY)")
	awaitSame(t, sites...)
	w := writeOn(t, sites)

	for _, step := range []struct {
		name       string
		allowPlain bool
	}{{"with certificates or without", true}, {"only with certificates", false}} {
		leader := leaderOf(t, sites...)
		for _, s := range leaderLast(sites, leader) {
			files := issue(s.name+"-"+step.name[:4], credentials.Identity{Region: s.name})
			s.config["tls"] = map[string]any{"ca": files.CA, "cert": files.Cert, "key": files.Key, "allow_plain": step.allowPlain}
			if err := s.cmd.Process.Signal(syscall.SIGTERM); err != nil {
				t.Fatal(err)
			}
			<-s.ended
			s.asks = operator.Client(credentials.AnyRegion)
			s.start()
			s.await("caught up, "+step.name, func(st standing) bool { return st.Healthy && st.State != "starting" })
			w.awaitMore(s.name + " talks " + step.name)
		}
	}
	acknowledged := w.stop()
	awaitSame(t, sites...)
	for _, s := range sites {
		w.check(s, acknowledged)
		if strings.Contains(s.said(), "the ports also answer without a certificate") {
			t.Errorf("%s says that it is open, and is not", s.name)
		}
		if response, err := http.Get("http://" + s.admin + "/status"); err == nil {
			response.Body.Close()
			if response.StatusCode != http.StatusBadRequest {
				t.Errorf("%s answers without TLS with %s", s.name, response.Status)
			}
		}
	}
	// The certificates expire tomorrow, until they are renewed.
	renewed := sites[0]
	expires := func(st standing) bool { return strings.Contains(st.Health, "expires on") }
	renewed.await("the expiry in HEALTH", expires)
	if _, err := ca.Renew(renewed.config["tls"].(map[string]any)["cert"].(string), 365*24*time.Hour); err != nil {
		t.Fatal(err)
	}
	renewed.await("the renewed certificate", func(st standing) bool { return st.Healthy && !expires(st) })

	// A region that comes back with its file of before stays outside.
	last := sites[2]
	last.config["tls"] = map[string]any{"insecure": true}
	last.kill()
	last.asks = nil
	last.start()
	last.await("shut out", func(st standing) bool { return !st.Healthy && strings.Contains(st.Health, "no leader") })
	mustHold(t, "the log of r3", last.said(), "tls.insecure: anyone")
}

func leaderLast(sites []*site, leader *site) (order []*site) {
	for _, s := range sites {
		if s != leader {
			order = append(order, s)
		}
	}
	return append(order, leader)
}

// rowWriter inserts rows one by one wherever they are taken.
type rowWriter struct {
	t      testing.TB
	cancel context.CancelFunc
	done   chan struct{}

	mu  sync.Mutex
	ids []int // acknowledged
}

func writeOn(t testing.TB, sites []*site) *rowWriter {
	ctx, cancel := context.WithCancel(context.Background())
	w := &rowWriter{t: t, cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(w.done)
		for id, at := 1, 0; ctx.Err() == nil; id++ {
			if w.insert(ctx, sites[at%len(sites)], id) != nil {
				at++
			}
		}
	}()
	t.Cleanup(func() { w.stop() })
	return w
}

// insert writes one row. If that fails the outcome is unknown, and the row is not used
// again.
func (w *rowWriter) insert(ctx context.Context, at *site, id int) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	conn, err := pgx.Connect(ctx, at.server.DSN("app"))
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	if _, err := conn.Exec(ctx, "INSERT INTO t VALUES ($1)", id); err != nil {
		return err
	}
	w.mu.Lock()
	w.ids = append(w.ids, id)
	w.mu.Unlock()
	return nil
}

func (w *rowWriter) acknowledged() []int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.ids[:len(w.ids):len(w.ids)]
}

// awaitMore waits until rows are taken that were not yet.
func (w *rowWriter) awaitMore(when string) {
	w.t.Helper()
	before := len(w.acknowledged())
	eventually.True(w.t, time.Minute, "commits return when "+when, func() bool { return len(w.acknowledged()) >= before+3 })
}

func (w *rowWriter) stop() []int {
	w.cancel()
	<-w.done
	return w.acknowledged()
}

// check fails the test unless a region holds every row that was acknowledged.
func (w *rowWriter) check(s *site, ids []int) {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	conn, err := pgx.Connect(ctx, s.server.DSN("app"))
	if err != nil {
		w.t.Fatal(err)
	}
	defer conn.Close(context.WithoutCancel(ctx))
	var held int
	if err := conn.QueryRow(ctx, "SELECT count(*) FROM t WHERE id = ANY ($1)", ids).Scan(&held); err != nil || held != len(ids) {
		w.t.Errorf("%s holds %d of %d acknowledged rows, %v", s.name, held, len(ids), err)
	}
}
