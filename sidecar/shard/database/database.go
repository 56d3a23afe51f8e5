package database

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/ahead"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/globals"
	"quorate/replication/pgsession"
	"quorate/replication/replay"
	"quorate/replication/sequence"
	"quorate/sidecar/postgres/activity"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard/streaming"
	"quorate/tick"
)

// connectWithin bounds the opening of a database's sessions, which includes an upgrade of schema quorate.
const connectWithin = 2 * time.Minute

// Database is a replicated database with the sidecar's sessions in it.
type Database struct {
	catalog.Database
	Server  *pgserver.Server
	Gauge   *activity.Gauge // what the reads of the WAL have found of this database
	Builder *ahead.Builder
	Keys    catalog.Keys // authenticate its DDL messages
	Log     *slog.Logger

	set         *Set
	reopener    *pgserver.Reopener
	shared      sharedSession
	keeper      *streaming.Keeper
	stopServing func() // nil: Config.Serve does not run
	stopStream  func() // nil: it has no stream

	sampling chan struct{} // holds a token while samples and sampler are used
	samples  *pgx.Conn
	sampler  *sequence.Sampler

	// The goroutine that vets commits holds this lock while it uses the fields below it.
	vetting    sync.Mutex
	left       bool              // it is being disconnected
	committed  catalog.Committed // has sessions only during a step
	sentIn     paxosgroup.Ballot // in which its state was last sent
	refreshDue func() bool

	suspect atomic.Bool // see globals.Sighting; until that is dealt with

	// The region keeps these for the first database.
	since       entry.LSN // where its replication slot was when the sessions began
	publication string
	yielded     bool // under the Set's lock for changes: its fence stays closed, because it is being released
	replay      *replay.Session
	setBack     atomic.Bool // its settings may have been changed here, although another region leads
	files       atomic.Pointer[globals.Files]
}

// IsFirst reports whether this is the database of postgres.dsn.
func (d *Database) IsFirst() bool { return d.ID == entry.FirstDatabase }

// named adds the name of a further database to an error.
func (d *Database) named(err error) error {
	if err == nil || d.IsFirst() {
		return err
	}
	return fmt.Errorf("database %s: %w", d.Name, err)
}

// opening says what is known of a database whose sessions are about to be opened.
type opening int

const (
	found    opening = iota // it may have commits that its stream must send again
	made                    // it was set up a moment ago
	returned                // it was released, so its stream has nothing left to send
)

// connect opens the sessions of a database. An ErrReplace says that it may have commits which were never captured.
func (s *Set) connect(ctx context.Context, record catalog.Database, how opening) (*Database, error) {
	ctx, cancel := context.WithTimeout(ctx, connectWithin)
	defer cancel()
	record.Released = false
	d := &Database{Database: record, Server: s.cfg.Server, Gauge: s.cfg.Server.GaugeOf(record.ID), Log: s.cfg.Logger, set: s, sampling: make(chan struct{}, 1)}
	if !d.IsFirst() {
		d.Server, d.Log = d.Server.In(d.Name), d.Log.With("database", d.Name)
	}
	d.shared.turn, d.refreshDue = make(chan struct{}, 1), d.Gauge.DueWithin(time.Minute)
	d.setBack.Store(how != made)
	d.Gauge.Changed()
	if err := d.open(ctx, how); err != nil {
		d.close()
		return nil, d.named(err)
	}
	return d, nil
}

func (d *Database) open(ctx context.Context, how opening) (err error) {
	cfg := &d.set.cfg
	if d.shared.conn, err = d.Server.Connect(ctx, purpose.Upkeep); err != nil {
		return err
	}
	if d.samples, err = d.Server.Connect(ctx, purpose.Sequences); err != nil {
		return err
	}
	conn := d.shared.conn
	if d.reopener, err = d.Server.NewReopener(ctx, conn); err != nil {
		return err
	}
	if !d.IsFirst() { // the region has identified and upgraded that one
		if err := d.examine(ctx, conn, how); err != nil {
			return err
		}
	}
	if d.Keys, err = catalog.ReadKeys(ctx, conn); err != nil {
		return err
	}
	if d.sampler, err = cfg.NewSampler(ctx, d.samples); err != nil {
		return err
	}
	d.Builder, err = ahead.NewBuilder(ctx, ahead.Config{
		Connect:    func(ctx context.Context) (*pgx.Conn, error) { return d.Server.Connect(ctx, purpose.IndexBuild) },
		ReplayName: d.Server.SessionName(purpose.Replay), Logger: d.Log,
	})
	if err != nil {
		return err
	}
	d.keeper = streaming.New(cfg.Streaming(d))
	if !d.IsFirst() { // there each log has a replay of its own
		d.replay, err = replay.Connect(ctx, cfg.Replay(d))
	}
	return err
}

// examine brings a further database up to date, and finds out where its stream begins.
func (d *Database) examine(ctx context.Context, conn *pgx.Conn, how opening) error {
	if err := d.set.cfg.Prepare(ctx, d, conn, how == made); err != nil {
		return err
	}
	if err := d.placeSlot(ctx, conn, how); err != nil {
		return err
	}
	return d.locateFiles(ctx, conn)
}

