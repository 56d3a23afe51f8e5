package region

import (
	"slices"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/sidecar/host/config"
	"quorate/sidecar/shard"
	"quorate/test/eventually"
)

// A session with a temporary table outlasts the repair that has terminated it, for as long as its last commit waits.
func TestTerminatedSessionMayBeUndone(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"synchronous_standby_names": "quorate", "synchronous_commit": "local"})
	own, client := postgrestest.Connect(t, server, "postgres"), postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, client, "CREATE TEMP TABLE scratch ()", "SET synchronous_commit = on")
	process := client.PgConn().PID()
	if err := notUndone(t.Context(), own, process); err != nil {
		t.Fatalf("before the repair: %v", err)
	}
	if _, err := catalog.TerminateClients(t.Context(), own, "postgres"); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, time.Minute, "the last commit waits", func() (waits bool) {
		err := own.QueryRow(t.Context(), "SELECT wait_event = 'SyncRep' FROM pg_stat_activity WHERE pid = $1", process).Scan(&waits)
		return err == nil && waits
	})
	if notUndone(t.Context(), own, process) == nil {
		t.Error("the commits of a terminated session are called confirmed")
	}
}

// A server that was stopped while sessions waited in COMMIT shows these commits once it runs
// again, though nobody was told that they have succeeded.
func TestCommitsBeforeARestartAreNotSuspected(t *testing.T) {
	r := newRegion(&config.Config{})
	r.main.ResumeTerm(paxosgroup.Ballot{Counter: 1, Replica: 1})
	started := time.Now()
	for i, at := range []time.Duration{-time.Minute, time.Second, 2 * time.Second} {
		r.ledger.Pending = append(r.ledger.Pending, shard.Position{LSN: entry.LSN(10 + i), Of: r.main.Account(), Header: entry.Header{Xid: uint64(100 + i), CommitTime: started.Add(at)}})
	}
	if got := r.inSuspense(started); !slices.Equal(got, []uint64{102, 101}) {
		t.Errorf("%v", got)
	}
	r.noteNotWaiting([]uint64{101})
	if got := r.inSuspense(started); !slices.Equal(got, []uint64{102}) {
		t.Errorf("after one was seen: %v", got)
	}
}
