package region

import (
	"context"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/postgres/pgserver/purpose"
)

// Operators and their jobs terminate sessions, idle ones above all. So each loop of a connection begins a round with
// pgserver.Reopener.Renew for the sessions that it owns, and repeats a round that has lost one. The stream goes on
// meanwhile. No commit is confirmed without the rounds of the vetting and the sampler, or while the watchdog has no session.

// setUpSessions prepares the plain sessions that a connection has just opened.
func (c *connection) setUpSessions(ctx context.Context) (err error) {
	if c.reopener, err = c.server.NewReopener(ctx, c.ctl); err != nil {
		return err
	}
	c.controls.Reopener = c.reopener
	return nil
}

// RenewControl implements shard.Connection. It also renews the session of a repair, because the next step may close the database.
func (c *connection) RenewControl(ctx context.Context) (*pgx.Conn, error) {
	if err := c.reopener.Renew(ctx, &c.undo, purpose.Undo, nil); err != nil {
		return nil, err
	}
	err := c.reopener.Renew(ctx, &c.ctl, purpose.Control, nil)
	return c.ctl, err
}
