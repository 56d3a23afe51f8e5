package database

import (
	"context"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
	"quorate/sidecar/pgserver"
	"quorate/sidecar/pgserver/purpose"
)

// SetUpStatus prepares a session that publishes the views. A client that locks one of Quorate's tables then only delays them.
var SetUpStatus = pgserver.Executing("SET lock_timeout = '3s'")

// Renew replaces the sessions that the server has ended, so that they are there when the database closes. It leaves
// out those that are in use. Only Config.Serve calls it.
func (d *Database) Renew(ctx context.Context) error {
	if err := d.reopener.Renew(ctx, &d.Status, purpose.Globals, SetUpStatus); err != nil {
		return err
	}
	if d.vetting.TryLock() {
		err := d.renewVetting(ctx)
		d.vetting.Unlock()
		if err != nil {
			return err
		}
	}
	if err := d.replay.Renew(ctx); err != nil {
		return err
	}
	select {
	case d.set.changing <- struct{}{}:
		defer d.set.unlock()
		return d.renewControl(ctx)
	default:
		return nil
	}
}

// renewControl leaves a session that a step has lost: see checked. The caller holds the Set's lock for changes.
func (d *Database) renewControl(ctx context.Context) error {
	if d.control.IsClosed() {
		return nil
	}
	return d.reopener.Renew(ctx, &d.control, purpose.Control, nil)
}

// renewVetting needs the lock for vetting held.
func (d *Database) renewVetting(ctx context.Context) error {
	if err := d.reopener.Renew(ctx, &d.committed.Exporter, purpose.Vetting, nil); err != nil {
		return err
	}
	if err := d.reopener.Renew(ctx, &d.committed.Importer, purpose.VettingSnapshot, nil); err != nil {
		return err
	}
	return d.reopener.Renew(ctx, &d.samples, purpose.Sequences, func(ctx context.Context, conn *pgx.Conn) error {
		d.set.mu.Update(func() { d.marks.whole = true })
		return d.sampler.Resume(ctx, conn)
	})
}

// SameServer is the pgsession.Check for the database's replay.
func (d *Database) SameServer() pgsession.Check { return d.reopener.Check }
