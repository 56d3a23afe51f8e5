package restore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/replication/replay"
	"quorate/replication/verify"
	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/status/replaystop"
)

const positionPrefix = "restore_log_"

// positions returns the last slots that replay has written to a database.
func positions(ctx context.Context, conn *pgx.Conn) (backup.Cut, error) {
	at := backup.Cut{}
	var kept bool
	err := conn.QueryRow(ctx, "SELECT to_regclass('quorate.position') IS NOT NULL").Scan(&kept)
	if err == nil && kept {
		rows, _ := conn.Query(ctx, "SELECT substr(name, length($1) + 1)::int, slot FROM quorate.position WHERE starts_with(name, $1)", positionPrefix)
		var group, slot int64
		_, err = pgx.ForEachRow(rows, []any{&group, &slot}, func() error {
			at[paxosgroup.GroupID(group)] = paxosgroup.Slot(slot)
			return nil
		})
	}
	if err != nil {
		return nil, fmt.Errorf("read how far the restore is: %w", err)
	}
	return at, nil
}

// replay applies the logs from where the databases are up to the cut.
func (l *Loaded) replay(ctx context.Context, s *server) error {
	var receivers []receiver
	replayers := make(map[entry.Database]*replayer)
	for _, one := range l.all() {
		r := &replayer{loaded: one, sessions: make(map[paxosgroup.GroupID]*replay.Session)}
		defer r.close()
		from := backup.Cut{backup.MainGroup: one.Database.created - 1}
		if one.loaded {
			var err error
			if from, err = r.open(ctx); err != nil {
				return one.named(err)
			}
		}
		receivers, replayers[one.Database.ID] = append(receivers, receiver{one.Database, from, one.needsRoles()}), r
	}
	progress, image, start := Progress{Phase: PhaseLog}, l.Plan.Image.Cut(), l.Plan.start(receivers)
	for group, last := range l.Plan.Cut {
		progress.Slots += uint64(start[group] - image[group])
		progress.SlotsTotal += uint64(last - image[group])
	}
	l.cfg.Progress(progress)
	batches := make(chan batch) // the next one is read while one is applied
	g, working := errgroup.WithContext(ctx)
	g.Go(func() error {
		defer close(batches)
		return l.Plan.order(receivers, func(b batch) error {
			select {
			case batches <- b:
				return nil
			case <-working.Done():
				return working.Err()
			}
		})
	})
	g.Go(func() error {
		for b := range batches {
			r := replayers[b.database]
			if b.create {
				if err := r.create(working, s); err != nil {
					return r.loaded.named(err)
				}
			}
			if err := r.apply(working, b); err != nil {
				return r.loaded.named(err)
			}
			progress.Slots += b.slots
			l.cfg.Progress(progress)
		}
		return nil
	})
	if err := g.Wait(); err != nil {
		return err
	}
	for _, r := range replayers {
		if err := r.finish(ctx); err != nil {
			return r.loaded.named(err)
		}
	}
	return nil
}

// replayer applies the batches of all logs to one database. It has one connection, so that a crash leaves a prefix of
// their order.
type replayer struct {
	loaded   *Loaded
	roles    *roleKeeper
	cfg      replay.Config
	sessions map[paxosgroup.GroupID]*replay.Session
	source   sourceName
}

// create loads a database that is younger than the image.
func (r *replayer) create(ctx context.Context, s *server) error {
	err := r.loaded.loadImage(ctx, s)
	if err == nil {
		_, err = r.open(ctx)
	}
	return err
}

// open prepares the replay into a loaded database, and returns the slots that it holds.
func (r *replayer) open(ctx context.Context) (backup.Cut, error) {
	l := r.loaded
	conn, err := l.Connect(ctx)
	if err != nil {
		return nil, err
	}
	defer pgsession.Close(conn)
	from, err := positions(ctx, conn)
	if err != nil {
		return nil, err
	}
	for group, slot := range l.start() {
		from[group] = max(from[group], slot)
	}
	if err := recall(ctx, conn, stepOmitted, &l.omitted); err != nil {
		return nil, err
	}
	r.roles = &roleKeeper{carry: l.cfg.Roles, further: l.Database.ID != entry.FirstDatabase, ofImage: l.roles}
	if err := r.roles.prepare(ctx, conn); err != nil {
		return nil, fmt.Errorf("create the cluster's roles: %w", err)
	}
	return from, r.configure()
}

