package shard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/replication/entry"
	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/shard/verdict"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/fanout"
	"quorate/tick"
	"quorate/tracing/recent"
	"quorate/tracing/wait"
)

// Commits describes one shard's commits to operators and to the tracer, from the log and from its cache of recent commits.
type Commits struct {
	shard     *Shard
	relations *entry.RelationCache // for descriptions of entries
	recent    *recent.Commits      // when the newest commits passed their stages here
}

// Relations returns the cache for decoding the shard's entries.
func (cm *Commits) Relations() *entry.RelationCache { return cm.relations }

// findCommit searches for a commit: by transaction id in the cache of recent commits, which may reach further back
// than the log, and then in the log, from its end backwards until ctx ends. It returns the commit's slot, or 0,
// and the first slot that it has searched.
func (cm *Commits) findCommit(ctx context.Context, f *shardlog.Finder) (found, first paxosgroup.Slot, err error) {
	if f.Xid != 0 {
		if slot := cm.recent.Newest(f.Means).Slot; slot != 0 {
			return slot, slot, nil
		}
	}
	chosen, _ := cm.shard.group.Chosen()
	cm.shard.mu.Lock()
	large := slices.Clone(cm.shard.view.large)
	cm.shard.mu.Unlock()
	found, first, err = f.Search(ctx, cm.shard.group, cm.shard.group.Status().Base, chosen, large)
	if errors.Is(err, runner.ErrCompacted) || ctx.Err() != nil {
		err = nil // truncated meanwhile, or out of time
	}
	return found, first, err
}

// Trace returns what the log tells of a commit, and when it passed its stages in this
// region.
func (cm *Commits) Trace(ctx context.Context, r *diagnosispb.TraceRequest) (*diagnosispb.TraceReply, error) {
	slot := paxosgroup.Slot(r.GetSlot())
	chosen, _ := cm.shard.group.Chosen()
	reply := &diagnosispb.TraceReply{First: uint64(cm.shard.group.Status().Base + 1), Last: uint64(chosen)}
	if slot == 0 {
		found, first, err := cm.findCommit(ctx, &shardlog.Finder{Xid: r.GetXid(), LSN: entry.LSN(r.GetLsn())})
		if err != nil {
			return nil, err
		}
		slot, reply.First = found, uint64(first)
	}
	if slot == 0 {
		return reply, nil
	}
	if slot <= chosen {
		batch, err := cm.shard.group.Read(slot, 1)
		if err != nil && !errors.Is(err, runner.ErrCompacted) {
			return nil, err
		}
		if err == nil {
			if reply.Entry, err = cm.titleOf(batch[0]); err != nil {
				return nil, err
			}
		}
	}
	if c, ok := cm.recent.Slot(slot); reply.Entry == nil && ok && c.Xid != 0 {
		reply.Entry = &diagnosispb.Entry{Slot: uint64(slot), Xid: c.Xid, EndLsn: uint64(c.EndLSN)}
	}
	reply.Passages = []*diagnosispb.Passage{cm.passage(slot)}
	return reply, nil
}

// titleOf summarizes an entry of the log, without reading the fragments of a large transaction.
func (cm *Commits) titleOf(d paxosgroup.Delivered) (*diagnosispb.Entry, error) {
	e, p, err := shardlog.Title(d)
	if err != nil {
		return nil, err
	}
	title := &diagnosispb.Entry{Slot: uint64(e.Slot), Kind: e.Kind, Region: e.Region, Verdict: e.Verdict(), Xid: e.Xid, EndLsn: uint64(e.EndLSN)}
	if !e.Time.IsZero() {
		title.CommittedNs = e.Time.UnixNano()
	}
	if e.Xid == 0 {
		return title, nil
	}
	title.Database, title.Rows, title.Bytes = cm.shard.database.DatabaseName(p.Header.Database), p.Header.Changes, p.Header.BodyBytes
	if p.Type == entry.TypeTransaction { // Count as quorate.log does. The header also counts schema changes, and leaves itself out.
		var totals entry.Totals
		if err := totals.AddRows(entry.NewReader(cm.relations), p.Body); err != nil {
			return nil, fmt.Errorf("count the rows of slot %d: %w", e.Slot, err)
		}
		title.Rows, title.Bytes = uint32(totals.Rows()), uint64(len(d.Entry.Payload))
	}
	remembered, ok := cm.recent.Slot(e.Slot)
	if c := cm.traced(e.Incarnation, e.Slot, e.Term, p.Header); ok && remembered.Traced || cm.shard.set.tracer.Sampled(c) {
		title.TraceId = fmt.Sprintf("%x", cm.shard.set.tracer.Context(c).TraceID)
	}
	return title, nil
}

