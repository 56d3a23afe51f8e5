package region

import (
	"errors"
	"slices"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/paxosgroup"
	"quorate/replication/capture"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/sidecar/cluster/ledger"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard"
)

// A transaction that has written in two logs is in none, so the database must not keep it.
func TestForgedSecondShard(t *testing.T) {
	r, _ := withShard(t)
	r.main.Account().Own.Add(5, entry.Header{Xid: 7, EndLSN: 10})
	r.torn(capture.Begin{Xid: 7, CommitLSN: 9, Schema: "eu"}, "public") // when both were in main's log
	if r.database.divergent != "" {
		t.Errorf("a commit that main's log has is discarded: %s", r.database.divergent)
	}
	r.torn(capture.Begin{Xid: 8, CommitLSN: 12, Schema: "eu"}, "public")
	if r.database.divergent == "" {
		t.Error("the database keeps a transaction that no log has")
	}
}

// PostgreSQL has one position for all COMMITs, so an effective commit waits for one of another
// shard before it.
func TestLaterCommitOfNeighbour(t *testing.T) {
	r, eu := withShard(t)
	first, second := entry.Header{Xid: 7, EndLSN: 10}, entry.Header{Xid: 8, EndLSN: 20}
	r.ledger.Add(shard.Position{LSN: first.EndLSN, Of: eu.Account(), Header: first})
	r.ledger.Add(shard.Position{LSN: second.EndLSN, Of: r.main.Account(), Header: second})
	r.main.Account().Own.Add(5, second)
	r.main.Account().Effective = second.EndLSN
	if n, _ := r.ledger.Confirmable(); n != 0 {
		t.Errorf("%d positions are confirmed, and the first commit is not effective in the log of eu", n)
	}
	eu.Account().Own.Add(3, first)
	eu.Account().Effective = first.EndLSN
	if n, stranger := r.ledger.Confirmable(); n != 2 || stranger != nil {
		t.Errorf("%d positions are confirmed, want 2 (%v)", n, stranger)
	}
}

// A commit that was made while the shard was folded is in main's log.
func TestRedeliveredFromBeforeUnfold(t *testing.T) {
	r, eu := withShard(t)
	eu.ResumeTerm(paxosgroup.Ballot{Counter: 5, Replica: 1})
	r.main.Account().Own.Add(5, entry.Header{Xid: 7, EndLSN: 10})
	r.main.Account().Effective = 10
	if d := r.Begin(capture.Begin{Xid: 7, CommitLSN: 9, Schema: "eu"}); d != capture.Digest || r.ledger.Capturing.Of != r.main.Account() {
		t.Errorf("a commit in main's log is taken for one of eu: disposition %v", d)
	}
	if d := r.Begin(capture.Begin{Xid: 8, CommitLSN: 12, Schema: "eu"}); d != capture.Propose || r.ledger.Capturing.Of != eu.Account() {
		t.Errorf("a new commit is not proposed in eu: disposition %v", d)
	}
}

// Clients that do not wait for a quorum continue to commit in a region that has none.
// The sidecar remembers only a bounded number of their commits, but still knows that
// there is something to settle, and confirms none of them.
func TestCommitsInSuspenseAreBounded(t *testing.T) {
	r := newRegion(&config.Config{})
	r.ledger.Looking = true
	const first, commits = 100, 3 * ledger.PendingMax
	r.main.Account().Effective = first
	for i := entry.LSN(1); i <= commits; i++ {
		lsn := first + 2*i
		r.Begin(capture.Begin{Xid: uint64(i), CommitLSN: lsn - 1})
		if err := errors.Join(r.Digest(t.Context(), header(uint64(i), lsn)), r.Position(t.Context(), lsn+1)); err != nil {
			t.Fatal(err)
		}
	}
	if n := len(r.ledger.Pending) + len(r.ledger.Seen); n > 2*ledger.PendingMax {
		t.Errorf("%d positions are remembered of %d commits", n, commits)
	}
	if n := r.main.Unresolved(); n != commits {
		t.Errorf("%d commits are in suspense, want %d", n, commits)
	}
	if want := entry.LSN(first + 2*commits + 1); r.ledger.Captured != want {
		t.Errorf("captured up to %v, want %v", r.ledger.Captured, want)
	}
	r.startOver(nil, time.Time{})
	if n := r.main.Unresolved(); n != 0 {
		t.Errorf("%d commits are in suspense of a stream that has just begun", n)
	}
}

