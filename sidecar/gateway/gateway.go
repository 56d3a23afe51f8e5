package gateway

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"quorate/replication/entry"
	"quorate/sidecar/cluster"
	"quorate/sidecar/gateway/balancer"
	"quorate/sidecar/gateway/localserver"
	"quorate/sidecar/gateway/reach/reachpb"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/credentials"
	"quorate/sidecar/host/fdstore"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/probing"
)

// Config says what a gateway belongs to.
type Config struct {
	Region   *config.Config
	Database *pgserver.Server    // this region's; nil: a witness
	Prober   *probing.Prober     // of that server; nil: a witness
	Peers    *cluster.Clients    // connections to other regions, for sessions only
	Keeper   *credentials.Keeper // nil: no TLS
	Registry prometheus.Registerer
	Logger   *slog.Logger
	// HasLeft reports whether the region was removed or replaced, or has retired. It is asked only while no leader is
	// known, and may be nil.
	HasLeft func() bool
	// OwnRole reports whether each server keeps its own password of a role. It may be nil.
	OwnRole func(name string) bool
	// Authorities returns the subjects of the CAs whose clients the other regions' servers accept. It may be nil.
	Authorities func() [][]byte

	leaderWait time.Duration // 0: routing.LeaderWait
}

// Gateway takes clients' sessions to the region where they belong.
type Gateway struct {
	cfg     Config
	leaders *routing.Leaders
	router  *routing.Router
	local   *localserver.Server
	pool    *localserver.Pool

	sessions *sessions
	metrics  *metrics
	recent   refusal.Recent
	new      *freshness // of this region
	others   otherRegions
	writers  writers

	countSchemaChanges atomic.Pointer[func() uint64] // see FollowSchema

	first        *database
	further      databases
	unreplicated database // stands for all that are not replicated

	balancers balancer.List
	refusals  *refusal.Log
	listeners []listener
	serving   sync.WaitGroup
	stopped   chan struct{} // is closed when Run ends
}

type listener struct {
	key     string // of portKeys
	pending *pendingLogins
	writes  bool // its sessions go to the region that leads
}

// New returns a gateway that listens nowhere yet.
func New(cfg Config) *Gateway {
	region := cfg.Region.Region
	g := &Gateway{cfg: cfg, leaders: routing.NewLeaders(region), pool: localserver.NewPool(cfg.Region.Gateway.ReuseSessions),
		sessions: newSessions(cfg.Region.Gateway)}
	g.local = localserver.New(localserver.Config{Region: cfg.Region, Database: cfg.Database, Prober: cfg.Prober, Leaders: g.leaders, Pool: g.pool,
		CancelClient: g.cancelHere, Fresh: func(ctx context.Context, since time.Time) error { return g.new.await(ctx, since) },
		Routines: func(ctx context.Context, id entry.Database) *localserver.Routines { return &g.database(ctx, id).served },
		Registry: cfg.Registry, Logger: cfg.Logger})
	g.router = &routing.Router{Region: region, Leaders: g.leaders, Local: g.local, Dial: cfg.Peers.Conn, HasLeft: cfg.HasLeft,
		LeaderWait: cmp.Or(cfg.leaderWait, routing.LeaderWait)}
	g.new = &freshness{look: func(ctx context.Context) error { return g.lookHere(ctx, share{}) }}
	g.stopped = make(chan struct{})
	g.balancers, g.refusals = cfg.Region.Gateway.Balancers(), refusal.NewLog(cfg.Logger)
	g.first = &database{notifications: g.newHub()}
	g.further = databases{added: make(chan struct{}, 1), all: map[entry.Database]*database{}}
	g.metrics = newMetrics(cfg.Registry, g.sessions.count)
	return g
}

// Join gives the gateway the shards that it routes to. Until then clients are told that
// no region takes writes. clusterID is the same in all regions, and strangers do not know it.
func (g *Gateway) Join(s routing.Shards, clusterID uint64) {
	g.local.Join(clusterID)
	g.leaders.Join(s)
}

