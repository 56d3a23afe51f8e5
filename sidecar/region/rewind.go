package region

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/capture"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/replication/rewind"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/database"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/status/health"
	"quorate/sidecar/status/replaystop"
	"quorate/snapshot"
)

const (
	// After rewindTriesMax interrupted repairs the database is replaced instead.
	// Attempts that failed because no source was available do not count.
	rewindTriesMax = 5
)

// rewind undoes the commits of this database that belong to no term, as described in
// package rewind. It returns errRewound when that is done, pgserver.ErrReplace when it is
// impossible, and otherwise the reason to try again. It is the only user of the
// session's connections meanwhile. from is the end of the first commit to undo, if that
// is known.
func (c *connection) rewind(ctx context.Context, why string, from entry.LSN) error {
	begun := time.Now()
	c.mu.Update(func() {
		c.region.MarkForRepair(why)
		c.main.BeginRepair()
		c.region.held = true
		c.region.health.Clear(health.OutOfService)
	})
	parts := c.parts
	for _, part := range parts {
		part.Shard().Group().SetElectable(false)
		part.Shard().Group().Resign(paxosgroup.Reason("its database must be repaired: " + why))
	}
	// From here on no client reads this database, and none is left that waits in COMMIT
	// or is about to, when the replication slot moves again. Only the next session
	// moves it.
	if err := c.BlockClients(ctx, c.main); err != nil {
		return err
	}
	for _, part := range parts {
		c.mu.Lock()
		rests := !part.Shard().Apart() // its gate was closed with main's
		c.mu.Unlock()
		if rests {
			continue
		}
		if err := part.CloseFence(ctx, c.ctl); err != nil {
			return err
		}
		c.mu.Update(part.Shard().FenceClosed)
		known, _ := part.Shard().Group().Chosen()
		if err := c.mu.Await(ctx, func() bool { return part.Shard().Learned() >= known && !part.Shard().NoForeignTermSinceOpen() }); err != nil {
			return err
		}
	}
	err := c.mu.Await(ctx, func() bool {
		return !slices.ContainsFunc(parts, func(part *shard.Session) bool { return !c.shards.Directory().MayRepair(part.Shard()) })
	})
	if err != nil {
		return err
	}
	if _, err := c.session.EmptyUnlogged(ctx); err != nil { // the repair replays schema changes
		return err
	}
	found, err := c.collect(ctx)
	if _, ok := errors.AsType[*replay.UnfitError](err); ok {
		return c.giveUp(err)
	}
	if err != nil {
		if replaystop.Refused(err) { // it would fail again, unless someone fixes the server
			if c.region.rewindTries++; c.region.rewindTries >= rewindTriesMax {
				return c.giveUp(err)
			}
		}
		return err
	}
	c.mu.Lock()
	missed := from > 0 && !found.Full && (len(found.Commits) == 0 || found.Commits[0].Header.EndLSN > from) &&
		!slices.ContainsFunc(c.shards.Running(), func(s *shard.Shard) bool { return from <= s.Account().Repaired || s.Account().Own.EndsAt(from) })
	moved := slices.ContainsFunc(found.Commits, func(d rewind.Commit) bool { return c.shards.Directory().Moved(d.Schema) })
	c.mu.Unlock()
	if missed {
		// Someone has moved the slot. The database holds commits before that position,
		// and there is no way to find out which.
		return c.giveUp(fmt.Errorf("the replication slot is already past the commit that ends at %s, which must be undone", from))
	}
	var done replay.Repaired
	file := ""
	if len(found.Commits) > 0 || found.Full {
		dir := filepath.Join(c.cfg.DataDir, discardedDir)
		if file, err = rewind.Write(dir, rewind.Discarded{
			Cluster: c.cfg.Cluster, Region: c.cfg.Region, Incarnation: c.region.database.incarnation.String(), Why: why, Commits: found.Commits, Full: found.Full,
		}, c.cfg.Rewind.FilesMax); err != nil {
			return err
		}
		c.region.discarded.refresh()
		switch {
		case found.Full:
			return c.giveUp(fmt.Errorf("the transactions to undo are larger than rewind.bytes_max"))
		case moved: // The position of one log says nothing about the rows that another has ordered.
			return c.giveUp(shard.ErrCommitsMoved)
		case found.Followed:
			return c.giveUp(errors.New("transactions of other regions were applied on top of those to undo"))
		}
		if done, err = c.undoFrom(ctx, found); err != nil {
			return err
		}
	}
	if err := c.member.MarkRepaired(); err != nil {
		return err
	}
	c.mu.Update(func() {
		c.region.database.defect = role.NoDefect
		c.region.database.divergent, c.region.database.rewindable, c.region.held, c.region.rewindTries = "", false, false, 0
	})
	c.log.Info("database repaired: divergent transactions undone", "transactions", len(found.Commits), "rows", done.Touched,
		"restored", done.Restored, "tables", done.Tables, "slot", c.session.Replay().Progress(), "discarded", file, "took", time.Since(begun))
	return errRewound
}