// Recent returns the cache of when the newest commits passed their stages in this region.
func (cm *Commits) Recent() *recent.Commits { return cm.recent }

// passage returns when a slot passed its stages in this region.
func (cm *Commits) passage(slot paxosgroup.Slot) *diagnosispb.Passage {
	p := &diagnosispb.Passage{Region: cm.shard.cfg.Region, Witness: !cm.shard.cfg.Own().HasDatabase()}
	if !p.Witness {
		cm.shard.mu.Lock()
		p.Applied = cm.shard.role.applied >= slot
		cm.shard.mu.Unlock()
	}
	c, ok := cm.recent.Slot(slot)
	if !ok {
		return p
	}
	p.Wait = cm.waitOf(&c)
	for _, m := range recent.Moments() {
		if at, seen := c.At(m); seen {
			p.Moments = append(p.Moments, &diagnosispb.Moment{Name: m.String(), AtNs: at.UnixNano()})
		}
	}
	return p
}

// Passages returns this region's passage of a slot together with the passages of the other regions, which it asks.
func (cm *Commits) Passages(ctx context.Context, own *diagnosispb.Passage, slot uint64) []*diagnosispb.Passage {
	own.Clock = &diagnosispb.Offset{} // all others are measured from this one
	return fanout.Ask(ctx, cm.shard.cfg.Names(nil), fanout.OwnLimit, func(ctx context.Context, region string) (*diagnosispb.Passage, error) {
		if region == cm.shard.cfg.Region {
			return own, nil
		}
		conn, err := cm.shard.others.Conn(region)
		if err != nil {
			return &diagnosispb.Passage{Region: region, Unanswered: err.Error()}, err
		}
		return diagnosis.Passage(ctx, region, conn, cm.shard.name, slot), nil
	}).Values()
}

// ReadLog yields descriptions of the log's entries from a slot on, with their changes
// if asked for: up to limit of them, or all that are chosen.
func (cm *Commits) ReadLog(ctx context.Context, from uint64, limit int, changes bool, yield func(admin.LogEntry) error) error {
	slot := max(paxosgroup.Slot(from), cm.shard.group.Status().Base+1)
	if from != 0 && slot != paxosgroup.Slot(from) {
		return admin.ErrCompacted
	}
	for n := 0; limit == 0 || n < limit; {
		chosen, _ := cm.shard.group.Chosen()
		if slot > chosen {
			return nil
		}
		batch, err := cm.shard.group.Read(slot, 1<<20)
		if errors.Is(err, runner.ErrCompacted) {
			return admin.ErrCompacted
		}
		if err != nil {
			return err
		}
		for _, d := range batch {
			if err := ctx.Err(); err != nil {
				return err
			}
			e, err := shardlog.Describe(d, cm.shard.group, cm.relations, changes)
			if err != nil {
				return err
			}
			if err := yield(e); err != nil {
				return err
			}
			slot = d.Slot + 1
			if n++; limit > 0 && n >= limit {
				return nil
			}
		}
	}
	return nil
}

// Slowest describes the commits whose clients have waited longest, the slowest first. It considers the cached
// commits that this region has confirmed since the given time. forgotten is the length of the period after since
// whose commits may have left the cache.
func (cm *Commits) Slowest(since time.Time, limit int) (commits []*diagnosispb.SlowCommit, forgotten time.Duration) {
	var slowest []recent.Confirmation
	forgotten = cm.recent.ForgottenSince(since)
	cm.recent.ConfirmedSince(since, func(c recent.Confirmation) {
		if len(slowest) == limit && c.Latency <= slowest[limit-1].Latency {
			return
		}
		i, _ := slices.BinarySearchFunc(slowest, c, func(a, b recent.Confirmation) int { return cmp.Compare(b.Latency, a.Latency) })
		slowest = slices.Insert(slowest, i, c)
		slowest = slowest[:min(len(slowest), limit)]
	})
	for _, found := range slowest {
		if c, ok := cm.recent.Slot(found.Slot); ok {
			commits = append(commits, &diagnosispb.SlowCommit{
				Region: cm.shard.cfg.Region, Shard: cm.shard.name, AgeNs: int64(time.Since(found.At)), Entry: cm.entryOf(&c), Wait: cm.waitOf(&c),
			})
		}
	}
	return commits, forgotten
}

