package shard

import (
	"testing"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/shard/shardlog"
	"quorate/tracing/recent"
)

// What is remembered of a commit can be found after the log was truncated.
func TestFindCommitWithoutLog(t *testing.T) {
	s := &Shard{commits: Commits{recent: recent.New(recent.SizeBeside)}} // it has no log to look into
	s.commits.recent.Chosen(&paxosgroup.Delivered{Slot: 12}, entry.Header{Xid: 1<<32 + 7}, time.Now())
	if found, _, err := s.commits.findCommit(t.Context(), &shardlog.Finder{Xid: 7}); found != 12 || err != nil {
		t.Errorf("found slot %d, %v", found, err)
	}
}

func TestCommitConfirmedBeforeItsProposalReturns(t *testing.T) {
	s := &Shard{set: &Set{waits: newWaits(nil)}}
	s.commits = Commits{shard: s, recent: recent.New(recent.SizeBeside)}
	header, captured := entry.Header{Xid: 7, EndLSN: 70}, time.Unix(100, 0)
	s.account.Own.Add(12, header)
	s.commits.recent.Chosen(&paxosgroup.Delivered{Slot: 12}, header, captured.Add(time.Millisecond))
	stamps := &Stamps{Header: header, Committed: captured, Captured: captured}
	s.commits.Released(&Position{LSN: header.EndLSN, Note: stamps}, captured.Add(2*time.Millisecond))
	commit, _ := s.commits.recent.Slot(12)
	if at, seen := commit.At(recent.Proposed); !seen || !at.Equal(captured) {
		t.Errorf("the commit was proposed at %v (seen: %t), want %v", at, seen, captured)
	}
}
