package shard

import (
	"cmp"
	"slices"
	"time"

	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/tracing/recent"
	"quorate/tracing/wait"
)

// Slowest describes the commits whose clients have waited longest, of those that this region has confirmed since a
// time and still remembers. The slowest comes first. forgotten is the time after since whose commits may be missing.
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

// entryOf returns what the log tells of a remembered commit, or else what is remembered.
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