// entryOf describes a cached commit from the log, or from the cache if the log cannot be read there.
func (cm *Commits) entryOf(c *recent.Commit) *diagnosispb.Entry {
	if batch, err := cm.shard.group.Read(c.Slot, 1); err == nil {
		if title, err := cm.titleOf(batch[0]); err == nil {
			return title
		}
	}
	return &diagnosispb.Entry{Slot: uint64(c.Slot), Xid: c.Xid, EndLsn: uint64(c.EndLSN)}
}

// waitOf describes the wait of a commit's client; nil if this region has not seen its end.
func (cm *Commits) waitOf(c *recent.Commit) *diagnosispb.Wait {
	took, ended := c.Wait()
	if !ended {
		return nil
	}
	w := &diagnosispb.Wait{TotalNs: int64(took)}
	if c.Traced {
		w.TraceId = cm.entryOf(c).GetTraceId()
	}
	if c.Cause == wait.Unexplained {
		return w
	}
	w.Cause, w.Description, w.CauseNs, w.Region = c.Cause.String(), c.Cause.Description(), int64(c.CauseTook), c.Region
	if c.BehindXid != 0 {
		w.Behind = cm.shard.set.entryOfTransaction(c.BehindXid)
	}
	return w
}

// entryOfTransaction describes a transaction of any shard; only its id is known unless its commit is remembered.
func (set *Set) entryOfTransaction(xid uint64) *diagnosispb.Entry {
	for _, s := range set.All() {
		if c := s.commits.recent.Newest(func(other uint64) bool { return other == xid }); c.Slot != 0 {
			return s.commits.entryOf(&c)
		}
	}
	return &diagnosispb.Entry{Xid: xid}
}

// The judge's mark follows main's log within marksApart, and the other logs within marksLate while any grows.
// An older mark is as correct, and makes the search longer.
const (
	marksApart = 5 * time.Millisecond
	marksLate  = 100 * time.Millisecond
)

// Judge returns the judge, which finds out which transactions of a lost leader took effect.
func (set *Set) Judge() *verdict.Judge { return &set.judge }

// advanceMarks keeps the judge's mark recent until ctx ends.
func (set *Set) advanceMarks(ctx context.Context) error {
	var last []verdict.Position
	for ctx.Err() == nil {
		set.mu.Lock()
		seen := set.placedUpTo()
		now := set.positions(seen)
		set.mu.Unlock()
		wait := tick.Until(tick.Idle)
		if now != nil && !slices.Equal(now, last) {
			set.judge.Advance(now)
			last, wait = now, marksLate
			time.Sleep(marksApart)
		}
		idle, cancel := context.WithTimeout(ctx, wait)
		_ = set.mu.Await(idle, func() bool { return set.placedUpTo() != seen })
		cancel()
	}
	return nil
}

// placedUpTo returns the slot of main's log up to which all placements are known; 0 if there
// is none. The caller holds mu.
func (set *Set) placedUpTo() paxosgroup.Slot {
	switch {
	case !set.main.onlyLog():
		return set.main.view.learned
	case set.witnessed.knowsShards:
		return set.witnessed.learned
	}
	return 0
}

// positions returns a slot of main's log, and the last chosen slot of each shard that is apart there; nil if these
// are not known. The caller holds mu.
func (set *Set) positions(main paxosgroup.Slot) []verdict.Position {
	if main == 0 || !set.AllRunning() {
		return nil
	}
	all := []verdict.Position{{Log: set.main.group, Slot: main}}
	for _, s := range set.running[1:] {
		if s.Apart() {
			all = append(all, verdict.Position{Log: s.group, Slot: s.group.Status().Chosen})
		}
	}
	return all
}

// Departures counts how often another region has taken a log over from this one.
func (set *Set) Departures() uint64 { return set.departures.Load() }

// Returned returns the number of the last departure of a shard that this region leads again; 0 if there is none.
// A gateway may have had a verdict on a session from before that departure, so the session must not write any more.
func (set *Set) Returned(shard string) uint64 {
	s, log, _ := set.route(shard)
	if log == nil {
		return 0
	}
	set.mu.Lock()
	defer set.mu.Unlock()
	if log.view.term.incarnation != log.database.Incarnation() {
		return 0
	}
	return s.view.departed
}

// noteOpening takes an effective opening before it becomes the current term. The caller holds mu.
func (s *Shard) noteOpening(by paxosgroup.Incarnation) {
	if own := s.database.Incarnation(); by == own || s.view.term.incarnation != own {
		return
	}
	number := s.set.departures.Add(1)
	for _, other := range s.set.running {
		if other == s || s == s.set.main && !other.Apart() { // folded shards go with main
			other.view.departed = number
		}
	}
}
