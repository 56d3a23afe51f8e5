package shard

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/capture"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/replication/rewind"
	"quorate/sidecar/admin"
	"quorate/sidecar/pgserver"
	"quorate/snapshot"
)

const (
	// After rewindTriesMax interrupted repairs the database is replaced instead.
	// Attempts that failed because no source was available do not count.
	rewindTriesMax = 5
	// sourceWithin is how long this region may take to receive the log up to the
	// source's slot.
	sourceWithin = 10 * time.Second
)

// rewind undoes the commits of this database that belong to no term, as described in
// package rewind. It returns errRewound when that is done, errReplace when it is
// impossible, and otherwise the reason to try again. It is the only user of the
// session's connections meanwhile. from is the end of the first commit to undo, if that
// is known.
func (se *session) rewind(ctx context.Context, why string, from entry.LSN) error {
	begun := time.Now()
	se.set(func() {
		se.diverge(why)
		se.state, se.health, se.settled, se.proposing, se.held = admin.StateRepairing, "", false, paxosgroup.Ballot{}, true
	})
	parts := se.parts
	for _, part := range parts {
		part.group.SetElectable(false)
		part.group.Resign(paxosgroup.Reason("its database must be repaired: " + why))
	}
	// From here on no client reads this database, and none is left that waits in COMMIT
	// or is about to, when the replication slot moves again. Only the next session
	// moves it.
	if err := se.shutOut(ctx); err != nil {
		return err
	}
	for _, part := range parts {
		part.mu.Lock()
		rests := !part.apart() // its gate was closed with main's
		part.mu.Unlock()
		if rests {
			continue
		}
		if err := part.closeFence(ctx, se.ctl); err != nil {
			return err
		}
		part.set(func() { part.open = false })
		known, _ := part.group.Chosen()
		if err := part.await(ctx, func() bool { return part.learned >= known && !part.lineage() }); err != nil {
			return err
		}
	}
	if _, err := se.emptyUnlogged(ctx); err != nil { // the repair replays schema changes
		return err
	}
	c, err := se.collect(ctx)
	var unfit *replay.UnfitError
	if errors.As(err, &unfit) {
		return se.giveUp(err)
	}
	if err != nil {
		if refused(err) { // it would fail again, unless someone fixes the server
			if se.rewindTries++; se.rewindTries >= rewindTriesMax {
				return se.giveUp(err)
			}
		}
		return err
	}
	se.mu.Lock()
	missed := from > 0 && !c.Full && (len(c.Commits) == 0 || c.Commits[0].Header.EndLSN > from) &&
		!slices.ContainsFunc(se.shards, func(s *Shard) bool { return from <= s.repaired || s.own.endsAt(from) })
	se.mu.Unlock()
	if missed {
		// Someone has moved the slot. The database holds commits before that position,
		// and there is no way to find out which.
		return se.giveUp(fmt.Errorf("the replication slot is already past the commit that ends at %s, which must be undone", from))
	}
	var done replay.Repaired
	file := ""
	if len(c.Commits) > 0 || c.Full {
		dir := filepath.Join(se.cfg.DataDir, discardedDir)
		if file, err = rewind.Write(dir, rewind.Discarded{
			Cluster: se.cfg.Cluster, Region: se.cfg.Region, Incarnation: se.incarnation.String(), Why: why, Commits: c.Commits, Full: c.Full,
		}, se.cfg.Rewind.FilesMax); err != nil {
			return err
		}
		se.lookAtDiscarded()
		switch {
		case c.Full:
			return se.giveUp(fmt.Errorf("the transactions to undo are larger than rewind.bytes_max"))
		case c.Followed:
			return se.giveUp(errors.New("transactions of other regions were applied on top of those to undo"))
		}
		if done, err = se.undoFrom(ctx, c); err != nil {
			return err
		}
	}
	if err := se.member.MarkRewind("", 0); err != nil {
		return err
	}
	se.set(func() {
		se.divergent, se.rewindable, se.held, se.rewindTries = "", false, false, 0
	})
	se.log.Info("database repaired: divergent transactions undone", "transactions", len(c.Commits), "rows", done.Touched, "restored", done.Restored, "tables", done.Tables,
		"slot", se.replay.Progress(), "discarded", file, "took", time.Since(begun))
	return errRewound
}

// discardedDir is the directory in data_dir for the files of discarded transactions.
const discardedDir = "discarded"

// lastDiscarded returns the newest file of discarded transactions, as of a second ago at
// least; empty if there is none.
func (r *Region) lastDiscarded() string {
	r.discarded.Lock()
	defer r.discarded.Unlock()
	if time.Since(r.discarded.at) < time.Second {
		return r.discarded.newest
	}
	r.discarded.at, r.discarded.newest = time.Now(), ""
	dir := filepath.Join(r.cfg.DataDir, discardedDir)
	if names, err := rewind.List(dir); err == nil && len(names) > 0 {
		r.discarded.newest = filepath.Join(dir, names[len(names)-1])
	}
	return r.discarded.newest
}

