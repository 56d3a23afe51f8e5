package feed

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
)

// syncInterval is how often the embedded server flushes without SyncAlways.
const syncInterval = time.Second

// payloadBytesMax is the largest message of the embedded server.
const payloadBytesMax = 8 << 20

// storeBytesMax is far above any disk, because each stream has a limit of its own. Without this one, JetStream would take
// three quarters of the space that is free at its start, and drop messages beyond that even after the disk was emptied.
const storeBytesMax = 1 << 56

// ServerConfig of an embedded NATS server with JetStream.
type ServerConfig struct {
	ListenAddr string // for clients, HOST:PORT; port 0 takes a free one
	StoreDir   string
	ServerName string // unique in the cluster, and the same at every start

	// With ClusterListen set, the server is one of several: its streams wait for a
	// majority of itself and Routes. Routes are the cluster addresses of all other
	// servers, as reached from here, HOST:PORT. NATS servers also tell each other about
	// servers that they know. They announce an address at which nothing listens, so
	// that only Routes are used, and cutting these isolates the server.
	ClusterName   string
	ClusterListen string
	Routes        []string

	// SyncAlways flushes each message to disk before it is acknowledged, which makes
	// large transactions slow. Without it a server that loses power may lose the
	// messages that it acknowledged in its last second. They are published again from
	// the log, and only consumers that had read them already see them twice, under the
	// same ids.
	SyncAlways bool

	TLS *TLS // nil: any client that reaches the server may do anything

	// MayConvert is asked before the store of a server that was alone is made fit for a cluster, or
	// the other way round. After an error the server does not start, and the store is as it was.
	// See ProbeStore. nil: it may.
	MayConvert func() error

	Logger *slog.Logger // nil: slog.Default()

	inProcess bool // it does not listen
}

func (c *ServerConfig) options() (*server.Options, error) {
	var errs []error
	if c.StoreDir == "" {
		errs = append(errs, errors.New("store dir: missing"))
	}
	if c.ServerName == "" {
		errs = append(errs, errors.New("server name: missing"))
	}
	host, port, err := splitAddr(c.ListenAddr)
	if err != nil {
		errs = append(errs, fmt.Errorf("listen address: %w", err))
	}
	o := &server.Options{
		ServerName:             c.ServerName,
		Host:                   host,
		Port:                   port,
		DontListen:             c.inProcess,
		NoSigs:                 true,
		JetStream:              true,
		StoreDir:               c.StoreDir,
		SyncAlways:             c.SyncAlways,
		SyncInterval:           syncInterval,
		JetStreamMaxStore:      storeBytesMax,
		MaxPayload:             payloadBytesMax,
		DisableJetStreamBanner: true,
	}
	if c.ClusterListen != "" {
		if c.ClusterName == "" {
			errs = append(errs, errors.New("cluster name: missing"))
		}
		host, port, err := splitAddr(c.ClusterListen)
		if err != nil {
			errs = append(errs, fmt.Errorf("cluster listen address: %w", err))
		}
		if len(c.Routes) == 0 {
			errs = append(errs, errors.New("routes: a server of a cluster needs those to the others"))
		}
		o.Cluster = server.ClusterOpts{
			Name: c.ClusterName, Host: host, Port: port,
			NoAdvertise: true,
			Advertise:   nobody, // see Routes
		}
		o.Routes, err = routeURLs(c.Routes)
		errs = append(errs, err)
	} else if len(c.Routes) > 0 {
		errs = append(errs, errors.New("routes: need a cluster listen address"))
	}
	if c.TLS != nil {
		errs = append(errs, c.TLS.apply(o))
	}
	if c.Logger == nil {
		c.Logger = slog.Default()
	}
	return o, errors.Join(errs...)
}

func routeURLs(routes []string) (urls []*url.URL, _ error) {
	for _, r := range routes {
		if _, _, err := splitAddr(r); err != nil {
			return nil, fmt.Errorf("route: %w", err)
		}
		urls = append(urls, &url.URL{Scheme: "nats-route", Host: r})
	}
	return urls, nil
}

