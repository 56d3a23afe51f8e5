package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"context"

	"quorate/sidecar/status/admin"
	"quorate/test/eventually"
)

// testTrace follows one commit through all regions, however it is named.
func testTrace(t *testing.T, c *Cluster) {
	leader := c.Leader()
	conn := c.Connect(leader)
	var xid uint64
	if err := conn.QueryRow(t.Context(), "INSERT INTO t VALUES (4711) RETURNING pg_current_xact_id()::text::bigint").Scan(&xid); err != nil {
		t.Fatal(err)
	}
	type told struct {
		Slot   uint64
		Region string
		EndLSN string `json:"end_lsn"`
		Events []struct {
			Region, Event string
			AfterMS       float64 `json:"after_ms"`
		}
	}
	trace := func(args ...string) (v told, err error) {
		out, err := c.Paxosctl(append([]string{"trace", "-o", "json"}, args...)...)
		if err != nil {
			return v, fmt.Errorf("%w: %s", err, out)
		}
		return v, json.Unmarshal([]byte(out), &v)
	}
	var first told
	eventually.NoError(t, 30*time.Second, "the way of a commit through all regions", func(context.Context) (err error) {
		if first, err = trace("--xid", fmt.Sprint(xid)); err != nil {
			return err
		}
		count := map[string]int{}
		for _, e := range first.Events {
			count[e.Event]++
		}
		for event, regions := range map[string]int{"committed": 1, "received": 1, "captured": 1, "proposed": 1, "flushed": 3, "chosen": 1, "confirmed": 1, "applied": 2} {
			if count[event] != regions {
				err = errors.Join(err, fmt.Errorf("%d regions report %s, want %d", count[event], event, regions))
			}
		}
		return err
	})
	if first.Region != leader {
		t.Errorf("it committed in %s, told is %s", leader, first.Region)
	}
	for _, name := range []string{fmt.Sprint(first.Slot), first.EndLSN} {
		if again, err := trace(name); err != nil || again.Slot != first.Slot || len(again.Events) != len(first.Events) {
			t.Errorf("%s: %+v, %v", name, again, err)
		}
	}
	if out, err := c.Paxosctl("trace", fmt.Sprint(first.Slot+1000)); err == nil || !strings.Contains(out, "is not chosen yet") {
		t.Errorf("a slot of the future: %v, %s", err, out)
	}
	traceOfSlowCommit(t, c)
}

// traceOfSlowCommit pauses logical decoding, so that a COMMIT waits before the sidecar hears of it.
func traceOfSlowCommit(t *testing.T, c *Cluster) {
	const paused = 500 * time.Millisecond
	leader := c.Leader()
	writer, watcher := c.Connect(leader), c.Connect(leader)
	var sender int
	if err := watcher.QueryRow(t.Context(), "SELECT pid FROM pg_stat_replication WHERE sync_state = 'sync'").Scan(&sender); err != nil {
		t.Fatal(err)
	}
	measured := func() (seconds float64) {
		_, sum, _ := strings.Cut(MetricsAt(t, c.Region(leader).Addresses["probes"]), "\nquorate_commit_wait_seconds_sum ")
		if _, err := fmt.Sscan(sum, &seconds); err != nil {
			t.Fatalf("read the histogram of waits: %v", err)
		}
		return seconds
	}
	before, begun := measured(), time.Now()
	if err := syscall.Kill(sender, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	resume := sync.OnceFunc(func() { _ = syscall.Kill(sender, syscall.SIGCONT) })
	defer resume()
	var xid uint64
	committed := make(chan error, 1)
	go func() {
		committed <- writer.QueryRow(t.Context(), "INSERT INTO t VALUES (4712) RETURNING pg_current_xact_id()::text::bigint").Scan(&xid)
	}()
	eventually.NoError(t, 30*time.Second, "the COMMIT to wait", func(ctx context.Context) error {
		return watcher.QueryRow(ctx, "SELECT FROM pg_stat_activity WHERE pid = $1 AND wait_event = 'SyncRep'", writer.PgConn().PID()).Scan()
	})
	time.Sleep(paused)
	resume()
	if err := <-committed; err != nil {
		t.Fatal(err)
	}
	waited := time.Since(begun)
	if seconds := measured() - before; seconds < 0.9*paused.Seconds() {
		t.Errorf("the histogram has %v s of a wait of more than %v", seconds, paused)
	}
	var slowest admin.SlowestView
	if err := json.Unmarshal([]byte(c.Command("trace", "--slowest", "-o", "json")), &slowest); err != nil || len(slowest.Commits) == 0 {
		t.Fatalf("the slowest commits are %+v: %v", slowest, err)
	}
	var told admin.TraceView
	if err := json.Unmarshal([]byte(c.Command("trace", "--xid", fmt.Sprint(xid), "-o", "json")), &told); err != nil || told.Wait == nil {
		t.Fatalf("the commit is %+v: %v", told, err)
	}
	if took := time.Duration(told.Wait.MS * 1e6); took < paused*9/10 || took > waited || told.Wait.Cause == "" || told.Rows != 1 || told.Database != writer.Config().Database {
		t.Errorf("the client waited %v; paxosctl tells of %+v with the wait %+v", waited, told.TransactionView, told.Wait)
	}
	if first := slowest.Commits[0]; first.Wait.MS < told.Wait.MS {
		t.Errorf("the slowest commit waited %v ms, and this one %v ms", first.Wait.MS, told.Wait.MS)
	}
}
