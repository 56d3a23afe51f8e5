package pgroles

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/globals"
	"quorate/sidecar/host/config"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/database"
	"quorate/sidecar/shard/monitor"
)

// Config has the parts of a region that outlast its connections to the server.
type Config struct {
	Region  *config.Config
	Monitor *monitor.Monitor // the region's, which guards Ledger and the state of Shards
	Ledger  *shard.Ledger
	Shards  *shard.Set
	Logger  *slog.Logger
}

// shared is the Config as a Carried, its Vetters and its Followers use it. It never changes.
type shared struct {
	cfg    *config.Config
	mu     *monitor.Monitor
	ledger *shard.Ledger
	shards *shard.Set
	main   *shard.Shard
	log    *slog.Logger
}

// Carried is what a region knows about replicated roles and settings, from one connection to the next. The monitor
// guards its fields.
type Carried struct {
	*shared
	refused  bool                    // a session was ended because it had changed them here: they must be set back
	draining bool                    // the fence is closed for a hand-over or about to open again, and changes are still sent
	loading  bool                    // an image is loaded beside the database, and has brought roles that replay may not have reached
	sending  bool                    // a state is being sent
	sentTo   entry.LSN               // behind the last one that was
	walPage  uint64                  // the size of the WAL's pages; 0: not known yet, or the WAL is not understood
	applied  *catalog.AppliedGlobals // the last state that was applied here; nil: not known, or this region leads main
	problems []globals.Problem
	stray    strayGlobals
	doubted  doubtedRoles
}

// New returns a Carried that knows nothing yet.
func New(c Config) *Carried {
	return &Carried{shared: &shared{cfg: c.Region, mu: c.Monitor, ledger: c.Ledger, shards: c.Shards, main: c.Shards.Main(), log: c.Logger}}
}

// WALPageBytes returns the size of the WAL's pages as the Vetter has found it; 0: not known yet, or the WAL is not
// understood. The caller holds the monitor.
func (c *Carried) WALPageBytes() uint64 { return c.walPage }

// ForgetWAL forgets what is known of the WAL, because the server may be another one now. The caller holds the monitor.
func (c *Carried) ForgetWAL() { c.sentTo, c.walPage = 0, 0 }

// ForgetApplied forgets the last state that was applied, because the database was replaced. The caller holds the monitor.
func (c *Carried) ForgetApplied() { c.applied = nil }

// NoteRefused implements database.Config.Refused.
func (c *Carried) NoteRefused(d *database.Database, xid uint64) {
	d.Log.Warn("terminated a session that changed roles or settings: this region does not lead main, and sets the change back. Run the command through the gateway, or where main is led",
		"xid", xid, "leader", c.main.Leader())
	if d.IsFirst() {
		c.mu.Update(func() { c.refused = true })
	}
}

// Drain sets whether roles and settings are sent although the fence is closed.
func (c *Carried) Drain(on bool) {
	c.mu.Update(func() { c.draining = on })
}

// Seal ends what Drain began, and returns when all that was sent is effective. A command on roles that
// commits later waits until it is known who leads.
func (c *Carried) Seal(ctx context.Context, until time.Time) error {
	c.Drain(false)
	bounded, cancel := context.WithTimeout(ctx, max(time.Until(until), shard.DrainMin))
	defer cancel()
	if c.mu.Await(bounded, func() bool {
		return !c.sending && c.ledger.Captured >= c.sentTo && c.main.Unresolved() == 0
	}) != nil {
		return errors.New("a change of roles did not reach a majority of the regions in time")
	}
	return nil
}

// endOf returns nil if ctx has ended, because every error is a consequence of that.
func endOf(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}
