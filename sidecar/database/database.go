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
	"quorate/replication/replay"
	"quorate/replication/sequence"
	"quorate/sidecar/activity"
	"quorate/sidecar/pgserver"
	"quorate/sidecar/pgserver/purpose"
	"quorate/sidecar/streaming"
)

// connectWithin bounds the opening of a database's sessions, which includes an upgrade of schema quorate.
const connectWithin = 2 * time.Minute

// Database is a further database with the sidecar's sessions in it.
type Database struct {
	catalog.Database
	Server  *pgserver.Server
	Gauge   activity.Gauge // what the reads of the WAL have found of this database
	Status  *pgx.Conn      // for Config.Serve, which also calls Renew and Upkeep
	Builder *ahead.Builder
	Log     *slog.Logger

	set         *Set
	reopener    *pgserver.Reopener
	since       entry.LSN // where its replication slot was when the sessions began
	publication string
	keys        catalog.Keys
	control     *pgx.Conn // the Set's lock for changes guards it
	yielded     bool      // under that lock: its fence stays closed, because it is being released
	replay      *replay.Session
	keeper      *streaming.Keeper
	stopServing func()      // nil: Config.Serve does not run
	stopStream  func()      // nil: it has no stream
	setBack     atomic.Bool // its settings may have been changed here, although another region leads
	files       atomic.Pointer[globals.Files]

	// The goroutine that vets commits holds this lock while it uses the fields below it.
	vetting    sync.Mutex
	left       bool // it is being disconnected
	committed  catalog.Committed
	samples    *pgx.Conn
	sampler    *sequence.Sampler
	sentIn     paxosgroup.Ballot // in which its state was last sent
	refreshDue func() bool
	sampleDue  func() bool

	suspect, drew atomic.Bool // see globals.Sighting; until that is dealt with
	marks         marks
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
	d := &Database{Database: record, Server: s.cfg.Server.In(record.Name), Log: s.cfg.Logger.With("database", record.Name), set: s}
	d.refreshDue, d.sampleDue, d.marks.whole = d.Gauge.DueWithin(time.Minute), d.Gauge.DueWithin(time.Hour), true
	d.setBack.Store(how != made)
	d.Gauge.Changed()
	if err := d.open(ctx, how); err != nil {
		d.close()
		return nil, fmt.Errorf("database %s: %w", record.Name, err)
	}
	return d, nil
}

func (d *Database) open(ctx context.Context, how opening) (err error) {
	cfg := &d.set.cfg
	for p, conn := range d.conns() {
		if *conn, err = d.Server.Connect(ctx, p); err != nil {
			return err
		}
	}
	if d.reopener, err = d.Server.NewReopener(ctx, d.control); err != nil {
		return err
	}
	if err := SetUpStatus(ctx, d.Status); err != nil {
		return err
	}
	if err := cfg.Prepare(ctx, d, d.control, how == made); err != nil {
		return err
	}
	if err := d.placeSlot(ctx, how); err != nil {
		return err
	}
	if d.keys, err = catalog.ReadKeys(ctx, d.control); err != nil {
		return err
	}
	if err := d.locateFiles(ctx); err != nil {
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
	d.replay, err = replay.Connect(ctx, cfg.Replay(d))
	return err
}

// conns lists the plain sessions by their purpose.
func (d *Database) conns() map[purpose.Purpose]**pgx.Conn {
	return map[purpose.Purpose]**pgx.Conn{
		purpose.Control: &d.control, purpose.Sequences: &d.samples, purpose.Globals: &d.Status,
		purpose.Vetting: &d.committed.Exporter, purpose.VettingSnapshot: &d.committed.Importer,
	}
}

// placeSlot checks that the database is the recorded one, and moves its replication slot past what is not to be sent.
func (d *Database) placeSlot(ctx context.Context, how opening) error {
	own, err := catalog.ReadFurther(ctx, d.control)
	if err != nil {
		return err
	}
	if own.ID != d.ID {
		return fmt.Errorf("%w: it is not the database that the cluster has under this name", pgserver.ErrReplace)
	}
	if d.publication, err = pgserver.ReadPublication(ctx, d.control); err != nil {
		return err
	}
	d.since, err = d.Server.RequireNamedSlot(ctx, d.control, d.SlotName())
	if (err == nil || pgserver.SlotLost(err)) && d.publication != own.Publication {
		err = fmt.Errorf("%w: %w", pgserver.ErrReplace, pgserver.ErrPublication)
	}
	if fault := err; errors.Is(fault, pgserver.ErrReplace) {
		if kept, err := d.set.cfg.Region.Keeps(fault); err != nil || !kept {
			return cmp.Or(err, fault)
		}
		d.Log.Warn("making the replication slot again and keeping the database", "reason", fault)
		own.Since, err = pgserver.CopySlot(ctx, d.control, d.set.instance, d.SlotName())
		d.since, how = 0, returned
	}
	if err == nil && how == returned {
		if own.Since, err = d.Server.FlushLSN(ctx, d.control); err == nil {
			err = catalog.WriteFurther(ctx, d.control, catalog.Further{ID: d.ID, Since: own.Since, Publication: d.publication})
		}
	}
	if err != nil || d.since >= own.Since {
		return err
	}
	// The server saves this move only at a checkpoint, so it may have to be repeated after a crash.
	d.since = own.Since
	if _, err := d.control.Exec(ctx, "SELECT pg_replication_slot_advance($1::text::name, $2::text::pg_lsn)", d.SlotName(), own.Since.String()); err != nil {
		return fmt.Errorf("advance replication slot %s: %w", d.SlotName(), err)
	}
	return nil
}

func (d *Database) locateFiles(ctx context.Context) error {
	files, err := globals.LocateFiles(ctx, d.committed.Exporter)
	if err == nil {
		d.files.Store(&files)
	}
	return err
}

// SlotName returns the name of the database's replication slot.
func (d *Database) SlotName() string { return d.Slot(d.set.instance) }

// OriginName returns the name of the database's replication origin.
func (d *Database) OriginName() string { return d.Origin(d.set.instance) }

// Upkeep checks what may have changed in the database without a commit in the log. Only Config.Serve calls it.
func (d *Database) Upkeep(ctx context.Context) error {
	if now, err := pgserver.ReadPublication(ctx, d.Status); err != nil {
		return err
	} else if now != d.publication {
		d.set.fail(fmt.Errorf("database %s: %w", d.Name, pgserver.ErrPublication)) // the next connection finds this too, and has the region seeded
		return nil
	}
	if !d.setBack.Load() || !d.set.standing().Follows {
		return nil
	}
	return d.set.cfg.Region.BetweenBatches(ctx, func() error {
		if !d.set.standing().Follows {
			return nil
		}
		d.setBack.Store(false)
		outcome, err := catalog.SetBackFurtherGlobals(ctx, d.Status)
		d.NoteApplied(outcome, err)
		return err
	})
}

// NoteApplied logs what the database could not apply of the leader's settings, and has Upkeep try again.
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

// UpkeepOwed reports whether Upkeep has work although the database may not have changed.
func (d *Database) UpkeepOwed() bool { return d.setBack.Load() && d.set.standing().Follows }

// close ends the sessions. Nothing uses them any more.
func (d *Database) close() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	for _, conn := range d.conns() {
		if *conn != nil {
			(*conn).Close(ctx)
		}
	}
	if d.keeper != nil {
		d.keeper.Close()
	}
	if d.replay != nil {
		d.replay.Close()
	}
}
