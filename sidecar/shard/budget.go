package shard

import (
	"context"
	"fmt"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard/shardlog"
	"quorate/tick"
)

// Outgrown is the reason, in cluster.Identity.Replace, of a database that was given up for the sake of the
// log's disk. Until it is replaced, the region keeps its logs as a witness does.
const Outgrown = "it was so far behind that the log which it needed would have filled the disk"

// endedShownFor is how long HEALTH tells of a transaction that was ended.
const endedShownFor = time.Minute

// keepBudget measures the holds on all logs, and has them yield before the disk is full, until ctx ends.
func (set *Set) keepBudget(ctx context.Context, member *cluster.Member) error {
	var told string
	set.main.checkRoom(time.Now())
	for tick.Wait(ctx, TruncateEvery) == nil {
		var doomed *pgserver.Writer
		for _, s := range set.All() {
			s.checkRoom(time.Now())
			writer := set.writer.Load()
			yield, err := s.checkBudget(ctx, member, time.Now())
			if yield.Transaction && writer == set.writer.Load() {
				doomed = writer
			}
			if err != nil && ctx.Err() == nil && err.Error() != told {
				told = err.Error()
				s.log.Warn("cannot truncate the log, retrying", "err", err)
			}
		}
		set.doomed.Store(doomed)
	}
	return nil
}

// standing returns what the region has beside its logs.
func (set *Set) standing(member *cluster.Member) standing {
	switch id, _ := member.Current(); {
	case !set.cfg.Own().HasDatabase() || id.Replace == Outgrown:
		return noDatabase
	case set.incarnated.Load():
		return knownDatabase
	}
	return unknownDatabase
}

// checkBudget is one check of one log.
func (s *Shard) checkBudget(ctx context.Context, member *cluster.Member, now time.Time) (shardlog.Yield, error) {
	is := s.set.standing(member)
	r := s.measureHolds(is, now)
	if r.Bytes == 0 || !s.cfg.Own().HasDatabase() {
		s.space.noteSmall(now)
		return shardlog.Yield{}, nil
	}
	if is == noDatabase {
		if err := s.trimOutgrown(ctx, member); err != nil {
			return shardlog.Yield{}, err
		}
	}
	stuck := s.space.stuck(s.replayState(r.Holds), now)
	if r.Bytes <= r.Budget.Brink {
		return shardlog.Yield{}, nil
	}
	can := shardlog.Means{Reseed: is != noDatabase && stuck && s.replaceable(ctx, r.Budget)}
	if w, last := s.set.writer.Load(), s.set.ended.Load(); w != nil && !s.cfg.Log.SpareTransactions {
		// The end of a transaction frees the log only after a while. The next oldest must not be blamed meanwhile.
		// Pieces name their transaction.
		can.EndTransaction = w.Xid == s.oldestRun() || w.Open >= LongHold && (last == nil || now.Sub(last.at) >= LongHold)
	}
	yield := r.Budget.Yielding(r.Holds, can)
	if yield.Database {
		if err := member.MarkReplace(role.Shortfall, Outgrown); err != nil {
			return shardlog.Yield{}, fmt.Errorf("give up the database, for which the log fills its disk: %w", err)
		}
		s.log.Error("database given up, because the log that is kept for it is about to fill the disk: it will be re-seeded", "bytes", r.Bytes)
	}
	if yield.Images {
		s.log.Warn("image given up, because the log that is kept for it is about to fill the disk: it is begun again; if that repeats, give the log a larger disk", "bytes", r.Bytes)
		s.space.holds.Yield(s.space.disk.CutTo(r.Budget.Brink))
	}
	return yield, nil
}

func (s *Shard) replayState(holds shardlog.List) replayState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return replayState{
		at:      reach{s.role.durable, holds.Of(shardlog.RecentCommits).Limit(), s.role.portion.done},
		started: s.set.begun, connected: s.session != nil, stopped: s.set.AnyStopped(),
	}
}

