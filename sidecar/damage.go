package sidecar

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"quorate/paxosgroup/slotlog"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/shard/durablelog"
	"quorate/sidecar/status/admin/adminserver"
	"quorate/sidecar/status/diagnosis/diagnosispb"
)

// errDamaged ends a run whose log returned something other than what was written to it.
var errDamaged = errors.New("log damaged: this region neither votes nor replicates")

// damagedLog wraps err in errDamaged if log corruption caused it.
func damagedLog(err error) error {
	if _, ok := errors.AsType[*slotlog.CorruptError](err); ok {
		return fmt.Errorf("%w: %w", errDamaged, err)
	}
	return err
}

// standStill answers status requests until ctx ends. A sidecar that exited instead
// would be restarted, find the same damage and exit again, and no operator would see
// why.
func standStill(ctx context.Context, cfg config.Config, why error, log *slog.Logger) error {
	log.Error("log damaged: serving status only; stop the sidecar to repair", "err", why)
	registry := prometheus.NewRegistry()
	promauto.With(registry).NewGauge(prometheus.GaugeOpts{Name: durablelog.DamagedMetric, Help: durablelog.DamagedHelp}).Set(1)
	access, err := cluster.NewAccess(&cfg, log)
	if err != nil {
		return errors.Join(why, err)
	}
	peers := cluster.NewClients(&cfg, access)
	defer peers.Close()
	back := &backend{cfg: &cfg, regions: cluster.NewRegions(&cfg, peers), log: log, note: why.Error(), stopped: true}
	diagnose := newDiagnoser(back)
	server, err := adminserver.New(adminserver.Config{Address: cfg.Listen.Admin, Probes: cfg.Listen.Probes, Keeper: access.Keeper(), AllowPlain: cfg.TLS.AllowPlain, Backend: back, Gatherer: registry, Logger: log,
		Console: newConsole(back, diagnose, nil).Handler(), Register: func(server *grpc.Server) { diagnosispb.RegisterDiagnosisServer(server, diagnose) }})
	if err != nil {
		return errors.Join(why, err)
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return access.Run(ctx) })
	g.Go(func() error { return server.Run(ctx) })
	if err := g.Wait(); err != nil {
		return errors.Join(why, err)
	}
	return nil
}
