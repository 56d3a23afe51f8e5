package release

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/test/cluster"
	"quorate/test/eventually"
)

// These scenarios of TestWaitsInJaeger cause the waits that the leader's stream does not show.

func (w waits) deferredTriggers() {
	w.createSlowTrigger()
	for _, conn := range w.eachWay() {
		tx := w.beginOn(conn, "INSERT INTO checked DEFAULT VALUES")
		w.counted(tx.commit)
		w.check(tx, "deferred_triggers", "")
	}
}

// createSlowTrigger makes the table checked, whose rows hold up their COMMIT.
func (w waits) createSlowTrigger() {
	w.cluster.Exec(w.leader, "CREATE TABLE checked (id uuid PRIMARY KEY DEFAULT gen_random_uuid())",
		fmt.Sprintf("CREATE FUNCTION slow_check() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(%v); RETURN NULL; END $$", injected.Seconds()),
		"CREATE CONSTRAINT TRIGGER slow_check AFTER INSERT ON checked INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION slow_check()")
}

// gateway stops a gateway before it has read COMMIT, and then while the answer is on its way.
func (w waits) gateway() {
	follower := w.cluster.Others(w.leader)[0]
	sidecar := w.cluster.Region(follower).SidecarPID
	tx := w.beginOn(w.through(follower), insertRow)
	w.counted(func() *transaction {
		w.stop(injected, sidecar)
		return tx.commit()
	})
	if request := w.check(tx, "gateway", follower).span("request"); request.tag("wait.cause") != "gateway" {
		w.Errorf("the span request is %+v", request)
	}

	tx = w.beginOn(tx.conn, insertRow)
	w.counted(func() *transaction {
		w.interrupt(tx, func() { w.stop(injected, sidecar) })()
		return tx
	})
	if answer := w.check(tx, "gateway", follower).span("answer"); answer.tag("wait.cause") != "gateway" {
		w.Errorf("the span answer is %+v", answer)
	}
}

// statement commits by itself, through a gateway.
func (w waits) statement() {
	tx := &transaction{conn: w.through(w.cluster.Others(w.leader)[0])}
	insert := func() {
		begun := time.Now()
		if err := tx.conn.QueryRow(w.Context(), insertRow+" RETURNING pg_current_xact_id()::text::bigint").Scan(&tx.xid); err != nil {
			w.Fatal(err)
		}
		tx.waited = time.Since(begun)
	}
	insert() // The first one prepares the statement and fills the session's caches, which is no part of a commit.
	w.pause(injected, "backend_type = 'walsender'")
	insert()
	if trace := w.check(tx, "decoder", ""); trace.span("answer").SpanID == "" || trace.span("request").SpanID != "" {
		w.Errorf("want a span answer, and no span request: %+v", trace.Spans)
	}
}

// idle checks that the leader seldom looks at a server without commits.
func (w waits) idle() {
	const counted, looksMax = 2 * time.Second, 6
	conn := w.cluster.Connect(w.leader)
	eventually.NoError(w, time.Minute, "the leader to rest", func(ctx context.Context) error {
		looks := map[string]bool{}
		for begun := time.Now(); time.Since(begun) < counted; time.Sleep(20 * time.Millisecond) {
			var look string
			if err := conn.QueryRow(ctx, "SELECT query_start::text FROM pg_stat_activity WHERE application_name LIKE '%wait watch'").Scan(&look); err != nil {
				return err
			}
			looks[look] = true
		}
		if w.Logf("it has sent %d queries in %v", len(looks), counted); len(looks) > looksMax {
			return fmt.Errorf("it sends %d queries in %v", len(looks), counted)
		}
		return nil
	})
}

func (w waits) remoteApply() {
	follower := w.cluster.Others(w.leader)[1]
	w.cluster.Command("cluster", "adopt")
	w.cluster.Command("cluster", "set", "remote_apply_regions="+follower)
	defer w.cluster.Command("cluster", "set", "remote_apply_regions=")
	there := w
	there.leader = follower
	replay := there.processes("application_name LIKE '%replay'")
	for _, conn := range w.eachWay() {
		tx := w.beginOn(conn, "SET LOCAL synchronous_commit = remote_apply", insertRow)
		w.counted(func() *transaction {
			w.stop(injected, replay...)
			return tx.commit()
		})
		w.check(tx, "remote_apply", follower)
	}

	// A session that does not wait for that region is not said to.
	end := w.stop(time.Minute, replay...)
	defer end()
	tx := w.begin(insertRow)
	w.pause(injected, "backend_type = 'walsender'")
	w.check(tx.commit(), "decoder", "")
}

// stall stops the leader's sidecar while it waits for the only follower.
func (w waits) stall() {
	const sentWithin = 150 * time.Millisecond
	leader, follower := w.cluster.Region(w.leader).SidecarPID, w.cluster.Region(w.onlyFollower()).SidecarPID
	tx := w.begin(insertRow)
	resume := w.stop(time.Minute, follower)
	var committing sync.WaitGroup
	committing.Go(func() { tx.commit() })
	time.Sleep(sentWithin)
	w.stop(injected/2, leader)
	resume()
	committing.Wait()
	if chosen := w.check(tx, "stall", "").span("chosen"); chosen.tag("wait.cause") != "stall" {
		w.Errorf("the span chosen is %+v", chosen)
	}
}