// nobody is an address at which nothing listens.
const nobody = "127.0.0.1:1"

// splitAddr splits HOST:PORT. For the server port 0 means its default port, and -1 any
// free one.
func splitAddr(addr string) (string, int, error) {
	host, p, err := net.SplitHostPort(addr)
	if err != nil {
		return "", 0, err
	}
	port, err := strconv.ParseUint(p, 10, 16)
	if err != nil {
		return "", 0, fmt.Errorf("%q: port: %w", addr, err)
	}
	if port == 0 {
		return host, -1, nil
	}
	return host, int(port), nil
}

// Server is an embedded NATS server.
type Server struct {
	server      *server.Server
	cfg         ServerConfig // at its start
	clustered   bool
	carrying    *carrying
	options     atomic.Pointer[server.Options] // in force
	systemToken string                         // see admission
}

// startTimeout bounds the wait for the listening socket.
const startTimeout = 10 * time.Second

// StartServer starts a server, and returns once it listens. In a cluster JetStream can
// be used only when more than half of the servers have met and elected a leader: see
// Ready. If it ran alone before, also call Carry.
func StartServer(cfg ServerConfig) (*Server, error) {
	o, err := cfg.options()
	if err != nil {
		return nil, fmt.Errorf("NATS server: %w", err)
	}
	// The server would end the process after some failures to listen.
	for _, addr := range []string{cfg.ListenAddr, cfg.ClusterListen} {
		if addr == "" || cfg.inProcess {
			continue
		}
		l, err := net.Listen("tcp", addr)
		if err != nil {
			return nil, fmt.Errorf("NATS server: %w: if another process has the address, stop it, or give the server another (listen.nats, listen.nats_cluster)", err)
		}
		if err := l.Close(); err != nil {
			return nil, fmt.Errorf("NATS server: %w", err)
		}
	}
	if cfg.MayConvert != nil && converts(cfg.StoreDir, cfg.ClusterListen != "") {
		if err := cfg.MayConvert(); err != nil {
			return nil, fmt.Errorf("NATS server: %w: its store is unchanged; to go on without the streams and their consumers, move %s away", err, cfg.StoreDir)
		}
	}
	if err := prepareStore(cfg.StoreDir, cfg.ClusterListen != ""); err != nil {
		return nil, fmt.Errorf("NATS server: prepare its store: %w", err)
	}
	admit := &admission{systemToken: rand.Text()}
	if cfg.TLS != nil {
		admit.readOnly = cfg.TLS.ReadOnly
	}
	o.CustomClientAuthentication = admit
	ns, err := server.NewServer(o)
	if err != nil {
		return nil, fmt.Errorf("NATS server: %w", err)
	}
	admit.system = ns.SystemAccount
	log := &serverLog{logger: cfg.Logger.With("component", "nats")}
	ns.SetLoggerV2(log, false, false, false)
	ns.Start()
	if !ns.ReadyForConnections(startTimeout) {
		ns.Shutdown()
		ns.WaitForShutdown()
		if fatal := log.fatal.Load(); fatal != nil {
			return nil, fmt.Errorf("NATS server: %s", *fatal)
		}
		return nil, fmt.Errorf("NATS server does not listen on %s after %v", cfg.ListenAddr, startTimeout)
	}
	s := &Server{server: ns, cfg: cfg, clustered: cfg.ClusterListen != "", carrying: newCarrying(cfg), systemToken: admit.systemToken}
	s.options.Store(o)
	if s.clustered && !WasClustered(cfg.StoreDir) { // the next start would take the store for that of a server alone
		s.Close()
		return nil, fmt.Errorf("NATS server: JetStream does not keep the state of its cluster in %s", filepath.Join(cfg.StoreDir, raftDir, metaGroup))
	}
	return s, nil
}