// replaceable reports whether the database may be given up, and whether that would free the disk.
func (s *Shard) replaceable(ctx context.Context, b shardlog.Budget) bool {
	for _, x := range s.set.All() {
		st := x.group.Status()
		if st.Role == paxosgroup.Leader {
			return false
		}
		x.Status(ctx, true) // updates what is known of the other regions
		if x.durableElsewhere(st) < st.Base {
			return false // it may be the only copy of what this log has lost
		}
	}
	st := s.group.Status()
	s.mu.Lock()
	durable := s.role.durable
	s.mu.Unlock()
	// The database must not be one of the copies that anything rests on.
	elsewhere := s.durableElsewhere(st)
	return elsewhere >= max(durable, st.Base+1) && s.space.disk.Kept(min(elsewhere, st.Chosen)) <= b.Bytes
}

// trimOutgrown truncates the log of a region that has given its database up.
func (s *Shard) trimOutgrown(ctx context.Context, member *cluster.Member) error {
	if s.set.incarnated.Load() { // it is about to end
		return nil
	}
	s.mu.Update(s.ForgetDurable)
	return s.trimWithoutDatabase(ctx, func(to paxosgroup.Slot) (bool, error) {
		// A seeding that has ended since keeps its claim until the mark is gone.
		if s.set.standing(member) != noDatabase || !s.space.holds.BeginTruncation(to, time.Now()) {
			return false, nil
		}
		// From now on only a database that came with an image at or after the base can use this log.
		return true, member.Mark(func(id *cluster.Identity) {
			if s.IsMain() {
				id.Cut = true
				return
			}
			id.ChangeShard(s.name, func(r *cluster.ShardRecord) { r.Cut = true })
		})
	})
}

// WatchBudget runs beside an incarnation of the database. It truncates logs that exceed their budget while
// PostgreSQL is not connected. It returns true when the database has been given up, and false when ctx ends.
func (set *Set) WatchBudget(ctx context.Context, member *cluster.Member) (outgrown bool) {
	set.incarnated.Store(true)
	defer set.incarnated.Store(false)
	for tick.Wait(ctx, TruncateEvery) == nil {
		if set.standing(member) == noDatabase {
			return true
		}
		for _, s := range set.All() {
			if r := s.space.Retention(); r.Bytes <= r.Budget.Bytes || s.Snapshot().Session != nil {
				continue
			}
			// Nobody knows whether the server still has its disk, so other databases must have the entries too.
			s.Status(ctx, true)
			if _, err := s.truncate(ctx, member, s.dispensable(s.group.Status())); err != nil && ctx.Err() == nil {
				s.log.Warn("cannot truncate the log, retrying", "err", err)
			}
		}
	}
	return false
}

// ClaimForSeeding keeps the logs for an image that is about to be loaded, and returns the slot of main's log
// that the image must include. If the claims have to yield, yielded is called.
func (set *Set) ClaimForSeeding(member *cluster.Member, yielded func()) (above paxosgroup.Slot, drop func()) {
	var claims []*shardlog.Claim
	for _, s := range set.All() {
		st := s.group.Status()
		from := st.Base
		if set.standing(member) == noDatabase { // the disk is nearly full, so keep no more than is needed
			from = max(from, s.dispensable(st))
		}
		claims = append(claims, s.space.holds.ClaimRest(shardlog.Seeding, from, yielded))
	}
	return claims[0].After, func() {
		for _, c := range claims {
			c.Drop()
		}
	}
}

// endedTransaction is what HEALTH says about the last transaction that was ended.
type endedTransaction struct {
	text string
	at   time.Time
}

// Doomed returns the session whose transaction is to be ended now, or nil. It returns each once.
func (set *Set) Doomed() *pgserver.Writer { return set.doomed.Swap(nil) }

// NoteEnded records that the transaction of a session was ended, and why.
func (set *Set) NoteEnded(w *pgserver.Writer, why string) {
	text := fmt.Sprintf("session %d of user %s (application %q) was ended, because %s", w.PID, w.User, w.Application, why)
	set.ended.Store(&endedTransaction{at: time.Now(), text: text})
}