// lostAnswer deposes a leader that has confirmed a commit while the client's gateway was cut off. Both record the wait.
func (w waits) lostAnswer() {
	network := func(change func(context.Context, ...string) error, regions ...string) {
		w.cluster.Do("change the network", func(ctx context.Context) error { return change(ctx, regions...) })
	}
	defer network(w.cluster.Heal)
	follower := w.cluster.Others(w.leader)[0]
	tx := w.beginOn(w.through(follower), "SELECT quorate.trace('00-3af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01')", insertRow) // It is not slow for the leader.
	answered := w.interrupt(tx, func() { network(w.cluster.Partition, follower) })
	w.processes(fmt.Sprintf("state = 'idle' AND pid = %d", tx.process))
	network(w.cluster.Partition, w.leader)
	network(w.cluster.Heal, follower)
	answered()
	next := w.cluster.Leader(w.cluster.Others(w.leader)...)
	network(w.cluster.Heal)
	root := w.check(tx, "election", next).span("commit")
	eventually.NoError(w, 2*time.Minute, "the span of the former leader, with an id of its own", func(ctx context.Context) error {
		trace, err := fetchTrace(ctx, w.jaeger, root.TraceID)
		if regions := trace.regions("commit"); err == nil && (len(regions) != 2 || trace.sharedID() != "") {
			err = fmt.Errorf("the regions %v have a span commit; the id of %q is shared", regions, trace.sharedID())
		}
		return err
	})
}

// TestGatewayWaitsWithoutTracing checks that a slow COMMIT of a gateway's client is measured whole without a collector,
// and that a fast one is counted too.
func TestGatewayWaitsWithoutTracing(t *testing.T) {
	c := cluster.Start(t, cluster.Options{Regions: 3})
	w := waits{T: t, cluster: c, leader: c.Leader()}
	w.createSlowTrigger()
	c.Exec(w.leader, createTable)
	for region, cause := range map[string]string{w.leader: "deferred_triggers", c.Others(w.leader)[0]: "request"} {
		tx := w.beginOn(w.through(region), "INSERT INTO checked DEFAULT VALUES")
		w.counted(tx.commit)
		if told := w.told(tx); told.Wait.Cause != cause {
			t.Errorf("through %s the wait is %+v, want the cause %s", region, told.Wait, cause)
		}
	}
	before := w.histogram("count")
	if _, err := w.through(w.leader).Exec(t.Context(), insertRow); err != nil {
		t.Fatal(err)
	}
	eventually.NoError(t, time.Minute, "the fast commit in the histogram", func(context.Context) error {
		if added := w.histogram("count") - before; added != 1 {
			return fmt.Errorf("it has %v further commits", added)
		}
		return nil
	})
}

// eachWay returns a direct session, one through the leader's gateway, and one through another gateway.
func (w waits) eachWay() []*pgx.Conn {
	return []*pgx.Conn{w.cluster.Connect(w.leader), w.through(w.leader), w.through(w.cluster.Others(w.leader)[0])}
}

// interrupt begins to commit, and causes a fault between the commit record and the confirmation. answered waits for the answer.
func (w waits) interrupt(tx *transaction, fault func()) (answered func()) {
	watcher := w.cluster.Connect(w.leader)
	resume := w.stop(time.Minute, w.processes("backend_type = 'walsender'")...)
	var committing sync.WaitGroup
	committing.Go(func() { tx.commit() })
	eventually.NoError(w, time.Minute, "COMMIT to wait", func(ctx context.Context) error {
		return watcher.QueryRow(ctx, "SELECT FROM pg_stat_activity WHERE pid = $1 AND wait_event = 'SyncRep'", tx.process).Scan()
	})
	fault()
	resume()
	return committing.Wait
}

// counted checks that the leader's histogram gets the wait of a commit.
func (w waits) counted(commit func() *transaction) {
	w.Helper()
	before := w.histogram("sum")
	waited := commit().waited.Seconds()
	eventually.NoError(w, 20*time.Second, "the wait in the histogram", func(context.Context) error {
		if added := w.histogram("sum") - before; added < 0.9*waited {
			return fmt.Errorf("it has %v s of a wait of %v s", added, waited)
		}
		return nil
	})
}

// histogram returns the sum or the count of the waits that the leader has measured.
func (w waits) histogram(series string) (value float64) {
	w.Helper()
	_, rest, _ := strings.Cut(cluster.MetricsAt(w.T, w.cluster.Region(w.leader).Addresses["probes"]), "\nquorate_commit_wait_seconds_"+series+" ")
	if _, err := fmt.Sscan(rest, &value); err != nil {
		w.Fatalf("read the histogram of waits: %v", err)
	}
	return value
}