// lookAtDiscarded has the next status name a file that was just written.
func (r *Region) lookAtDiscarded() {
	r.discarded.Lock()
	defer r.discarded.Unlock()
	r.discarded.at = time.Time{}
}

// giveUp replaces the database, because it cannot be repaired for the reason err.
func (se *session) giveUp(err error) error {
	se.mu.Lock()
	why := fmt.Sprintf("%s; %v", se.divergent, err)
	se.mu.Unlock()
	se.log.Warn("cannot repair the database row by row: re-seeding it", "err", err)
	if err := se.member.MarkReplace(why); err != nil {
		return err
	}
	return pgserver.ErrReplace
}

// collect reads the commits to undo from the replication slot, without moving it.
func (se *session) collect(ctx context.Context) (*rewind.Collector, error) {
	// This flushes everything committed before it, so that it is included in what is
	// read.
	if _, err := se.nudge(ctx); err != nil {
		return nil, err
	}
	var position string
	if err := se.ctl.QueryRow(ctx, "SELECT confirmed_flush_lsn::text FROM pg_replication_slots WHERE slot_name = $1", se.incarnationName()).Scan(&position); err != nil {
		return nil, fmt.Errorf("read the replication slot's position: %w", err)
	}
	from, err := pglogrepl.ParseLSN(position)
	if err != nil {
		return nil, err
	}
	var of *Shard // the one whose commit is being received
	c := &rewind.Collector{BytesMax: int64(se.cfg.Rewind.BytesMax), Judge: func(b capture.Begin) (string, bool) {
		se.mu.Lock()
		defer se.mu.Unlock()
		of = se.committedIn(se.logOf(b.Schema), b)
		return of.name, b.CommitLSN < of.judgedLSN()
	}, LogOf: func(schema string) string {
		se.mu.Lock()
		defer se.mu.Unlock()
		return se.logOf(schema).name
	}, Known: func(h entry.Header) bool {
		se.mu.Lock()
		defer se.mu.Unlock()
		return h.EndLSN <= of.repaired || of.own.matches(h)
	}}
	for busy := time.Now(); ; {
		err = capture.Peek(ctx, se.undo, capture.Config{
			ReplicationSlot: se.incarnationName(), Publication: catalog.DefaultPublication, FragmentBytesMax: int(se.cfg.Capture.FragmentBytesMax),
			Handler: c, Authentic: func(content []byte) bool { return catalog.Authentic(se.ddlKey, content) }, Logger: se.log,
		}, c.Replayed)
		if !pgserver.IsCode(err, "55006") || time.Since(busy) > slotBusyMax {
			break
		}
		// The last stream's walsender has not noticed yet that it ended.
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	switch {
	case errors.Is(err, rewind.ErrStranger) || capture.TooLarge(err):
		return nil, &replay.UnfitError{Why: err.Error()}
	case err != nil:
		return nil, err
	}
	se.mu.Lock()
	defer se.mu.Unlock()
	if se.flushed < se.redelivered || slices.ContainsFunc(se.shards, func(s *Shard) bool { return !s.own.allIn(from, c.Ends) }) {
		return nil, &replay.UnfitError{Why: "the server's WAL lacks effective commits: it was restored or replaced"}
	}
	return c, nil
}

// undoFrom repairs the database with rows from another region, and tries the regions
// one after the other.
func (se *session) undoFrom(ctx context.Context, c *rewind.Collector) (replay.Repaired, error) {
	tried := 0
	for {
		for _, region := range se.seeder(se.db, nil).sources(ctx, 0) {
			done, err := se.undoWith(ctx, c, region)
			var unfit *replay.UnfitError
			var conflict *replay.ConflictError
			var source *sourceError
			switch {
			case err == nil:
				return done, nil
			case ctx.Err() != nil:
				return done, ctx.Err()
			case errors.As(err, &unfit) || errors.As(err, &conflict):
				return done, se.giveUp(err)
			case !errors.As(err, &source):
				// The replay connection was lost with the attempt.
				if se.rewindTries++; se.rewindTries >= rewindTriesMax {
					return done, se.giveUp(err)
				}
				return done, err
			}
			if tried++; tried%20 == 1 {
				se.log.Warn("region cannot supply rows for the repair, trying the next", "peer_region", region, "err", err)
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
func (se *session) undoWith(ctx context.Context, c *rewind.Collector, region string) (done replay.Repaired, err error) {
	conn, err := se.others.Conn(region)
	if err != nil {
		return done, &sourceError{err}
	}
	opening, cancel := context.WithTimeout(ctx, sourceWithin)
	defer cancel()
	held, stop := context.WithCancel(ctx)
	defer stop()
	release := context.AfterFunc(opening, stop)
	rows, err := snapshot.OpenRows(held, conn, fmt.Sprintf("%016x", se.clusterID))
	if err != nil {
		return done, &sourceError{err}
	}
	defer rows.Close()
	slots, err := se.slotsOf(rows)
	if err != nil {
		return done, &sourceError{err}
	}
	due := map[*session][]rewind.Commit{}
	for _, part := range se.parts {
		commits := slices.DeleteFunc(slices.Clone(c.Commits), func(d rewind.Commit) bool { return d.Log != part.name || d.Header.EndLSN <= part.repaired })
		if len(commits) == 0 {
			continue
		}
		due[part] = commits
		if err := part.awaitRowsAt(opening, slots[part.name]); err != nil {
			return done, &sourceError{err}
		}
	}
	if !release() {
		return done, &sourceError{opening.Err()}
	}
	for part, commits := range due {
		one, err := part.undoCommits(ctx, commits, slots[part.name], rows)
		done.Touched, done.Restored, done.Tables = done.Touched+one.Touched, done.Restored+one.Restored, done.Tables+one.Tables
		if err != nil {
			return done, err
		}
	}
	return done, nil
}

// slotsOf returns where another region's rows stand in the log of each shard.
func (se *session) slotsOf(rows *snapshot.Rows) (map[string]paxosgroup.Slot, error) {
	slots := map[string]paxosgroup.Slot{se.known[0].name: paxosgroup.Slot(rows.Slot)}
	if len(rows.Shards) == 0 {
		return slots, nil
	}
	var shards []shardImage
	if err := json.Unmarshal(rows.Shards, &shards); err != nil {
		return nil, fmt.Errorf("read where its rows stand: %w", err)
	}
	for _, s := range shards {
		base, err := s.base()
		if err != nil {
			return nil, fmt.Errorf("read where its rows stand in shard %s: %w", s.Record.Name, err)
		}
		slots[s.Record.Name] = base.Slot
	}
	return slots, nil
}

// awaitRowsAt waits until this region's log reaches a slot at which another region has rows.
// They must be newer than everything in this database.
func (se *session) awaitRowsAt(ctx context.Context, slot paxosgroup.Slot) error {
	se.mu.Lock()
	lowest := max(se.term.slot, paxosgroup.Slot(se.replay.Progress()))
	if own, ok := se.own.slotAt(se.effectiveLSN); ok {
		lowest = max(lowest, own)
	}
	se.mu.Unlock()
	if slot < lowest {
		return fmt.Errorf("it is at slot %d of shard %s, below %d", slot, se.name, lowest)
	}
	if err := se.await(ctx, func() bool { return se.learned >= slot }); err != nil {
		return fmt.Errorf("slot %d has not arrived in this region yet: %w", slot, err)
	}
	return nil
}

// undoCommits repairs what belongs to this shard's log, with another region's rows at a slot.
func (se *session) undoCommits(ctx context.Context, commits []rewind.Commit, slot paxosgroup.Slot, rows *snapshot.Rows) (replay.Repaired, error) {
	undo := make([]replay.Transaction, len(commits))
	for i := range commits {
		undo[i] = commits[i].Transaction()
	}
	last := commits[len(commits)-1].Header.EndLSN
	done, err := se.replay.Repair(ctx, replay.Repair{
		Undo: undo, Slot: uint64(slot), RowsMax: se.cfg.Rewind.RowsMax,
		Log:  func(yield func(*replay.Transaction) error) error { return se.logged(slot, yield) },
		Rows: rows.Copy,
		Record: func(ctx context.Context, conn *pgx.Conn) error {
			return catalog.RecordRepair(ctx, conn, se.name, uint64(se.incarnation), last, uint64(slot))
		},
	})
	if err != nil {
		return done, err
	}
	se.set(func() {
		se.repaired = last
		se.applied = max(se.applied, slot)
	})
	return done, nil
}

// logged yields the transactions to replay from the slots after the database's
// progress.
func (se *session) logged(upTo paxosgroup.Slot, yield func(*replay.Transaction) error) error {
	for next := paxosgroup.Slot(se.replay.Progress()) + 1; next <= upTo; {
		batch, err := se.group.Read(next, int(se.cfg.Replay.BatchBytesMax))
		if err != nil {
			return fmt.Errorf("read slot %d: %w", next, err)
		}
		for _, d := range batch {
			if d.Slot > upTo {
				return nil
			}
			if d.Verdict == paxosgroup.Effective && d.Entry.Incarnation != se.incarnation && entry.IsPlacement(d.Entry.Payload) {
				return &replay.UnfitError{Why: "commits of a shard have moved to another log meanwhile"}
			}
			tx, err := se.transaction(d)
			if err != nil {
				return err
			}
			if tx != nil {
				if err := yield(tx); err != nil {
					return err
				}
			}
			next = d.Slot + 1
		}
	}
	return nil
}