// TestPacedCommitsAreNotLookedAt: clients that do not wait in COMMIT continue while
// writers are slowed down. The sidecar must not examine all their pending commits at
// each new one, because capture would then come to a standstill.
func TestPacedCommitsAreNotLookedAt(t *testing.T) {
	r := newRegion(&config.Config{})
	r.stream = &capture.Stream{}
	r.main.ResumeTerm(paxosgroup.Ballot{Counter: 1, Replica: 1})
	r.main.Lead()
	for i := uint64(1); i <= 10; i++ {
		h := header(i, entry.LSN(i*10))
		r.main.Account().Own.Add(paxosgroup.Slot(i), h)
		r.main.Account().Effective = h.EndLSN
		r.ledger.Pending = append(r.ledger.Pending, shard.Position{LSN: h.EndLSN, Of: r.main.Account(), Header: h})
	}
	r.paced, r.told = time.Hour, time.Now()
	r.Confirm()
	if len(r.ledger.Pending) != 10 || r.ledger.Pending[0].Checked || r.stream.Confirmed() != 0 {
		t.Errorf("before its time: %d are left, the first looked at: %v, confirmed up to %v", len(r.ledger.Pending), r.ledger.Pending[0].Checked, r.stream.Confirmed())
	}
	r.told = r.told.Add(-time.Hour)
	r.Confirm()
	if len(r.ledger.Pending) != 0 || r.stream.Confirmed() != 100 {
		t.Errorf("in time: %d are left, confirmed up to %v", len(r.ledger.Pending), r.stream.Confirmed())
	}
}

// TestUnknownShardOfTheOnlyDatabase: no other region could replace the database, so its shards
// count.
func TestUnknownShardOfTheOnlyDatabase(t *testing.T) {
	open, _ := ownDatabase(t, "adopted")
	conn, err := open().Connect(t.Context(), purpose.SetUp)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	if err := open().SetUp(t.Context(), conn, 1, "r1", pgserver.NewIncarnation(), 0, catalog.LevelMax, pgserver.SetUpPatience); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, postgrestest.Connect(t, ownServers.Server(t), "adopted"), "SET quorate.bookkeeping = on", "CREATE SCHEMA us")
	if err := catalog.PlaceShards(t.Context(), conn, []catalog.Placed{{Name: "us", Number: 3, Schemas: []string{"us"}, Leader: "r1", Apart: true, Decided: 7}}); err != nil {
		t.Fatal(err)
	}
	r, _ := withShard(t)
	c := r.newConnection(t.Context(), nil, nil)
	c.ctl = conn
	members := paxosgroup.Membership{Members: []paxosgroup.Member{{ID: 1, Region: "r1", Kind: paxosgroup.Voter}}}
	if err := c.adoptShards(t.Context(), []string{"eu"}, members); err != nil {
		t.Errorf("a session begins again though all shards are known: %v", err)
	}
	if err := c.adoptShards(t.Context(), []string{"eu", "us"}, members); !errors.Is(err, pgserver.ErrBeginAgain) {
		t.Errorf("the session goes on without a shard: %v", err)
	}
	us := r.shards.Directory().LogOf("us")
	if us.Name() != "us" || us.GroupID() != 3 || !us.Placement().Apart || us.Placement().Decided != 7 || !slices.Equal(us.Placement().Schemas, []string{"us"}) {
		t.Fatalf("the database's shard is taken in as %+v", us)
	}
	if got, err := paxosgroup.DecodeMembership(us.Placement().Members); err != nil || len(got.Members) != 1 {
		t.Errorf("with members %v, %v", got, err)
	}
}
