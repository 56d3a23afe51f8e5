package shard

import (
	"context"
	"fmt"
	"math"
	"slices"
	"sort"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/shard/shardlog"
)

// Each region truncates its own log, in two steps. Above log.keep_bytes it drops what
// no region needs any more; above its budget also what regions that are behind or
// down would need, which are then re-seeded. Neither step passes what this region's own
// database has on disk: that database, and not the log, is the copy of a truncated
// entry that counts. See keepBudget for what happens if the disk fills all the same.

const (
	// TruncateEvery is the interval between truncation checks.
	TruncateEvery = 2 * time.Second
	// cutTo is the part of a limit that remains after a truncation, so that not every
	// check truncates.
	cutTo = 0.75
)

// needs are the limits of a truncation: entries above each are needed.
type needs struct {
	own    paxosgroup.Slot // for this region itself; a truncation never passes it
	others paxosgroup.Slot // for other regions and the change feed
}

// cutAt returns the slot up to which a log that begins after base and takes size bytes
// should be truncated; base if it should not be. leaving returns the slot after which
// the given number of bytes remains.
func cutAt(base paxosgroup.Slot, size int64, leaving func(bytes int64) paxosgroup.Slot, cfg config.Log, n needs) paxosgroup.Slot {
	excess := func(bound config.ByteSize) paxosgroup.Slot { return leaving(int64(float64(bound) * cutTo)) }
	to := base
	if size > int64(cfg.KeepBytes) {
		to = max(to, min(n.own, n.others, excess(cfg.KeepBytes)))
	}
	if size > int64(cfg.MaxBytes) {
		to = max(to, min(n.own, excess(cfg.MaxBytes)))
	}
	return to
}

// needsOf returns the limits that holds set.
func needsOf(holds shardlog.List) needs {
	return needs{
		own:    holds.Only(func(k shardlog.Kind) bool { return !k.YieldsAtBudget() }).Limit(),
		others: holds.Only(shardlog.Kind.YieldsAtBudget).Limit(),
	}
}

// countedMax is how many shards' databases one check looks at. When a region is lost, all
// shards that it led move at once, and no log has to be truncated that soon.
const countedMax = 16

// DueForTruncation lists the sessions of all shards, and the sessions whose durable slot is to be checked. If too many are due, they take turns.
func (set *Set) DueForTruncation(turn int) (parts, due []*Session) {
	set.mu.Lock()
	defer set.mu.Unlock()
	parts = set.sessions()
	for _, part := range parts {
		if part.role.applied != part.role.durable {
			due = append(due, part)
		}
	}
	if len(due) > countedMax {
		turn %= len(due)
		due = slices.Concat(due[turn:], due[:turn])[:countedMax]
	}
	return parts, due
}

// NameApplied advances replay's progress to the last applied slot, which includes
// own entries and those that write nothing, and returns that slot. Own entries were
// read from flushed WAL. The server is known to still have them once the session has
// checked that nothing is missing.
func (se *Session) NameApplied(ctx context.Context) (paxosgroup.Slot, error) {
	se.mu.Lock()
	sure := !se.set.ledger.Looking && (se.role.settled || !se.role.proposing.IsZero())
	applied, durable := se.role.applied, se.role.durable
	if se.database.Divergence() != "" {
		sure, applied = false, durable // then its progress does not count
	}
	se.mu.Unlock()
	if applied > durable && sure && se.replay.Progress() < uint64(applied) {
		if err := se.shard.LockApplying(ctx); err != nil {
			return 0, err
		}
		se.mu.Lock()
		applied = se.role.applied
		se.mu.Unlock()
		var err error
		if uint64(applied) > se.replay.Applied() {
			err = se.replay.ForceProgress(ctx, []replay.Transaction{{Slot: uint64(applied)}})
		}
		se.shard.UnlockApplying()
		if err != nil {
			return 0, err
		}
	}
	return applied, nil
}

// CountDurable records how much of what is applied is on disk.
func (se *Session) CountDurable(ctx context.Context, applied paxosgroup.Slot) error {
	se.mu.Lock()
	durable := se.role.durable
	se.mu.Unlock()
	if applied == durable {
		return nil
	}
	flushed, err := se.replay.Flushed(ctx)
	if err != nil {
		return err
	}
	se.mu.Lock()
	// Others cannot use part of a large transaction: they need its first fragment, and
	// its position is known only for the part of the log that was learned.
	if se.database.Divergence() == "" {
		se.role.durable = max(se.role.durable, se.view.keptAfter(min(paxosgroup.Slot(flushed), se.view.learned)))
	}
	se.mu.Unlock()
	return nil
}

// TruncateLog truncates the log if that is due. The server sends no commit again that ends
// below redelivered. blocked reports that the log is kept for commits that the server could send again.
func (se *Session) TruncateLog(ctx context.Context, redelivered entry.LSN) (blocked bool, err error) {
	se.mu.Lock()
	se.role.redelivered = redelivered
	se.mu.Unlock()
	return se.shard.truncate(ctx, se.member, math.MaxUint64)
}

