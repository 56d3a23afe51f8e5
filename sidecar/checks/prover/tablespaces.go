package prover

import (
	"context"
	"errors"
	"time"

	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/status/liveness"
	"quorate/tick"
)

// proveTablespaces has the server write in its tablespaces, until ctx ends. Other errors than that of a tablespace
// which takes no file are answers too: HEALTH reports a full disk, and the other proofs miss a server that is gone.
func (p *Prover) proveTablespaces(ctx context.Context, db *pgserver.Server) {
	storage := db.NewStorage()
	defer storage.Close()
	var surveyed time.Time
	for tick.Wait(ctx, p.limits.Interval) == nil {
		if !p.connected.Load() {
			storage.Close()
			p.writing.Store(false)
			continue
		}
		if time.Since(surveyed) >= p.limits.Calm {
			if err := storage.Survey(ctx); err != nil {
				p.cfg.Logger.Debug("cannot list the tablespaces, retrying", "err", err)
			}
			surveyed = time.Now()
		}
		// An attempt has no time limit, because each one that was given up would leave a process that hangs.
		err := storage.Write(ctx, func() { p.writing.Store(true) })
		if !errors.Is(err, pgserver.ErrUnwritable) {
			p.writing.Store(false)
			p.Note(liveness.Tablespaces, liveness.Passed)
		}
		if p.cfg.Health.NoteWrite(err, time.Now()); err != nil {
			p.cfg.Logger.Debug("cannot write in a tablespace, retrying", "err", err)
		}
	}
}
