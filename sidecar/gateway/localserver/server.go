package localserver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/prometheus/client_golang/prometheus"

	"quorate/replication/entry"
	"quorate/sidecar/consumers/replicationslots"
	"quorate/sidecar/gateway/earlycommit"
	"quorate/sidecar/gateway/lookup"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/results"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/admission/inforce"
	"quorate/sidecar/postgres/clients"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgwire"
	"quorate/sidecar/postgres/probing"
)

// Config says which server a Server stands for.
type Config struct {
	Region   *config.Config
	Database *pgserver.Server // nil: a witness
	Prober   *probing.Prober  // of that server; nil: a witness
	Leaders  *routing.Leaders
	Pool     *Pool
	// CancelClient takes a client's request to cancel that has arrived in another region. It reports whether
	// this region's gateway has the session.
	CancelClient func(context.Context, pgwire.CancelKey) (found bool)
	// Fresh returns when the database shows every commit that was acknowledged before a time.
	Fresh func(ctx context.Context, since time.Time) error
	// Routines returns what is known of those of a replicated database.
	Routines func(context.Context, entry.Database) *Routines
	Registry prometheus.Registerer
	Logger   *slog.Logger
}

// Server opens clients' sessions with this region's own server, for the gateways of all regions. It
// implements routing.Local and shard.Clients.
type Server struct {
	cfg     *config.Config
	db      *pgserver.Server // nil: a witness
	region  string
	secret  string // see pgserver.Server.Verifier
	leaders *routing.Leaders
	prober  *probing.Prober
	log     *slog.Logger
	rules   *inforce.Keeper
	recent  refusal.Recent // why a role that exists cannot log in, or nobody can

	cancelClient func(context.Context, pgwire.CancelKey) bool
	fresh        func(context.Context, time.Time) error
	routines     func(context.Context, entry.Database) *Routines
	carried      prometheus.Gauge

	who          clients.Registry
	earlyCommits *earlycommit.Keeper
	results      results.Board
	slots        atomic.Pointer[replicationslots.Service] // nil: the sidecar has not joined the cluster yet
	databases    atomic.Pointer[Databases]                // the same
	preparing    sync.Map                                 // has a context.CancelCauseFunc under the key of each session whose command is being prepared

	clients    leaderClients
	inDoubt    *inDoubtTransactions
	verifiers  lookup.Shared[verification]
	contents   lookup.Shared[unreadable]
	logins     queue
	passwords  passwords
	rehearsals rehearsals
	pool       *Pool
	answers    atomic.Int64 // of the server during log-ins

	way atomic.Int32 // of db.ClientAddresses: the one that worked last
}

// New returns a Server without sessions.
func New(cfg Config) *Server {
	h := &Server{cfg: cfg.Region, db: cfg.Database, region: cfg.Region.Region, leaders: cfg.Leaders, prober: cfg.Prober, log: cfg.Logger,
		cancelClient: cfg.CancelClient, fresh: cfg.Fresh, routines: cfg.Routines, earlyCommits: earlycommit.New(cfg.Region.DataDir, cfg.Registry, cfg.Logger),
		clients: leaderClients{all: map[*leaderClient]bool{}, moving: map[string]*moving{}},
		inDoubt: newInDoubtTransactions(), logins: make(queue, loginsMax), pool: cfg.Pool}
	h.rules = inforce.NewKeeper(cfg.Database, cfg.Region.DataDir, cfg.Logger)
	h.carried = prometheus.NewGauge(prometheus.GaugeOpts{Name: "quorate_gateway_peer_sessions",
		Help: "Sessions with this region's PostgreSQL whose clients are connected to other regions' gateways."})
	cfg.Registry.MustRegister(h.carried)
	return h
}

// Join takes the cluster's number, which is the same in all regions, and which strangers do not know.
func (h *Server) Join(clusterID uint64) { h.secret = fmt.Sprintf("%016x", clusterID) }

// SettingsOf implements routing.Local. A witness knows of none.
func (h *Server) SettingsOf(ctx context.Context, role string, names ...string) (map[string]string, error) {
	if h.db == nil {
		return nil, errors.New("a witness has no roles")
	}
	return h.db.SettingsOf(ctx, role, names...)
}

// Results returns what has the answers to requests that commit, for the log.
func (h *Server) Results() *results.Board { return &h.results }

// session is one with this region's server.
type session struct {
	routing.Backend
	tag      entry.Tag // 0: none
	unasked  bool      // the server has asked for no password
	commits  *commitWatch
	routines *Routines // of its database; nil: it has no tag
}

func (h *Server) newSession(conn net.Conn, tag entry.Tag) *session {
	b := &session{Conn: conn, Region: h.region, tag: tag, commits: &commitWatch{leaders: h.leaders}}
	b.Commits = b.commits.read
	b.Notices = func(follow routing.NoticeFunc) func() { return h.clients.add(follow, b.Place, b.Key.Process) }
	return b
}

// AwaitWritable waits, while this region is being promoted, until it takes writes.
func (h *Server) AwaitWritable(ctx context.Context, shard string) error {
	if h.areMoving(shard) {
		return routing.ErrNotLeading
	}
	return h.leaders.AwaitWritable(ctx, shard)
}

// Cancel asks the server to cancel what a session runs.
func (h *Server) Cancel(ctx context.Context, key pgwire.CancelKey) error {
	if h.db == nil {
		return nil
	}
	defer h.earlyCommits.Cancel(key.Process)
	h.cancelPreparation(key)
	if slots := h.slots.Load(); slots != nil {
		slots.Cancel(key.Process)
	}
	ctx, cancel := context.WithTimeout(ctx, routing.CancelWithin)
	defer cancel()
	addresses := h.db.ClientAddresses()
	conn, err := h.db.DialForClient(ctx, addresses[int(h.way.Load())%len(addresses)])
	if err != nil {
		return err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(routing.CancelWithin))
	request := pgproto3.CancelRequest{ProcessID: key.Process, SecretKey: []byte(key.Secret)}
	b, err := request.Encode(nil)
	if err != nil {
		return err
	}
	if _, err := conn.Write(b); err != nil {
		return fmt.Errorf("cancel: %w", err)
	}
	_, _ = conn.Read(make([]byte, 1)) // the server closes the connection when it has sent the signal
	return nil
}
