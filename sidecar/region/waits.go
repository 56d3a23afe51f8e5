package region

import (
	"time"

	"quorate/replication/capture"
	"quorate/replication/entry"
	"quorate/sidecar/cluster/ledger"
	"quorate/sidecar/shard"
	"quorate/tracing/wait"
)

// This file tells package wait what keeps this region's commits waiting.

// stampsOf begins the stamps of a commit that capture has received completely.
func stampsOf(times capture.Times, h entry.Header) *shard.Stamps {
	return &shard.Stamps{
		Header: h, Committed: times.Committed, Sent: times.Sent, Received: times.Received, Merged: times.Merged, Captured: time.Now(),
	}
}

// noteHold records why nothing more can be confirmed. The caller holds mu.
func (r *Region) noteHold(cause wait.Cause, commit *wait.Commit) {
	if waits := r.shards.Waits(); !waits.Holds(cause, commit) {
		waits.Hold(cause, commit, time.Now())
	}
}

// noteObstacle records what the first pending position waits for. The caller holds mu.
func (r *Region) noteObstacle() {
	switch r.ledger.Obstacle() {
	case ledger.NoObstacle:
		r.noteHold(wait.Unexplained, nil)
	case ledger.NotEffective:
		var commit *wait.Commit
		if stamps := r.ledger.Pending[0].Note; stamps != nil {
			commit = &stamps.Commit
		}
		r.noteHold(wait.EarlierCommit, commit)
	case ledger.NotCovered:
		r.noteHold(wait.Sequences, nil)
	case ledger.NotVetted:
		r.noteHold(wait.WALSearch, nil)
	}
}

// DatabaseName implements shard.Database.
func (r *Region) DatabaseName(db entry.Database) string {
	if first := r.firstDatabase.Load(); db == 0 && first != nil {
		return *first
	}
	for _, further := range r.Databases() {
		if further.ID == db {
			return further.Name
		}
	}
	return ""
}

// NoteFailover implements routing.Shards.
func (r Routes) NoteFailover(f wait.Failover) { r.region.shards.NoteFailover(f) }

// NoteAnswer implements routing.Shards.
func (r Routes) NoteAnswer(region string, a wait.Answer, took time.Duration) {
	r.region.shards.NoteAnswer(region, a, took)
}

// noteBraked records that the brake has slowed some transactions in an interval, and whose pace they had to keep.
func (r *Region) noteBraked(xids []uint64, from, to time.Time, paceOf string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.shards.Waits().Braked(xids, from, to, paceOf)
}