// truncate is TruncateLog that stops at a slot. It needs no session, but an incarnation that runs.
func (s *Shard) truncate(ctx context.Context, member *cluster.Member, atMost paxosgroup.Slot) (blocked bool, err error) {
	s.truncating.Lock()
	defer s.truncating.Unlock()
	size := s.space.disk.Bytes()
	limits := s.space.limitsAt(size, s.Dropped())
	if size <= int64(limits.KeepBytes) {
		return false, nil
	}
	st := s.group.Status()
	holds := s.heldBy(st, knownDatabase)
	n := needsOf(holds)
	resent := holds.Of(shardlog.RecentCommits).Limit()
	blocked = max(resent, st.Base) < s.space.disk.CutTo(int64(float64(limits.KeepBytes)*cutTo))
	to := cutAt(st.Base, size, s.space.disk.CutTo, limits, n)
	if size > int64(limits.MaxBytes) {
		to = s.pastLargeTransaction(to, s.space.budget(size), n)
	}
	to = min(to, atMost)
	s.mu.Lock()
	redelivered := s.role.redelivered
	if to = s.view.keptAfter(to); to <= st.Base || s.incarnation != s.database.Incarnation() {
		s.mu.Unlock()
		return blocked, nil
	}
	if s.set.saved < s.set.placings || !s.space.holds.BeginTruncation(to, time.Now()) {
		s.mu.Unlock()
		return blocked, nil // an image that was begun meanwhile needs the entries, or a placement is not saved yet
	}
	f := cluster.Checkpoint{Incarnation: s.database.Incarnation(), Slot: to, LastForeign: s.view.ground.LastForeign, EffectiveLSN: s.view.ground.EffectiveLSN,
		Redelivered: max(redelivered, s.view.ground.Redelivered)}
	for _, t := range s.view.foreign {
		if t.slot <= to {
			f.LastForeign = t.term
		}
	}
	if lsn, ok := s.account.Own.LastAt(to); ok {
		f.EffectiveLSN = lsn
	}
	s.mu.Unlock()
	err = member.Mark(func(id *cluster.Identity) {
		if s.IsMain() {
			id.Cut, id.Checkpoints = true, cluster.AfterCut(id.Checkpoints, st.Base, f)
			return
		}
		id.ChangeShard(s.name, func(r *cluster.ShardRecord) {
			r.Cut, r.Checkpoints = true, cluster.AfterCut(r.Checkpoints, st.Base, f)
		})
	})
	if err != nil {
		return blocked, err
	}
	if err := s.group.Truncate(ctx, to); err != nil {
		return blocked, fmt.Errorf("truncate the log up to slot %d: %w", to, err)
	}
	s.mu.Lock()
	s.view.ground = f
	s.view.foreign = slices.DeleteFunc(s.view.foreign, func(t foreignTerm) bool { return t.slot <= to })
	s.view.large.Forget(to)
	s.view.runs.Forget(to)
	s.mu.Unlock()
	if to > n.others {
		s.log.Warn("log truncated beyond what regions that are behind or down need: they will be re-seeded", "slot", to, "needed_after", n.others, "bytes", size)
	} else {
		s.log.Debug("log truncated", "slot", to, "bytes", size)
	}
	return blocked, nil
}

// pastLargeTransaction returns where to truncate a log that is above its budget. No log is cut within a transaction,
// and a large one may exceed the budget by itself. Then the transaction is dropped as a whole when no region needs
// it, or before the disk is full.
func (s *Shard) pastLargeTransaction(to paxosgroup.Slot, b shardlog.Budget, n needs) paxosgroup.Slot {
	s.mu.Lock()
	whole := s.view.keptAfter(to)
	s.mu.Unlock()
	kept, limit := s.space.disk.Kept(whole), n.own
	if kept <= b.Brink {
		limit = min(limit, n.others)
	}
	if whole == to || kept <= b.Bytes || limit <= to {
		return to
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	further := max(to, min(limit, s.view.learned)) - to
	return to + paxosgroup.Slot(sort.Search(int(further), func(i int) bool { return s.view.keptAfter(to+paxosgroup.Slot(i)) >= to }))
}

// trimWitness truncates the log of a region without a database, up to where enough
// databases have everything on disk that this log is not needed.
func (s *Shard) trimWitness(ctx context.Context) error {
	return s.trimWithoutDatabase(ctx, func(paxosgroup.Slot) (bool, error) { return true, nil })
}

// trimWithoutDatabase is trimWitness that asks begin before it truncates.
func (s *Shard) trimWithoutDatabase(ctx context.Context, begin func(to paxosgroup.Slot) (bool, error)) error {
	s.Status(ctx, true) // updates what is known of the other regions
	st, size := s.group.Status(), s.space.disk.Bytes()
	limits := s.space.limitsAt(size, s.Dropped())
	if size <= int64(limits.KeepBytes) {
		return nil
	}
	to := cutAt(st.Base, size, s.space.disk.CutTo, limits, needsOf(s.heldBy(st, noDatabase)))
	if to <= st.Base {
		return nil
	}
	if begun, err := begin(to); !begun || err != nil {
		return err
	}
	if err := s.group.Truncate(ctx, to); err != nil {
		return fmt.Errorf("truncate the log up to slot %d: %w", to, err)
	}
	s.log.Debug("log truncated", "slot", to, "bytes", size)
	return nil
}

// dispensable returns the slot up to which no commit depends on the log of a region without a
// database. None ever depends on a gateway's.
func (s *Shard) dispensable(st paxosgroup.Status) paxosgroup.Slot {
	if cluster.OwnIsGateway(s.cfg, st.Membership) {
		return st.Chosen
	}
	return min(s.durableElsewhere(st), st.Chosen)
}

// durableElsewhere returns the slot up to which so many other regions have everything in their databases
// that no commit depends on this one.
func (s *Shard) durableElsewhere(st paxosgroup.Status) paxosgroup.Slot {
	var durable []paxosgroup.Slot
	for _, member := range st.Membership.Members {
		if member.Kind != paxosgroup.Voter || member.Region == s.cfg.Region {
			continue
		}
		if r := s.others.Heard(member.Region); r.ReplicaID == member.ID {
			durable = append(durable, r.Durable)
		}
	}
	slices.Sort(durable)
	slices.Reverse(durable)
	needed := seeding.HoldersNeeded(st.Membership)
	if len(durable) < needed {
		return 0
	}
	return durable[needed-1]
}