// SetRoutes replaces ServerConfig.Routes. The server would otherwise dial a server that has left
// for ever, and log each attempt. Calls must not overlap.
func (s *Server) SetRoutes(routes []string) (err error) {
	o := s.options.Load().Clone()
	if o.Routes, err = routeURLs(routes); err == nil {
		err = s.server.ReloadOptions(o)
	}
	if err != nil {
		return fmt.Errorf("change the routes of the NATS server: %w", err)
	}
	s.options.Store(o)
	return nil
}

// Clustered reports whether the server is one of several.
func (s *Server) Clustered() bool { return s.clustered }

// connect returns a client within this process.
func (s *Server) connect(options ...nats.Option) (*nats.Conn, error) {
	return nats.Connect("", append(options, nats.InProcessServer(s.server), nats.NoReconnect())...)
}

// request calls JetStream's API, for what package jetstream lacks. body may be nil.
func request(ctx context.Context, nc *nats.Conn, subject string, body any, response interface{ ToError() error }) (err error) {
	var text []byte
	if body != nil {
		if text, err = json.Marshal(body); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, DefaultAckTimeout)
	defer cancel()
	reply, err := nc.RequestWithContext(ctx, subject, text)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(reply.Data, response); err != nil {
		return err
	}
	return response.ToError()
}

// askSystem is request in NATS's system account, which alone may inspect and remove servers.
func (s *Server) askSystem(ctx context.Context, subject string, body any, response interface{ ToError() error }) error {
	nc, err := s.connect(nats.Token(s.systemToken))
	if err != nil {
		return err
	}
	defer nc.Close()
	return request(ctx, nc, subject, body, response)
}

// URL returns the address for clients.
func (s *Server) URL() string { return s.server.ClientURL() }

// ClusterAddr returns the address for routes; empty without a cluster.
func (s *Server) ClusterAddr() string {
	if !s.clustered {
		return ""
	}
	return s.server.ClusterAddr().String()
}

// State describes whether JetStream can be used.
func (s *Server) State() string {
	switch {
	case !s.server.Running():
		return "stopped"
	case !s.server.JetStreamEnabled():
		return "JetStream is off; see the log"
	case !s.clustered || s.server.JetStreamIsLeader() || s.server.JetStreamIsCurrent():
		return "ready"
	}
	return fmt.Sprintf("JetStream waits for a leader: %d of %d routes are up", s.server.NumRemotes(), len(s.options.Load().Routes))
}

// Ready waits until JetStream can be used, or ctx ends.
func (s *Server) Ready(ctx context.Context) error {
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for {
		state := s.State()
		if state == "ready" {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("NATS server: %s: %w", state, ctx.Err())
		case <-tick.C:
		}
	}
}

// Close stops the server and waits until it has ended.
func (s *Server) Close() {
	s.server.Shutdown()
	s.server.WaitForShutdown()
}

// serverLog forwards the server's log. Its notices are frequent, and useful only for
// debugging.
type serverLog struct {
	logger *slog.Logger
	fatal  atomic.Pointer[string] // why the server does not start
}

func (l *serverLog) Noticef(format string, v ...any) { l.logger.Debug(fmt.Sprintf(format, v...)) }
func (l *serverLog) Debugf(format string, v ...any)  { l.logger.Debug(fmt.Sprintf(format, v...)) }
func (l *serverLog) Tracef(string, ...any)           {}

func (l *serverLog) Warnf(format string, v ...any) {
	level, text := slog.LevelWarn, fmt.Sprintf(format, v...)
	if strings.Contains(text, "hostname of solicited routes will not be verified") {
		level = slog.LevelDebug // TLS.Routes verifies certificates itself, not by host name
	}
	l.logger.Log(context.Background(), level, text)
}

func (l *serverLog) Errorf(format string, v ...any) {
	level, text := slog.LevelError, fmt.Sprintf(format, v...)
	if strings.Contains(text, "dial tcp "+nobody+":") {
		level = slog.LevelDebug // this is intended
	}
	l.logger.Log(context.Background(), level, text)
}

// Fatalf does not end the process, unlike the server's own log.
func (l *serverLog) Fatalf(format string, v ...any) {
	text := fmt.Sprintf(format, v...)
	l.fatal.Store(&text)
	l.logger.Error(text)
}