// giveUp replaces the database, because it cannot be repaired for the reason err.
func (c *connection) giveUp(err error) error {
	c.mu.Lock()
	why := fmt.Sprintf("%s; %v", c.region.database.divergent, err)
	c.mu.Unlock()
	c.log.Warn("cannot repair the database row by row: re-seeding it", "err", err)
	if err := c.member.MarkReplace(role.Void, why); err != nil {
		return err
	}
	return pgserver.ErrReplace
}

// collect reads the commits to undo from the replication slot, without moving it.
func (c *connection) collect(ctx context.Context) (*rewind.Collector, error) {
	// This flushes everything committed before it, so that it is included in what is
	// read.
	if _, err := c.session.Nudge(ctx); err != nil {
		return nil, err
	}
	var collecting sync.Mutex
	from, each := make(map[entry.Database]entry.LSN), make(map[entry.Database]*rewind.Collector)
	err := c.databases.Control(ctx, c.undo, func(ctx context.Context, db entry.Database, conn *pgx.Conn) error {
		found, position, err := c.collectIn(ctx, conn, c.databases.WithID(db))
		collecting.Lock()
		defer collecting.Unlock()
		each[db], from[db] = found, position
		return err
	})
	if err != nil {
		return nil, err
	}
	found := each[entry.FirstDatabase]
	for _, d := range c.databases.Further() {
		found.Merge(each[d.ID], d.Name)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.flushed < c.redelivered || slices.ContainsFunc(c.shards.Running(), func(s *shard.Shard) bool { return !s.Account().Own.AllResent(from, found.Ends) }) {
		return nil, &replay.UnfitError{Why: "the server's WAL lacks effective commits: it was restored or replaced"}
	}
	return found, nil
}

// collectIn is collect for one database. It also returns the position of its replication slot.
func (c *connection) collectIn(ctx context.Context, conn *pgx.Conn, d *database.Database) (_ *rewind.Collector, from entry.LSN, err error) {
	db, slot := d.ID, d.SlotName()
	if err := conn.QueryRow(ctx, "SELECT confirmed_flush_lsn::text FROM pg_replication_slots WHERE slot_name = $1", slot).Scan(&from); err != nil {
		return nil, 0, fmt.Errorf("read the replication slot's position: %w", err)
	}
	var of *shard.Shard // the shard whose commit is being received
	found := &rewind.Collector{BytesMax: int64(c.cfg.Rewind.BytesMax), Judge: func(b capture.Begin) (string, bool) {
		c.mu.Lock()
		defer c.mu.Unlock()
		of = c.shards.Directory().LogOfCommit(b.Schema, shard.CommitOf(b))
		return of.Name(), b.CommitLSN < of.Account().Judged()
	}, LogOf: func(schema string) string {
		c.mu.Lock()
		defer c.mu.Unlock()
		return c.shards.Directory().LogOf(schema).Name()
	}, ShardOf: func(schema string) string {
		c.mu.Lock()
		defer c.mu.Unlock()
		return c.shards.Directory().ShardOf(schema).Name()
	}, Known: func(h entry.Header) bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return h.EndLSN <= of.Account().Repaired || of.Account().Own.Matches(h)
	}}
	replayed := found.Replayed
	if db != 0 { // all commits of a further database are in main's log
		replayed = func(string, bool) { found.Replayed("", false) }
	}
	for busy := time.Now(); ; {
		err = capture.Peek(ctx, conn, capture.Config{
			ReplicationSlot: slot, Publication: catalog.DefaultPublication, FragmentBytesMax: int(c.cfg.Capture.FragmentBytesMax),
			Handler: capture.NewMerger(ctx, found, nil).Join(db, 0), Authentic: d.Keys.Authentic, Logger: c.log,
		}, replayed)
		if !pgserver.IsCode(err, "55006") || time.Since(busy) > slotBusyMax {
			break
		}
		// The last stream's walsender has not noticed yet that it ended.
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return nil, 0, ctx.Err()
		}
	}
	if errors.Is(err, rewind.ErrStranger) || capture.TooLarge(err) {
		err = &replay.UnfitError{Why: err.Error()}
	}
	if n := len(found.Commits); err == nil && n > 0 && !d.IsFirst() {
		// The first database is repaired last. If that was interrupted, this database has had its repair on top of the
		// same commits. To undo them once more only copies their rows again.
		var repaired entry.LSN
		repaired, err = catalog.ReadRepaired(ctx, conn, c.main.Name(), uint64(c.region.database.incarnation))
		found.Followed = found.Followed && found.Commits[n-1].Header.EndLSN > repaired
	}
	return found, from, err
}

