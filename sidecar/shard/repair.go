package shard

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/replication/rewind"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/status/replaystop"
	"quorate/snapshot"
)

// errMoved: a repair has moved the database to another slot than replay expected.
var errMoved = errors.New("the database was repaired")

// ErrCommitsMoved is why a repair cannot pass the fold or unfold of a shard.
var ErrCommitsMoved error = &replay.UnfitError{Why: "commits of a shard have moved to another log meanwhile"}

// repair copies the rows that the stopped entry changes from a region that has applied
// it, and brings the database to the later slot of those rows.
func (r *replayer) repair(ctx context.Context) error {
	if err := r.shard.LockApplying(ctx); err != nil {
		return err
	}
	defer r.shard.UnlockApplying()
	r.mu.Lock()
	stop := r.shard.stops.halt.Stop
	r.mu.Unlock()
	i := slices.IndexFunc(r.work, func(tx replay.Transaction) bool { return stop != nil && tx.Slot == uint64(stop.Slot) })
	if i < 0 {
		return errGoesOn
	}
	var errs []error
	need := WantedImage{Shard: r.shard, Above: stop.Slot}
	sources := seeding.Seeder{Region: r.shard.cfg, Peers: r.shard.others, ClusterID: r.shard.set.clusterID}
	for _, region := range sources.Sources(ctx, need.InMain()) {
		err := r.repairFrom(ctx, region, r.work[i])
		if err == nil {
			r.shard.stops.EndHalt(replaystop.EndedByRows, region)
			return nil
		}
		if err := r.session.replays.Reopen(ctx); err != nil {
			return err
		}
		errs = append(errs, fmt.Errorf("from region %s: %w", region, err))
	}
	if errs == nil {
		return fmt.Errorf("no region that answers has applied slot %d", stop.Slot)
	}
	return errors.Join(errs...)
}

func (r *replayer) repairFrom(ctx context.Context, region string, tx replay.Transaction) error {
	conn, err := r.shard.others.Conn(region)
	if err != nil {
		return err
	}
	rows, err := snapshot.OpenRows(ctx, conn, fmt.Sprintf("%016x", r.shard.set.clusterID))
	if err != nil {
		return err
	}
	defer rows.Close()
	slots, err := seeding.SlotsOf(rows)
	if err != nil {
		return err
	}
	slot := slots[r.shard.name]
	if slot < paxosgroup.Slot(tx.Slot) {
		return fmt.Errorf("it is at slot %d", slot)
	}
	if err := r.shard.awaitArrival(ctx, slot); err != nil {
		return err
	}
	if main := r.shard.set.main; r.shard.Snapshot().Placement.Refers { // main's replay goes on meanwhile
		main.hasten(slots[main.name])
		waiting, cancel := context.WithTimeout(ctx, SourceWithin)
		defer cancel()
		_ = r.mu.Await(waiting, func() bool { return main.role.applied >= slots[main.name] }) // mayPass says whether that matters
	}
	begun := time.Now()
	done, err := r.session.replays.Repair(ctx, replay.Repair{
		Undo: []replay.Transaction{tx}, Slot: uint64(slot), RowsMax: r.shard.cfg.Rewind.RowsMax,
		Log:    func(yield func(*replay.Transaction) error) error { return r.session.logged(slot, yield) },
		Record: func(context.Context, *pgx.Conn) error { return nil },
	}, rows)
	if err != nil {
		return err
	}
	r.mu.Update(func() { r.shard.setApplied(max(r.shard.role.applied, slot)) })
	r.shard.log.Info("rows restored from another region", "peer_region", region, "slot", slot, "rows", done.Touched, "restored", done.Restored,
		"took", time.Since(begun))
	return nil
}

const (
	// SourceWithin is how long a source may take to answer, and how long no entry
	// may arrive while this region receives the log up to the source's slot.
	SourceWithin = 10 * time.Second
)

// AwaitRowsAt waits until this region's log reaches a slot at which another region has rows. These rows must be
// newer than everything in this database.
func (se *Session) AwaitRowsAt(ctx context.Context, slot paxosgroup.Slot) error {
	se.mu.Lock()
	lowest := max(se.view.term.slot, paxosgroup.Slot(se.replay.Progress()))
	if own, ok := se.shard.account.Own.SlotAt(se.shard.account.Effective); ok {
		lowest = max(lowest, own)
	}
	se.mu.Unlock()
	if slot < lowest {
		return fmt.Errorf("it is at slot %d of shard %s, below %d", slot, se.shard.name, lowest)
	}
	if se.replays.Beyond(uint64(slot)) {
		return fmt.Errorf("it is at slot %d, which a further database has passed in this region", slot)
	}
	return se.shard.awaitArrival(ctx, slot)
}

