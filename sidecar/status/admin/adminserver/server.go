package adminserver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"quorate/sidecar/host/credentials"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
)

const (
	// headerWait closes connections that send no request.
	headerWait = 10 * time.Second
	// idleWait closes connections between requests.
	idleWait       = 5 * time.Minute
	headerBytesMax = 64 << 10
)

// shutdownWait is how long requests may continue after the server was asked to
// stop. Streams end at once, because their contexts derive from Run's. Tests lengthen it.
var shutdownWait = 2 * time.Second

// Config is what a Server needs.
type Config struct {
	Address    string              // host:port to listen at
	Probes     string              // host:port of another listener, for probes and metrics without TLS; empty: none
	Keeper     *credentials.Keeper // nil: Address answers anyone, without TLS
	AllowPlain bool                // with Keeper: also answer without TLS
	Backend    admin.Backend
	Gatherer   prometheus.Gatherer // what /metrics serves
	Logger     *slog.Logger
	Register   func(*grpc.Server)              // registers further services; may be nil
	Record     Recorder                        // may be nil
	Balancers  func(net.Listener) net.Listener // wraps the listener of Probes; may be nil
	Console    http.Handler                    // serves what is below admin.ConsolePath; may be nil
}

func (c Config) validate() error {
	var errs []error
	if c.Address == "" {
		errs = append(errs, errors.New("address: missing"))
	}
	if c.Backend == nil {
		errs = append(errs, errors.New("backend: missing"))
	}
	if c.Gatherer == nil {
		errs = append(errs, errors.New("gatherer: missing"))
	}
	if c.Logger == nil {
		errs = append(errs, errors.New("logger: missing"))
	}
	return errors.Join(errs...)
}

// Server serves the administration of one sidecar. Its methods are called from
// one goroutine.
type Server struct {
	cfg      Config
	listener net.Listener
	probes   net.Listener // nil: none
}

// New checks cfg and starts nothing.
func New(cfg Config) (*Server, error) {
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("admin server: %w", err)
	}
	return &Server{cfg: cfg}, nil
}

// Listen opens the listener. Run does it too; call Listen first to find out early
// whether the address is in use.
func (s *Server) Listen() error {
	if s.listener != nil {
		return nil
	}
	l, err := net.Listen("tcp", s.cfg.Address)
	if err != nil {
		return fmt.Errorf("listen.admin: %w: if another process has the address, stop it, or give listen.admin another; it must be this machine's", err)
	}
	if s.cfg.Probes != "" {
		if s.probes, err = net.Listen("tcp", s.cfg.Probes); err != nil {
			l.Close()
			return fmt.Errorf("listen.probes: %w: if another process has the address, stop it, or give listen.probes another; it must be this machine's", err)
		}
	}
	s.listener = l
	return nil
}

// Addr is where the server listens; nil before Listen.
func (s *Server) Addr() net.Addr {
	if s.listener == nil {
		return nil
	}
	return s.listener.Addr()
}

// Run serves until ctx ends, and then returns nil. It waits for everything that it
// starts, and closes the listener.
func (s *Server) Run(ctx context.Context) error {
	if err := s.Listen(); err != nil {
		return err
	}
	rpc := grpc.NewServer(grpc.ChainUnaryInterceptor(checkCall, s.cfg.Record.call), grpc.ChainStreamInterceptor(checkStream, s.cfg.Record.stream))
	adminpb.RegisterAdminServer(rpc, &service{backend: s.cfg.Backend})
	if s.cfg.Register != nil {
		s.cfg.Register(rpc)
	}
	pages := newPages(s.cfg)
	// gRPC requests are recognised by their content type.
	all := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case regionFromAfar(r):
			http.Error(w, "a region's certificate counts only on its own machine", http.StatusForbidden)
		case r.ProtoMajor == 2 && strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc"):
			rpc.ServeHTTP(w, r)
		case !mayRead(r):
			http.Error(w, "this needs a certificate with role read", http.StatusForbidden)
		default:
			pages.ServeHTTP(w, r)
		}
	})
	listener := credentials.Guard(s.listener)
	if s.cfg.Keeper != nil {
		listener = s.cfg.Keeper.Listener(listener, roleOrOwn(s.cfg.Keeper.Identity()), s.cfg.AllowPlain, s.cfg.Logger)
	}

	g, gctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		defer rpc.Stop()
		return s.serve(gctx, listener, all)
	})
	if s.probes != nil {
		probes := s.probes
		if s.cfg.Balancers != nil {
			probes = s.cfg.Balancers(probes)
		}
		g.Go(func() error { return s.serve(gctx, credentials.Guard(probes), probesOf(pages)) })
	}
	return g.Wait()
}

// serve answers at a listener until ctx ends, and closes it.
func (s *Server) serve(ctx context.Context, listener net.Listener, handler http.Handler) error {
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetHTTP2(true)
	protocols.SetUnencryptedHTTP2(true) // gRPC without TLS
	server := &http.Server{
		Protocols:         protocols,
		ReadHeaderTimeout: headerWait,
		IdleTimeout:       idleWait,
		MaxHeaderBytes:    headerBytesMax,
		ConnState: func(conn net.Conn, state http.ConnState) {
			if state == http.StateActive {
				credentials.Proved(conn)
			}
		},
		BaseContext: func(net.Listener) context.Context { return ctx },
		ErrorLog:    slog.NewLogLogger(s.cfg.Logger.Handler(), slog.LevelDebug),
		Handler:     handler,
	}
	ended := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(ended)
		wait, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownWait)
		defer cancel()
		if err := server.Shutdown(wait); err != nil {
			_ = server.Close() // connections that did not end by themselves
		}
	})
	err := server.Serve(listener)
	if !stop() {
		<-ended
	}
	if !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve administration: %w", err)
	}
	return nil
}