// undoFrom repairs the database with rows from another region, and tries the regions
// one after the other.
func (c *connection) undoFrom(ctx context.Context, found *rewind.Collector) (replay.Repaired, error) {
	tried := 0
	for {
		for _, region := range c.region.seeder(c.server, c.member).Sources(ctx, 0) {
			done, err := c.undoWith(ctx, found, region)
			var unfit *replay.UnfitError
			var conflict *replay.ConflictError
			var source *sourceError
			switch {
			case err == nil:
				return done, nil
			case ctx.Err() != nil:
				return done, ctx.Err()
			case errors.As(err, &unfit) || errors.As(err, &conflict):
				return done, c.giveUp(err)
			case !errors.As(err, &source):
				// The replay connection was lost with the attempt.
				if c.region.rewindTries++; c.region.rewindTries >= rewindTriesMax {
					return done, c.giveUp(err)
				}
				return done, err
			}
			if tried++; tried%20 == 1 {
				c.log.Warn("region cannot supply rows for the repair, trying the next", "peer_region", region, "err", err)
			}
		}
		select {
		case <-ctx.Done():
			return replay.Repaired{}, ctx.Err()
		case <-time.After(250 * time.Millisecond):
		}
	}
}

// sourceError: a region cannot supply rows at the moment, and nothing was changed.
type sourceError struct{ error }

func (e *sourceError) Unwrap() error { return e.error }

// undoWith repairs the parts of the database that belong to each log, one after the other.
// What an earlier attempt has repaired is left out.
func (c *connection) undoWith(ctx context.Context, found *rewind.Collector, region string) (done replay.Repaired, err error) {
	conn, err := c.region.others.Conn(region)
	if err != nil {
		return done, &sourceError{err}
	}
	opening, cancel := context.WithTimeout(ctx, shard.SourceWithin)
	defer cancel()
	held, stop := context.WithCancel(ctx)
	defer stop()
	release := context.AfterFunc(opening, stop)
	rows, err := snapshot.OpenRows(held, conn, fmt.Sprintf("%016x", c.region.clusterID))
	if err != nil {
		return done, &sourceError{err}
	}
	defer rows.Close()
	if !release() {
		return done, &sourceError{opening.Err()}
	}
	slots, err := seeding.SlotsOf(rows)
	if err != nil {
		return done, &sourceError{err}
	}
	due := map[*shard.Session][]rewind.Commit{}
	for _, part := range c.parts {
		commits := slices.DeleteFunc(slices.Clone(found.Commits), func(d rewind.Commit) bool {
			return d.Log != part.Shard().Name() || d.Header.EndLSN <= part.Shard().Account().Repaired
		})
		if len(commits) == 0 {
			continue
		}
		due[part] = commits
		if err := part.AwaitRowsAt(ctx, slots[part.Shard().Name()]); err != nil {
			return done, &sourceError{err}
		}
	}
	hasChildren := func(part *shard.Session) bool { return due[part] != nil && part.Shard().Snapshot().Placement.Refers }
	if slot := slots[c.main.Name()]; due[c.session] == nil && slot > c.main.AppliedWhole() && slices.ContainsFunc(c.parts, hasChildren) {
		if err := c.session.AwaitRowsAt(ctx, slot); err != nil {
			return done, &sourceError{err}
		}
		if err := c.session.CatchUpTo(ctx, slot, rows); err != nil {
			return done, err
		}
	}
	left := len(due)
	for _, part := range c.parts { // main is the first, and has the parents of the others' rows
		commits := due[part]
		if commits == nil {
			continue
		}
		left--
		one, err := part.UndoCommits(ctx, commits, slots[part.Shard().Name()], rows, left == 0)
		done.Touched, done.Restored, done.Tables = done.Touched+one.Touched, done.Restored+one.Restored, done.Tables+one.Tables
		if err != nil {
			return done, err
		}
	}
	return done, nil
}

// discardedDir is the directory in data_dir for the files of discarded transactions.
const discardedDir = "discarded"

// discardedFiles caches the name of the newest file of discarded transactions, which the status of
// every shard names.
type discardedFiles struct {
	mu   sync.Mutex
	name string
	at   time.Time // when the directory was read
}

// newest returns the path of the newest file, or "" if there is none. The result is cached for a second.
func (d *discardedFiles) newest(dataDir string) string {
	d.mu.Lock()
	defer d.mu.Unlock()
	if time.Since(d.at) < time.Second {
		return d.name
	}
	d.at, d.name = time.Now(), ""
	dir := filepath.Join(dataDir, discardedDir)
	if names, err := rewind.List(dir); err == nil && len(names) > 0 {
		d.name = filepath.Join(dir, names[len(names)-1])
	}
	return d.name
}

// refresh has the next status name a file that was just written.
func (d *discardedFiles) refresh() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.at = time.Time{}
}