// awaitArrival waits until this region's log reaches a slot, for as long as entries keep arriving.
func (s *Shard) awaitArrival(ctx context.Context, slot paxosgroup.Slot) error {
	for seen := paxosgroup.Slot(0); seen < slot; {
		next, cancel := context.WithTimeout(ctx, SourceWithin)
		before := seen
		err := s.mu.Await(next, func() bool {
			seen = s.view.learned
			return seen > before
		})
		if cancel(); err != nil {
			return fmt.Errorf("slot %d has not arrived in this region yet: %w", slot, err)
		}
	}
	return nil
}

// UndoCommits repairs what belongs to this shard's log, with another region's rows at a slot.
// final says that no other log has commits left to undo.
func (se *Session) UndoCommits(ctx context.Context, commits []rewind.Commit, slot paxosgroup.Slot, rows *snapshot.Rows, final bool) (replay.Repaired, error) {
	undo := make([]replay.Transaction, len(commits))
	for i := range commits {
		undo[i] = commits[i].Transaction()
	}
	last := commits[len(commits)-1].Header.EndLSN
	// One of these commits may have set a sequence back. The region's own marks mend that, before the
	// repair applies those of the next leader.
	if err := se.raiseToLastMarks(ctx); err != nil {
		return replay.Repaired{}, err
	}
	se.mu.Update(func() { se.set.Directory().EndTenure(se.shard, true) })
	lastOfAll := last
	se.mu.Update(func() {
		for _, s := range se.set.running {
			lastOfAll = max(lastOfAll, s.account.Repaired)
		}
	})
	done, err := se.replays.Repair(ctx, replay.Repair{
		Undo: undo, Slot: uint64(slot), RowsMax: se.cfg.Rewind.RowsMax,
		Log: func(yield func(*replay.Transaction) error) error { return se.logged(slot, yield) },
		Record: func(ctx context.Context, conn *pgx.Conn) error {
			if final {
				if err := catalog.RecordRepair(ctx, conn, catalog.EveryShard, uint64(se.database.Incarnation()), lastOfAll, 0); err != nil {
					return err
				}
			}
			return catalog.RecordRepair(ctx, conn, se.shard.name, uint64(se.database.Incarnation()), last, uint64(slot))
		},
	}, rows)
	if err != nil {
		return done, err
	}
	se.mu.Update(func() {
		se.shard.account.Repaired = last
		se.shard.setApplied(max(se.role.applied, slot))
	})
	return done, nil
}

// CatchUpTo applies main's log up to a slot in a repair that undoes nothing there. The rows that another shard is repaired with
// may have their parents in it.
func (se *Session) CatchUpTo(ctx context.Context, slot paxosgroup.Slot, rows *snapshot.Rows) error {
	_, err := se.replays.Repair(ctx, replay.Repair{
		Slot: uint64(slot), RowsMax: se.cfg.Rewind.RowsMax,
		Log:    func(yield func(*replay.Transaction) error) error { return se.logged(slot, yield) },
		Record: func(context.Context, *pgx.Conn) error { return nil },
	}, rows)
	if err == nil {
		se.mu.Update(func() { se.shard.setApplied(max(se.role.applied, slot)) })
	}
	return err
}

// errParentsMissing is why a repair cannot pass an entry Needs.
var errParentsMissing error = &replay.UnfitError{Why: "the rows may refer to rows of main that this region has not applied"}

// mayPass returns why a repair cannot pass another region's entry about a shard.
func (se *Session) mayPass(d paxosgroup.Delivered) error {
	p, err := entry.Decode(d.Entry.Payload)
	if err != nil {
		return fmt.Errorf("slot %d: %w", d.Slot, err)
	}
	se.mu.Lock()
	defer se.mu.Unlock()
	switch {
	case p.Placement.Step != entry.Needs:
		return ErrCommitsMoved
	case !se.set.Directory().MayApply(se.shard, se.shard, p.Placement):
		return errParentsMissing
	}
	return nil
}

// logged yields the transactions to replay from the slots after the database's
// progress.
func (se *Session) logged(upTo paxosgroup.Slot, yield func(*replay.Transaction) error) error {
	for next := paxosgroup.Slot(se.replay.Progress()) + 1; next <= upTo; {
		batch, err := se.group.Read(next, int(se.cfg.Replay.BatchBytesMax))
		if err != nil {
			return fmt.Errorf("read slot %d: %w", next, err)
		}
		for _, d := range batch {
			if d.Slot > upTo {
				return nil
			}
			if d.Verdict == paxosgroup.Effective && d.Entry.Incarnation != se.database.Incarnation() && entry.IsPlacement(d.Entry.Payload) {
				if err := se.mayPass(d); err != nil {
					return err
				}
				next = d.Slot + 1
				continue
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
