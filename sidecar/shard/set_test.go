package shard

import (
	"slices"
	"strings"
	"testing"

	"quorate/paxosgroup"
	"quorate/replication/sequence"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
)

// withShard returns a region that leads main and has a shard eu with a log of its own.
func withShard() (main, eu *Shard) {
	main = newMain(&config.Config{}, cluster.ShardRecord{Name: "eu", Number: 2, Schemas: []string{"eu"}, Apart: true})
	main.set.running = main.set.known
	eu = main.set.known[1]
	main.role.proposing = paxosgroup.Ballot{Counter: 1, Replica: 1}
	main.view.term.ballot = main.role.proposing
	return main, eu
}

// A shard that leads again after it had lost its quorum has its commits proposed again, but
// not before the outcome of its neighbour's is known.
func TestStreamOverInRunningTerm(t *testing.T) {
	main, eu := withShard()
	if main.set.MustStartOver() {
		t.Error("the stream is to start over without a reason")
	}
	eu.role.restart = paxosgroup.Ballot{Counter: 2, Replica: 1}
	if !main.set.MustStartOver() {
		t.Error("the stream does not start over for a shard beside main")
	}
	main.account.ProposedIn, main.account.ProposedAs, main.view.term.number = main.role.proposing, 7, 6
	if main.set.NoProposalsInFlight() {
		t.Error("the stream starts over while a commit of main is on its way")
	}
	main.view.term.number = 7
	if !main.set.NoProposalsInFlight() {
		t.Error("the stream does not start over though all of main is effective")
	}
	main.view.term.number, main.view.term.ballot = 6, paxosgroup.Ballot{Counter: 3, Replica: 1}
	if !main.set.NoProposalsInFlight() {
		t.Error("the stream waits for a term that is over")
	}
}

// Commits wait for sequence marks, so a shard that is about to lead again needs a tracker, also if
// main begins to follow another region meanwhile.
func TestTrackerOfShardThatLeadsAgain(t *testing.T) {
	main, eu := withShard()
	main.role.proposing, main.set.Directory().Marks.Tracker = paxosgroup.Ballot{}, sequence.NewTracker()
	eu.role.restart = paxosgroup.Ballot{Counter: 2, Replica: 1}
	se := main.NewSession(SessionConfig{})
	if err := se.followMarks(t.Context()); err != nil || main.set.Directory().Marks.Tracker == nil {
		t.Errorf("the tracker is gone, and no commit of eu would be confirmed (%v)", err)
	}
	eu.role.restart = paxosgroup.Ballot{}
	if err := se.followMarks(t.Context()); err != nil || main.set.Directory().Marks.Tracker != nil {
		t.Errorf("a region that leads nothing keeps a tracker (%v)", err)
	}
}

// Sessions that call nextval are ended where another region leads, and not while it is open
// who does.
func TestDrawsOfAShardBetweenTerms(t *testing.T) {
	main, eu := withShard()
	if sc := main.set.Directory().Scope(); sc.Follows {
		t.Errorf("while eu is not settled, the sessions of %+v are ended", sc.Elsewhere)
	}
	eu.role.settled = true
	if sc := main.set.Directory().Scope(); !sc.Follows || !slices.Equal(sc.Elsewhere.Only, []string{"eu"}) {
		t.Errorf("while another region leads eu, the sessions of %+v are ended (%v)", sc.Elsewhere, sc.Follows)
	}
}

// With remote_apply_regions each of two regions that lead a shard could wait until the other
// has applied a commit, which is blocked there by one that waits.
func TestRemoteApplyBothWays(t *testing.T) {
	main, _ := withShard()
	main.cfg.Regions = []config.Region{{Name: "r1", Kind: config.KindVoter}}
	main.cfg.RemoteApplyRegions = []string{"r1"}
	if err := main.Make(t.Context(), "us", []string{"us"}, "r1"); err == nil || !strings.Contains(err.Error(), "remote_apply_regions") {
		t.Errorf("a shard is made: %v", err)
	}
}

// A shard that has resumed its term takes writes before its stream has started over. Another shard
// that settles meanwhile must not make the server read-only.
func TestResumedShardCountsAsLed(t *testing.T) {
	main, eu := withShard()
	if main.LeadsAnother() {
		t.Error("eu counts as led before it has a term")
	}
	eu.account.Unproposed = true
	eu.ResumeTerm(paxosgroup.Ballot{Counter: 2, Replica: 1})
	if !eu.role.proposing.IsZero() || !main.LeadsAnother() {
		t.Error("eu does not count as led while it waits for the stream")
	}
}
