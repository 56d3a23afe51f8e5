package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
)

// idleSessions is how many sessions are opened to see what each needs.
const idleSessions = 100

const (
	many = 64 // clients
	// warmUp is how many seconds so many new sessions need to reach their full rate on two
	// cores: each server process maps the shared buffers page by page. PgBouncer's have done
	// so before.
	warmUp = 5
)

// way is one by which clients reach the leader's server.
type way struct{ name, dsn string }

// ways are the gateway and, beside it, PgBouncer in session mode and a direct connection.
type ways struct {
	cluster *quorateCluster
	sandbox *sandbox.Description
	socket  string // the address of the server as the gateway reaches it: a directory, or a host
	port    string
	bouncer *bouncer
	all     []way
	at      func(address, options string) string // makes a DSN with the client's password
}

const (
	throughGateway = iota // indices of ways.all
	throughBouncer
	directly
)

func (b *bench) startWays(ctx context.Context) (_ *ways, err error) {
	if err := needBouncer(); err != nil {
		return nil, err
	}
	regions, wan := 3, sandbox.WANGlobal
	w := &ways{}
	if w.cluster, err = b.startQuorateAs(ctx, sandbox.Options{Dir: filepath.Join(b.dir, "gateway"), Regions: &regions, WAN: &wan,
		Settings: map[string]string{"gateway.reuse_sessions": "1m"}}); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			w.stop()
		}
	}()
	if err := b.initTPCB(ctx, w.cluster.dsn(), 1); err != nil {
		return nil, err
	}
	if w.sandbox, err = sandbox.Load(w.cluster.dir); err != nil {
		return nil, err
	}
	leader, err := w.sandbox.Region(first)
	if err != nil {
		return nil, err
	}
	password, err := url.Parse(w.sandbox.GatewayDSN())
	if err != nil {
		return nil, err
	}
	w.at = func(address, options string) string {
		u := *password
		u.Host, u.RawQuery = address, "sslmode=disable"+options
		return u.String()
	}
	w.socket, w.port, _ = strings.Cut(leader.Address("postgres"), ":")
	socket := filepath.Join(w.sandbox.PostgresRoot, first, "postgres")
	if _, err := os.Stat(filepath.Join(socket, ".s.PGSQL."+w.port)); err == nil {
		w.socket = socket
	}
	// With the verifier PgBouncer need not derive it from a password at each log-in.
	verifier, err := verifierOf(ctx, w.cluster.dsn(), password.User.Username())
	if err != nil {
		return nil, err
	}
	if w.bouncer, err = startBouncer(ctx, filepath.Join(w.cluster.dir, "pgbouncer"), w.socket, w.port, password.User, verifier, "pool_mode = session"); err != nil {
		return nil, err
	}
	w.all = []way{{"gateway", w.at(leader.Address("gateway"), "")}, {"PgBouncer", w.at(w.bouncer.address, "")}, {"direct", w.cluster.dsn()}}
	return w, nil
}

func (w *ways) stop() {
	if w.bouncer != nil {
		w.bouncer.stop()
	}
	w.cluster.stop()
}

// wayLoad is a load to run on several ways.
type wayLoad struct {
	name, workload string
	clients        []int
	peer           int // of ways.all
	target         string
	also           int // of ways.all: compared too, without a target
}

// gateway measures what the way through the gateway costs, beside a direct connection and
// PgBouncer. All three lead to the same server.
func (b *bench) gateway(ctx context.Context) error {
	w, err := b.startWays(ctx)
	if err != nil {
		return err
	}
	defer w.stop()
	// First, because later ones find memory that others have left.
	if err := b.idleSessions(ctx, w); err != nil {
		return err
	}
	for _, load := range []wayLoad{
		{"gateway_select", selects, []int{1, 8, many}, throughBouncer, ">=0.9", throughBouncer},
		{"gateway_connect", connects, []int{1, 8}, throughBouncer, ">=0.9", directly},
		{"gateway_tpcb", tpcb, []int{1, 8, many}, directly, ">=0.97", throughBouncer},
	} {
		if load.workload == tpcb {
			// With one branch all clients wait for each other, and some for longer than is
			// measured. For the others one is best: new sessions soon know all pages.
			if err := b.initTPCB(ctx, w.cluster.dsn(), max(b.scaleTPCB, 8)); err != nil {
				return err
			}
			if err := exec1(ctx, w.cluster.dsn(), "CHECKPOINT"); err != nil {
				return err
			}
			if err := w.cluster.decoded(ctx); err != nil {
				return err
			}
		}
		if err := b.compareWays(ctx, w, load); err != nil {
			return err
		}
	}
	return b.readLevels(ctx, w)
}

