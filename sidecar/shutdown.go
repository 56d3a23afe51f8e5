package sidecar

import (
	"context"
	"os"
	"path/filepath"
	"time"
)

// serverStopsFile in data_dir tells a sidecar that is about to be stopped that its server will be stopped next.
// The systemd units and the chart make it.
const serverStopsFile = "server-stops"

// clientsEndWithin bounds the wait for the sessions of clients before such a stop.
const clientsEndWithin = 5 * time.Second

// takeServerStops removes that file, and reports whether it was there.
func takeServerStops(dataDir string) bool {
	return os.Remove(filepath.Join(dataDir, serverStopsFile)) == nil
}

// prepareShutdown ends the sessions of clients if the server is about to shut down. One with temporary objects commits
// when it ends, and the shutdown would wait for ever for a sidecar that is gone.
func (p *process) prepareShutdown(ctx context.Context) {
	if !takeServerStops(p.cfg.DataDir) || p.db == nil {
		return
	}
	p.log.Info("PostgreSQL stops next: ending the sessions of its clients")
	ctx, cancel := context.WithTimeout(ctx, clientsEndWithin)
	defer cancel()
	if err := p.db.EndAllClients(ctx); err != nil {
		p.log.Warn("sessions with temporary tables may keep PostgreSQL from shutting down: stop it with -m immediate then", "err", err)
	}
}