func (r *replayer) configure() (err error) {
	l := r.loaded
	handlers := shardlog.ReplayHandlers{
		Compare: l.compare,
		Globals: r.roles.apply,
		Level: func(ctx context.Context, conn *pgx.Conn, content []byte) error {
			_, err := catalog.ReplayLevel(ctx, conn, content)
			return err
		},
	}
	if r.roles.further {
		handlers.Globals = r.roles.applyOwn
	}
	r.cfg = shardlog.ReplayConfig(replay.Config{
		ConnString: withDatabase(l.cfg.Server, l.cfg.Database), Origin: originOf(l.cfg.Database), ApplicationName: applicationName + " replay",
		Shard: mainShard, Omitted: make(map[uint32]bool), PrefetchAlways: true, IndexMemory: l.cfg.IndexMemory, Logger: l.cfg.Logger,
	}, handlers)
	if r.roles.further {
		r.cfg.States[rolesState] = r.roles.apply
	}
	r.cfg.DDL = r.roles.around(l.withoutOmitted(r.source.around(inDatabaseOfCron(l.cfg.Name, r.cfg.DDL))))
	for _, oid := range l.omitted {
		r.cfg.Omitted[oid] = true
	}
	if l.cfg.AcceptLostValues {
		r.cfg.AcceptMisfit = r.noteMisfit
	}
	r.cfg.Shared, err = replay.NewShared(r.cfg)
	return err
}

// noteMisfit tells the operator at once of a row that may have a wrong value, because a restore that resumes does not
// meet that row again.
func (r *replayer) noteMisfit(c *replay.ConflictError) {
	r.loaded.cfg.Say(r.loaded.named(fmt.Errorf("warning: slot %d may have left wrong values in table %s: expected %s, met %s", c.Slot, c.Table, c.Want, c.Found)).Error())
}

// finish takes the roles of the cut from the journal, with their notes.
func (r *replayer) finish(ctx context.Context) error {
	l := r.loaded
	conn, err := l.Connect(ctx)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	last, err := r.roles.recall(ctx, conn)
	l.Manifest.Globals, l.Notes = last.State, slices.Concat(l.Notes, last.Notes, last.OwnNotes, last.Renames)
	return err
}

func (r *replayer) close() {
	for session := range maps.Values(r.sessions) {
		session.Close()
	}
	if r.cfg.Shared != nil {
		r.cfg.Shared.Close()
	}
}

func (r *replayer) apply(ctx context.Context, b batch) (err error) {
	if len(b.work) == 0 {
		return nil
	}
	session := r.sessions[b.group]
	if session == nil {
		cfg := r.cfg
		cfg.Origin, cfg.Shard = fmt.Sprint(positionPrefix, uint64(b.group)), r.loaded.Plan.Shards[b.group]
		if session, err = replay.Connect(ctx, cfg); err != nil {
			return err
		}
		r.sessions[b.group] = session
	}
	err = session.Apply(ctx, b.work)
	if err == nil || ctx.Err() != nil || !replaystop.Refused(err) && !replay.OutOfLocks(err) {
		return pgsession.RedactError(err)
	}
	if len(b.work) > 1 { // find the first one that is refused
		if err := session.Reopen(ctx); err != nil {
			return err
		}
		half := len(b.work) / 2
		if err := r.apply(ctx, batch{lane: b.lane, work: b.work[:half]}); err != nil {
			return err
		}
		return r.apply(ctx, batch{lane: b.lane, work: b.work[half:]})
	}
	if r.source.learn(b.work[0].Slot, err) {
		if err := session.Reopen(ctx); err != nil {
			return err
		}
		return r.apply(ctx, b)
	}
	slot, shard := paxosgroup.Slot(b.work[0].Slot), r.loaded.Plan.Shards[b.group]
	remedy := "Remove the cause and run the command again"
	if conflict, ok := errors.AsType[*replay.ConflictError](err); ok && conflict.Misfit && conflict.Found != "" {
		remedy = "Run quorate restore with --accept-lost-values to take the row as it is"
	}
	return &UnreachableError{
		Why:     fmt.Errorf("the database refuses slot %d of shard %s. %s, or choose a target after the next image: %w", slot, shard, remedy, pgsession.RedactError(err)),
		Nearest: Target{Kind: Before, Shard: shard, Slot: slot},
	}
}

// compare evaluates a part of paxosctl verify. A repair is always applied, because the image may
// be of the region that it has changed.
func (l *Loaded) compare(ctx context.Context, conn *pgx.Conn, content []byte) error {
	var part verify.Part
	if err := json.Unmarshal(content, &part); err != nil {
		return errors.New("a part of paxosctl verify cannot be read") // the error may show rows
	}
	if part.Kind != verify.Repair && l.cfg.Compared == nil {
		return nil
	}
	outcome, err := verify.Compare(ctx, conn, content)
	if err == nil && l.cfg.Compared != nil {
		l.cfg.Compared(l.Database, part, outcome)
	}
	return err
}
