package main

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/spf13/cobra"

	"quorate/sidecar"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/neighbours"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/cputuning"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/site"
)

func runCommand() *cobra.Command {
	return command("run", "Run the sidecar",
		`Run the sidecar until SIGTERM or SIGINT. The first signal shuts it down in order:
it closes the fence and hands over leadership. A second one ends it at once, which
is as safe, but another region then takes over one lease later.

It logs to stderr.`,
		`  quorate run --config /etc/quorate/region.yaml`,
		func(cmd *cobra.Command, at site.Site, cfg config.Config) error {
			if err := requireStated(cfg); err != nil {
				return err
			}
			if !neighbours.Established(cfg) { // no file of another sidecar keeps a region of a cluster from starting
				if err := requireApart(cmd, at, cfg); err != nil {
					return err
				}
			}
			if err := cluster.MarkIfNew(cfg.DataDir); err != nil {
				return err
			}
			if err := os.Setenv(site.InstanceVariable, at.Instance); err != nil { // for site.Here
				return err
			}
			cputuning.Share()
			log := newLogger(cfg, at)
			build := admin.Build()
			log.Info("sidecar starting", "region", cfg.Region, "version", build.Version, "commit", build.Commit)
			for _, w := range withRecord(cfg).Warnings() {
				log.Warn(w, "region", cfg.Region)
			}
			if open := cfg.OpenPorts(); open != "" {
				log.Warn(open, "region", cfg.Region)
			}
			err := sidecar.Run(cmd.Context(), cfg, log)
			if cmd.Context().Err() != nil && errors.Is(err, cmd.Context().Err()) {
				return nil // stopped by a signal
			}
			return err
		})
}

// requireStated refuses a file that leaves open whether the region uses TLS, or whether it enforces pg_hba.conf.
func requireStated(cfg config.Config) error {
	recorded := cfg
	unread := followRecord(&recorded) // it may have decided
	if err := cluster.RequireStated(cfg, recorded.Record()); err != nil {
		return &usageError{fmt.Errorf("incomplete configuration:\n%w", errors.Join(err, unread))}
	}
	return nil
}

// newLogger returns a logger to stderr with the configured level and format.
func newLogger(cfg config.Config, at site.Site) *slog.Logger {
	level := map[string]slog.Level{"debug": slog.LevelDebug, "info": slog.LevelInfo, "warn": slog.LevelWarn, "error": slog.LevelError}
	options := &slog.HandlerOptions{Level: level[cfg.Logging.Level], ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Value.Kind() == slog.KindDuration {
			a.Value = slog.StringValue(a.Value.Duration().Round(time.Microsecond).String()) // JSON would have nanoseconds
		}
		return siteAttr(at, a)
	}}
	var handler slog.Handler = slog.NewJSONHandler(os.Stderr, options)
	if cfg.Logging.Format == "text" {
		handler = slog.NewTextHandler(os.Stderr, options)
	}
	return slog.New(handler)
}