// Local returns the side of this region's server.
func (g *Gateway) Local() *localserver.Server { return g.local }

// Register offers this region's server, its notifications and its survey to the other regions' gateways.
func (g *Gateway) Register(server *grpc.Server) {
	g.local.Register(server)
	g.first.notifications.Register(server)
	reachpb.RegisterMapsServer(server, lender{gateway: g})
}

// portKeys name the ports in the configuration and in systemd's store.
var portKeys = [...]string{"listen.postgres", "listen.postgres_read"}

// ForgetPorts closes what is left of the ports after a process that could not start or go on.
// Until the next one takes them, clients are refused instead of waiting in vain.
func ForgetPorts() {
	for _, key := range portKeys {
		fdstore.Forget(key)
	}
}

// Listen opens the ports that the configuration names.
func (g *Gateway) Listen() error {
	for _, at := range []struct {
		key, address string
		writes       bool
	}{{portKeys[0], g.cfg.Region.Listen.Postgres, true}, {portKeys[1], g.cfg.Region.Listen.PostgresRead, false}} {
		if at.address == "" {
			fdstore.Forget(at.key)
			continue
		}
		l, err := fdstore.Listen(at.key, at.address)
		if err != nil {
			g.close()
			return fmt.Errorf("%s: %w: if another process has the address, stop it, or give %[1]s another; it must be this machine's", at.key, err)
		}
		g.listeners = append(g.listeners, listener{at.key, newPendingLogins(l, pendingLoginsMax), at.writes})
	}
	return nil
}

func (g *Gateway) close() {
	for _, l := range g.listeners {
		l.pending.listener.Close()
	}
}

// Run serves clients until ctx ends, and then ends their sessions.
func (g *Gateway) Run(ctx context.Context) error {
	g.serving.Go(func() { g.leaders.Follow(ctx, g.adopt) })
	g.serving.Go(func() { g.followDatabase(ctx, g.first) })
	g.serving.Go(func() { g.followDatabases(ctx) })
	g.serving.Go(func() { g.dismissWhileDrained(ctx) })
	for _, l := range g.listeners {
		g.serving.Go(func() { g.accept(ctx, l) })
	}
	<-ctx.Done()
	close(g.stopped)
	g.close()
	g.serving.Wait()
	g.pool.Close()
	g.refusals.Flush()
	return nil
}

// metrics are those of this region's gateway.
type metrics struct {
	refused *prometheus.CounterVec
	moved   prometheus.Counter
	kept    *prometheus.CounterVec
	notKept prometheus.Counter
}

// newMetrics also exports what the gateway counts anyway.
func newMetrics(r prometheus.Registerer, open func() int) *metrics {
	m := &metrics{
		refused: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "quorate_gateway_refused_total",
			Help: "Connections to listen.postgres and listen.postgres_read that became no session, by SQLSTATE; empty: they did not speak the protocol."}, []string{"code"}),
	}
	m.moved = prometheus.NewCounter(prometheus.CounterOpts{Name: "quorate_gateway_moved_total",
		Help: "Sessions that continued in another region after a planned transfer of leadership."})
	m.kept = prometheus.NewCounterVec(prometheus.CounterOpts{Name: "quorate_gateway_kept_total",
		Help: "Sessions that continued with the next leader after a failover, by what became of their request: idle, resent, failed or committed."}, []string{"request"})
	for _, request := range []string{"idle", "resent", "failed", "committed"} {
		m.kept.WithLabelValues(request)
	}
	m.notKept = prometheus.NewCounter(prometheus.CounterOpts{Name: "quorate_gateway_not_kept_total",
		Help: "Sessions that ended with their server although they had not begun with keep_session = off. The log says why."})
	r.MustRegister(m.refused, m.moved, m.kept, m.notKept, prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "quorate_gateway_sessions",
		Help: "Open sessions of clients that are connected to this region's gateway."}, func() float64 { return float64(open()) }))
	return m
}
