package restore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/pgsession"
	"quorate/replication/replay"
	"quorate/replication/verify"
	"quorate/sidecar/replaystop"
	"quorate/sidecar/shardlog"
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

// replay applies the logs from where the database is up to the cut.
func (l *Loaded) replay(ctx context.Context) error {
	conn, err := l.Connect(ctx)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	from, err := positions(ctx, conn)
	if err != nil {
		return err
	}
	progress, image := Progress{Phase: PhaseLog}, l.Plan.Image.Cut()
	for group, last := range l.Plan.Cut {
		from[group] = max(from[group], image[group])
		progress.Slots += uint64(from[group] - image[group])
		progress.SlotsTotal += uint64(last - image[group])
	}
	l.cfg.Progress(progress)
	if err := recall(ctx, conn, stepOmitted, &l.omitted); err != nil {
		return err
	}
	roles := &roleKeeper{carry: l.cfg.Roles, ofImage: l.Manifest.Globals}
	if err := roles.prepare(ctx, conn); err != nil {
		return fmt.Errorf("create the cluster's roles: %w", err)
	}
	r, err := l.newReplayer(roles)
	if err != nil {
		return err
	}
	defer r.close()
	batches, ahead := make(chan batch), make(chan batch) // the next one is read while one is applied
	g, working := errgroup.WithContext(ctx)
	g.Go(func() error {
		l.prefetch(working, ahead, &r.schema)
		return nil
	})
	g.Go(func() error {
		defer close(batches)
		defer close(ahead)
		return l.Plan.order(from, func(b batch) error {
			select {
			case ahead <- b:
			default: // replay never waits for a prefetch
			}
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
			if err := r.applyBesidePrefetch(working, b); err != nil {
				return err
			}
			progress.Slots += b.slots
			l.cfg.Progress(progress)
		}
		return nil
	})
	if err := g.Wait(); err != nil {
		return err
	}
	last, err := roles.recall(ctx, conn)
	l.Manifest.Globals, l.Notes = last.State, slices.Concat(l.Notes, last.Notes, last.Renames)
	return err
}

// replayer applies the batches of all logs over one connection, so that a crash leaves a prefix of
// their order.
type replayer struct {
	plan     *Plan
	cfg      replay.Config
	sessions map[paxosgroup.GroupID]*replay.Session
	schema   sync.Mutex // see prefetch
	source   sourceName
}

func (l *Loaded) newReplayer(roles *roleKeeper) (r *replayer, err error) {
	r = &replayer{plan: l.Plan, sessions: make(map[paxosgroup.GroupID]*replay.Session)}
	r.cfg = shardlog.ReplayConfig(replay.Config{
		ConnString: withDatabase(l.cfg.Server, l.cfg.Database), Origin: originOf(l.cfg.Database), ApplicationName: applicationName + " replay",
		Shard: mainShard, Omitted: make(map[uint32]bool), Logger: l.cfg.Logger,
	}, shardlog.ReplayHandlers{
		Compare: l.compare,
		Globals: roles.apply,
		Level: func(ctx context.Context, conn *pgx.Conn, content []byte) error {
			_, err := catalog.ReplayLevel(ctx, conn, content)
			return err
		},
	})
	r.cfg.DDL = roles.around(l.withoutOmitted(r.source.around(r.cfg.DDL)))
	for _, oid := range l.omitted {
		r.cfg.Omitted[oid] = true
	}
	r.cfg.Shared, err = replay.NewShared(r.cfg)
	return r, err
}

func (r *replayer) close() {
	for session := range maps.Values(r.sessions) {
		session.Close()
	}
	r.cfg.Shared.Close()
}

func (r *replayer) applyBesidePrefetch(ctx context.Context, b batch) error {
	if len(b.work) == 1 && shardlog.NeedsOwnBatch(&b.work[0]) { // as every schema change is
		r.schema.Lock()
		defer r.schema.Unlock()
	}
	return r.apply(ctx, b)
}

func (r *replayer) apply(ctx context.Context, b batch) (err error) {
	if len(b.work) == 0 {
		return nil
	}
	session := r.sessions[b.group]
	if session == nil {
		cfg := r.cfg
		cfg.Origin, cfg.Shard = fmt.Sprint(positionPrefix, uint64(b.group)), r.plan.Shards[b.group]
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
		if err := r.apply(ctx, batch{group: b.group, work: b.work[:half]}); err != nil {
			return err
		}
		return r.apply(ctx, batch{group: b.group, work: b.work[half:]})
	}
	if r.source.learn(b.work[0].Slot, err) {
		if err := session.Reopen(ctx); err != nil {
			return err
		}
		return r.apply(ctx, b)
	}
	slot, shard := paxosgroup.Slot(b.work[0].Slot), r.plan.Shards[b.group]
	return &UnreachableError{
		Why:     fmt.Errorf("the database refuses slot %d of shard %s. Remove the cause and run the command again, or choose a target after the next image: %w", slot, shard, pgsession.RedactError(err)),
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
		l.cfg.Compared(part, outcome)
	}
	return err
}