// placeSlot checks that the database is the recorded one, and moves its replication slot past what is not to be sent.
func (d *Database) placeSlot(ctx context.Context, conn *pgx.Conn, how opening) error {
	own, err := catalog.ReadFurther(ctx, conn)
	if err != nil {
		return err
	}
	if own.ID != d.ID {
		return fmt.Errorf("%w: it is not the database that the cluster has under this name", pgserver.ErrReplace)
	}
	if d.publication, err = pgserver.ReadPublication(ctx, conn); err != nil {
		return err
	}
	d.since, err = d.Server.RequireNamedSlot(ctx, conn, d.SlotName())
	if (err == nil || pgserver.SlotLost(err)) && d.publication != own.Publication {
		err = fmt.Errorf("%w: %w", pgserver.ErrReplace, pgserver.ErrPublication)
	}
	if fault := err; errors.Is(fault, pgserver.ErrReplace) {
		if kept, err := d.set.cfg.Region.Keeps(fault); err != nil || !kept {
			return cmp.Or(err, fault)
		}
		d.Log.Warn("making the replication slot again and keeping the database", "reason", fault)
		own.Since, err = pgserver.CopySlot(ctx, conn, d.set.instance, d.SlotName())
		d.since, how = 0, returned
	}
	if err == nil && how == returned {
		if own.Since, err = d.Server.FlushLSN(ctx, conn); err == nil {
			err = catalog.WriteFurther(ctx, conn, catalog.Further{ID: d.ID, Since: own.Since, Publication: d.publication})
		}
	}
	if err != nil || d.since >= own.Since {
		return err
	}
	// The server saves this move only at a checkpoint, so it may have to be repeated after a crash.
	d.since = own.Since
	if _, err := conn.Exec(ctx, "SELECT pg_replication_slot_advance($1::text::name, $2::text::pg_lsn)", d.SlotName(), own.Since.String()); err != nil {
		return fmt.Errorf("advance replication slot %s: %w", d.SlotName(), err)
	}
	return nil
}

func (d *Database) locateFiles(ctx context.Context, conn *pgx.Conn) error {
	files, err := globals.LocateFiles(ctx, conn)
	if err == nil {
		d.files.Store(&files)
	}
	return err
}

// SlotName returns the name of the database's replication slot.
func (d *Database) SlotName() string {
	if d.IsFirst() {
		return d.set.instance
	}
	return d.Slot(d.set.instance)
}

// OriginName returns the name of the database's replication origin.
func (d *Database) OriginName() string { return d.Origin(d.set.instance) }

// keepUp checks what may have changed in a further database without a commit in the log, until ctx ends. The
// region's watchdog and its comparison of the roles do that for the first one.
func (d *Database) keepUp(ctx context.Context) error {
	checking := pgserver.PeriodicCheck{What: "check the database", Log: d.Log}
	for due := d.Gauge.DueWithin(time.Minute); ; {
		err := d.replay.Renew(ctx)
		if err == nil {
			err = d.Periodic(ctx, func(conn *pgx.Conn) error { // also renews that session
				if !due() {
					return nil
				}
				now, err := pgserver.ReadPublication(ctx, conn)
				if err == nil && now != d.publication {
					return pgserver.ErrPublication // the next connection finds this too, and has the region seeded
				}
				return checking.Outcome(conn, err)
			})
		}
		if err == nil && d.setBack.Load() && d.set.standing().Follows {
			err = d.set.cfg.Region.BetweenBatches(ctx, func() error {
				return d.Periodic(ctx, func(conn *pgx.Conn) error { return checking.Outcome(conn, d.setBackSettings(ctx, conn)) })
			})
		}
		if err != nil || tick.Wait(ctx, tick.Idle) != nil {
			return err
		}
	}
}

func (d *Database) setBackSettings(ctx context.Context, conn *pgx.Conn) error {
	if !d.set.standing().Follows {
		return nil
	}
	d.setBack.Store(false)
	outcome, err := catalog.SetBackFurtherGlobals(ctx, conn)
	d.NoteApplied(outcome, err)
	return err
}

// NoteApplied logs what the database could not apply of the leader's settings, and has keepUp try again.
func (d *Database) NoteApplied(outcome globals.Outcome, err error) {
	for _, p := range outcome.Problems {
		d.Log.Warn("cannot apply a setting of the leader, retrying", "object", p.What, "err", p.Why)
	}
	if err != nil {
		d.setBack.Store(true)
	} else if len(outcome.Problems) > 0 {
		time.AfterFunc(settingsRetry, func() { d.setBack.Store(true) })
	}
}

// settingsRetry is the pause before settings are applied again that could not be.
const settingsRetry = 30 * time.Second

// SameServer is the pgsession.Check for the database's replay.
func (d *Database) SameServer() pgsession.Check { return d.reopener.Check }

// close ends the sessions. Nothing uses them any more.
func (d *Database) close() {
	d.endVetting()
	for _, conn := range []*pgx.Conn{d.shared.conn, d.samples} {
		if conn != nil {
			pgsession.Close(conn)
		}
	}
	if d.keeper != nil {
		d.keeper.Close()
	}
	if d.replay != nil {
		d.replay.Close()
	}
}