// compareWays runs a load with each number of clients through the gateway, its peer and the
// other one.
func (b *bench) compareWays(ctx context.Context, w *ways, load wayLoad) error {
	for _, clients := range load.clients {
		// Two shorter turns instead of one, in opposite orders, because a machine is
		// faster at some times than at others.
		rounds, warm, seconds := 2*b.loadRounds, 0, b.loadSeconds/2
		if clients == many {
			warm, seconds = warmUp, seconds+warmUp // some wait long for their first transaction
		}
		perSecond := make([][]float64, len(w.all))
		for round := range rounds {
			for i := range w.all {
				if round%2 == 1 {
					i = len(w.all) - 1 - i
				}
				if i != throughGateway && i != load.peer && i != load.also {
					continue
				}
				r, err := b.pgbenchAfter(ctx, w.all[i].dsn, load.workload, clients, warm, seconds)
				if err != nil {
					return fmt.Errorf("%s: %w", w.all[i].name, err)
				}
				perSecond[i] = append(perSecond[i], r.perSecond)
			}
		}
		ours, peer := median(perSecond[throughGateway]), median(perSecond[load.peer])
		b.progress("  %s, %d clients: gateway %.0f/s, %s %.0f/s", load.name, clients, ours, w.all[load.peer].name, peer)
		b.report.add(figure{name: fmt.Sprintf("%s_%d", load.name, clients), quorate: ours, peer: peer, target: load.target, unit: "tps", peerIs: w.all[load.peer].name})
		if load.also != load.peer {
			also := w.all[load.also].name
			b.report.add(figure{name: fmt.Sprintf("%s_%d_%s", load.name, clients, strings.ToLower(also)), quorate: ours, peer: median(perSecond[load.also]), unit: "tps", peerIs: also})
		}
	}
	return nil
}

// readLevels measures how long reads take that see the latest commits.
func (b *bench) readLevels(ctx context.Context, w *ways) error {
	for _, region := range w.cluster.names {
		r, err := w.sandbox.Region(region)
		if err != nil {
			return err
		}
		p50 := map[string]float64{}
		for _, level := range []string{"local", "bounded:1s", "linearizable"} {
			run, err := b.pgbench(ctx, w.at(r.Address("gateway_read"), "&options=-cquorate.read%3D"+url.QueryEscape(level)), selects, 1, b.latencySeconds)
			if err != nil {
				return fmt.Errorf("%s reads in %s: %w", level, region, err)
			}
			p50[level] = millis(percentile(run.latencies, 0.5))
		}
		for _, level := range []string{"bounded:1s", "linearizable"} {
			name, _, _ := strings.Cut(level, ":")
			b.report.add(figure{name: fmt.Sprintf("read_%s_%s_p50", name, region), quorate: p50[level], peer: p50["local"], unit: "ms", peerIs: "a local read there"})
		}
	}
	return nil
}

// idleSessions measures the memory of a session that does nothing.
func (b *bench) idleSessions(ctx context.Context, w *ways) error {
	var sidecar int
	for _, r := range w.cluster.Status(ctx).Regions {
		if r.Region == first {
			sidecar = r.SidecarPID
		}
	}
	var each [2]float64
	for i, way := range []struct {
		dsn string
		pid int
	}{{w.all[throughGateway].dsn, sidecar}, {w.all[throughBouncer].dsn, w.bouncer.cmd.Process.Pid}} {
		var all []*pgx.Conn
		open := func(n int) error {
			for range n {
				conn, err := pgx.Connect(ctx, way.dsn)
				if err != nil {
					return err
				}
				all = append(all, conn)
			}
			return nil
		}
		err := open(5) // what the first ones need, later ones share
		before, errBefore := memoryOf(way.pid, residentField)
		if err == nil {
			err = open(idleSessions)
		}
		after, errAfter := memoryOf(way.pid, residentField)
		each[i], err = max(after-before, 0)*1024/idleSessions, errors.Join(err, errBefore, errAfter)
		for _, conn := range all {
			conn.Close(context.WithoutCancel(ctx))
		}
		if err != nil {
			return err
		}
	}
	b.report.add(figure{name: "gateway_idle_session", quorate: each[0], peer: each[1], unit: "KiB", peerIs: "PgBouncer; memory of the process for each of " + strconv.Itoa(idleSessions) + " sessions"})
	return nil
}
