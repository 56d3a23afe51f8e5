package shard

import (
	"testing"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/status/admin"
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

// A mark that left out a log would make its commits look lost. So there is none while a shard may be unknown.
func TestMarksNeedAllShards(t *testing.T) {
	main, _ := withShard()
	set := main.set
	set.learnPlacement(5, &entry.Placement{Shard: "eu", Step: entry.Folded})
	main.view.learned = 6
	if got := set.positions(set.placedUpTo()); len(got) != 1 || got[0].Slot != 6 {
		t.Errorf("positions %v, want slot 6 of main's log", got)
	}

	main.role.state, set.witnessed.learned = admin.StateGateway, 7
	if got := set.positions(set.placedUpTo()); got != nil {
		t.Errorf("positions %v, though a shard may be older than this gateway's log", got)
	}
	set.witnessed.knowsShards = true
	if got := set.positions(set.placedUpTo()); len(got) != 1 || got[0].Slot != 7 {
		t.Errorf("positions %v, want slot 7 of main's log", got)
	}

	set.learnPlacement(8, &entry.Placement{Shard: "us", Number: 3, Step: entry.Apart})
	if got := set.positions(8); got != nil {
		t.Errorf("positions %v, though the group of a new shard has not started", got)
	}
}
