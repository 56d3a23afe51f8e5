package release

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/sidecar/status/admin"
	"quorate/test/cluster"
	"quorate/test/eventually"
)

// injected is how long each fault holds a commit up.
const injected = 1200 * time.Millisecond

// TestWaitsInJaeger causes each wait of a commit, and reads from a real Jaeger how long the commit waited, and for
// what. The sampler drops all commits, so each of these is traced because it is slow.
func TestWaitsInJaeger(t *testing.T) {
	c := cluster.Start(t, cluster.Options{Regions: 3, Jaeger: true, Settings: map[string]string{"tracing.sample_ratio": "0.000000001", "replay.max_lag": "2s"}})
	c.Exec(c.Leader(), createTable, "INSERT INTO t DEFAULT VALUES")
	jaeger := c.Status(t.Context()).JaegerURL
	for _, scenario := range []struct {
		name string
		run  func(waits)
	}{
		{"decoder", waits.decoder}, {"server_flush", waits.serverFlush}, {"wal_search", waits.walSearch}, {"sequences", waits.sequences},
		{"network", waits.network}, {"disk", waits.disk}, {"earlier_commit", waits.earlierCommit}, {"streamed", waits.streamed},
		{"declined", waits.declined}, {"deferred_triggers", waits.deferredTriggers}, {"gateway", waits.gateway}, {"statement", waits.statement},
		{"idle", waits.idle}, {"remote_apply", waits.remoteApply}, {"stall", waits.stall}, {"other_database", waits.otherDatabase},
		{"lost_answer", waits.lostAnswer}, {"throttle", waits.throttle}, {"election", waits.election},
	} {
		t.Run(scenario.name, func(t *testing.T) {
			c.AwaitEqual()
			scenario.run(waits{T: t, cluster: c, leader: c.Leader(), jaeger: jaeger})
		})
	}
}

// waits runs one scenario.
type waits struct {
	*testing.T
	cluster        *cluster.Cluster
	leader, jaeger string
}

const (
	createTable = "CREATE TABLE t (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), v text)"
	insertRow   = "INSERT INTO t (v) VALUES ('a value that no span has')"
	// insertRows is a format with the number of rows, each of which has about 1 kB that cannot be compressed much.
	insertRows = "INSERT INTO t (v) SELECT (SELECT string_agg(md5(random()::text || i || n), '') FROM generate_series(1, 32) n) FROM generate_series(1, %d) i"
)

func (w waits) decoder() {
	tx := w.begin(insertRow)
	w.pause(injected, "backend_type = 'walsender'")
	root := w.check(tx.commit(), "decoder", "").span("commit")
	for key, want := range map[string]string{"db.namespace": tx.conn.Config().Database, "shard": "main", "rows": "1", "db.system.name": "postgresql"} {
		if got := root.tag(key); got != want {
			w.Errorf("the attribute %s is %q, want %q", key, got, want)
		}
	}
}

func (w waits) serverFlush() {
	tx := w.begin(insertRow)
	end := w.delayFlushes(w.processes(fmt.Sprintf("pid = %d OR backend_type = 'walwriter'", tx.conn.PgConn().PID()))...)
	tx.commit()
	end()
	w.check(tx, "server_flush", "")
}

func (w waits) sequences() {
	tx := w.begin("CREATE SEQUENCE numbers", "INSERT INTO t (v) VALUES (nextval('numbers'))")
	w.pause(injected, "application_name LIKE '%sequences'")
	w.check(tx.commit(), "sequences", "")
}

// walSearch needs a database without sequences, because their samples would wait for the same read of the WAL.
func (w waits) walSearch() {
	tx := w.begin(insertRow)
	w.pause(injected, readersOfWAL)
	w.check(tx.commit(), "wal_search", "")
}

const readersOfWAL = "application_name LIKE '%vetting' OR application_name LIKE '%sequences'"

func (w waits) network() {
	follower := w.onlyFollower()
	tx := w.begin(fmt.Sprintf(insertRows, 150))
	end := w.limitRate(follower, 120_000)
	tx.commit()
	end()
	w.check(tx, "network", follower)
}

func (w waits) disk() {
	follower := w.onlyFollower()
	tx := w.begin(insertRow)
	end := w.delayFlushes(w.cluster.Region(follower).SidecarPID)
	tx.commit()
	end()
	w.check(tx, "disk", follower)
}

func (w waits) earlierCommit() { w.behindCommitOn(w.cluster.Connect(w.leader)) }

func (w waits) otherDatabase() {
	other := w.cluster.InFurther("other")
	other.Exec(w.leader, createTable)
	w.behindCommitOn(other.Connect(w.leader))
}

// behindCommitOn has a small commit wait for a large one of another session.
func (w waits) behindCommitOn(conn *pgx.Conn) {
	follower := w.onlyFollower()
	large, small := w.beginOn(conn, fmt.Sprintf(insertRows, 600)), w.begin(insertRow)
	end := w.limitRate(follower, 300_000)
	var committing sync.WaitGroup
	committing.Go(func() { large.commit() })
	w.processes(fmt.Sprintf("pid = %d AND wait_event = 'SyncRep'", large.conn.PgConn().PID()))
	small.commit()
	committing.Wait()
	end()
	root := w.check(small, "earlier_commit", "").span("commit")
	earlier := w.check(large, "network", follower).span("commit")
	for _, key := range []string{"xid", "rows", "bytes"} {
		if root.tag("wait."+key) != earlier.tag(key) {
			w.Errorf("the attribute wait.%s is %q, and the earlier commit has %q", key, root.tag("wait."+key), earlier.tag(key))
		}
	}
	if root.tag("wait.database") != large.conn.Config().Database || earlier.tag("rows") != "600" {
		w.Errorf("the earlier commit has %s rows in database %q", earlier.tag("rows"), root.tag("wait.database"))
	}
	if !slices.Contains(root.References, jaegerReference{"FOLLOWS_FROM", earlier.TraceID, earlier.SpanID}) {
		w.Errorf("the references %+v have no link to the earlier commit", root.References)
	}
}

func (w waits) streamed() {
	const traceID = "1af7651916cd43dd8448eb211c80319c"
	end := w.limitRate(w.onlyFollower(), 4<<20)
	w.begin("SELECT quorate.trace('00-"+traceID+"-b7ad6b7169203331-01')", fmt.Sprintf(insertRows, 30_000)).commit()
	end()
	trace := w.fetch(traceID)
	if pieces := trace.span("pieces"); pieces.tag("pieces.count") == "" || pieces.tag("pieces.count") == "1" || len(trace.Spans) > 40 {
		w.Errorf("the trace has %d spans, and the span pieces has the attributes %v", len(trace.Spans), pieces.Tags)
	}
	if warnings := trace.skewWarnings(); len(warnings) > 0 {
		w.Errorf("Jaeger warns: %q", warnings)
	}
	if brake := trace.span("brake"); brake.Duration == 0 || brake.tag("brake.pace_of") == "" {
		w.Errorf("the span brake is %+v", brake)
	}
	w.cluster.Exec(w.leader, "TRUNCATE t")
}

// declined is a slow commit of an application that has decided against a trace.
func (w waits) declined() {
	tx := w.begin("SELECT quorate.trace('00-2af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00')", insertRow)
	w.pause(injected, "backend_type = 'walsender'")
	if told := w.told(tx.commit()); told.TraceID != "" || told.Wait.Cause != "decoder" {
		w.Errorf("the commit has the trace %q and the wait %+v", told.TraceID, told.Wait)
	}
}

func (w waits) throttle() {
	w.cluster.Exec(w.leader, "CREATE TABLE slow (id bigint PRIMARY KEY)",
		`CREATE FUNCTION slow_replay(id bigint) RETURNS bigint LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN
			IF pg_replication_origin_session_is_setup() THEN PERFORM pg_sleep(0.3); END IF;
			RETURN id;
		END $$`,
		"CREATE INDEX ON slow (slow_replay(id))")
	var tx *transaction
	conn := w.cluster.Connect(w.leader)
	for i := 0; tx == nil || tx.waited < 700*time.Millisecond || !strings.Contains(w.cluster.Region(w.leader).Health, "commits take"); i++ {
		if i == 100 {
			w.Fatal("no commit was throttled")
		}
		// Replay takes 0.8 s longer than the writer, so the throttle settles at that delay, below its limit of a second.
		tx = w.beginOn(conn, fmt.Sprintf("INSERT INTO slow SELECT generate_series(%d, %d)", 3*i, 3*i+2), "SELECT pg_sleep(0.1)").commit()
	}
	w.check(tx, "throttle", "")
}

// election loses the leader when the followers have a commit that it has not confirmed.
func (w waits) election() {
	follower := w.cluster.Others(w.leader)[0]
	tx := w.beginOn(w.through(follower), "INSERT INTO t (v) VALUES ('in doubt')")
	w.pause(time.Minute, readersOfWAL)
	var committing sync.WaitGroup
	committing.Go(func() { tx.commit() })
	reader := w.cluster.Connect(follower)
	eventually.NoError(w, time.Minute, "the row in a follower", func(ctx context.Context) error {
		return reader.QueryRow(ctx, "SELECT FROM t WHERE v = 'in doubt'").Scan()
	})
	w.cluster.KillNow(w.leader, sandbox.Both)
	committing.Wait()
	if trace := w.check(tx, "election", w.cluster.Leader(w.cluster.Others(w.leader)...)); trace.span("election").SpanID == "" {
		w.Errorf("no span shows the election: %+v", trace.Spans)
	}
}

// transaction is one whose COMMIT the client times.
type transaction struct {
	test    *testing.T
	conn    *pgx.Conn
	xid     uint64
	process int // of the server
	waited  time.Duration
}

func (w waits) begin(statements ...string) *transaction {
	return w.beginOn(w.cluster.Connect(w.leader), statements...)
}

// through opens a session through the gateway of a region.
func (w waits) through(region string) *pgx.Conn {
	w.Helper()
	conn, err := pgx.Connect(w.Context(), w.cluster.GatewayAt(region, "gateway", ""))
	if err != nil {
		w.Fatal(err)
	}
	w.Cleanup(func() { conn.Close(context.Background()) })
	return conn
}

func (w waits) beginOn(conn *pgx.Conn, statements ...string) *transaction {
	w.Helper()
	tx := &transaction{test: w.T, conn: conn}
	for _, statement := range append([]string{"BEGIN"}, statements...) {
		if _, err := conn.Exec(w.Context(), statement); err != nil {
			w.Fatal(err)
		}
	}
	if err := conn.QueryRow(w.Context(), "SELECT pg_current_xact_id()::text::bigint, pg_backend_pid()").Scan(&tx.xid, &tx.process); err != nil {
		w.Fatal(err)
	}
	return tx
}

func (tx *transaction) commit() *transaction {
	begun := time.Now()
	if _, err := tx.conn.Exec(tx.test.Context(), "COMMIT"); err != nil {
		tx.test.Errorf("COMMIT: %v", err)
	}
	tx.waited = time.Since(begun)
	return tx
}

// processes returns the processes of the leader's server that meet a condition, as soon as there is one.
func (w waits) processes(condition string) (pids []int) {
	w.Helper()
	conn := w.cluster.Connect(w.leader)
	eventually.NoError(w, time.Minute, "a process with "+condition, func(ctx context.Context) error {
		return conn.QueryRow(ctx, "SELECT array_agg(pid) FROM pg_stat_activity WHERE "+condition+" HAVING count(*) > 0").Scan(&pids)
	})
	return pids
}

// pause stops processes of the leader's server for a time, or until the scenario ends.
func (w waits) pause(length time.Duration, condition string) {
	w.stop(length, w.processes(condition)...)
}

// stop stops processes for a time, until the scenario ends, or until end is called.
func (w waits) stop(length time.Duration, pids ...int) (end func()) {
	var resumes []func()
	for _, pid := range pids {
		process, err := os.FindProcess(pid)
		if err == nil {
			err = process.Signal(syscall.SIGSTOP)
		}
		if err != nil {
			w.Fatal(err)
		}
		resumes = append(resumes, func() { _ = process.Signal(syscall.SIGCONT) }) // It may have been killed.
	}
	end = sync.OnceFunc(func() {
		for _, resume := range resumes {
			resume()
		}
	})
	time.AfterFunc(length, end)
	w.Cleanup(end)
	return end
}

// delayFlushes has strace make each flush of some processes slow, until end is called.
func (w waits) delayFlushes(pids ...int) (end func()) {
	args := []string{"-f", "-o", os.DevNull, "-e", "trace=fsync,fdatasync", "-e", fmt.Sprintf("inject=fsync,fdatasync:delay_enter=%d", injected.Microseconds())}
	for _, pid := range pids {
		args = append(args, "-p", fmt.Sprint(pid))
	}
	said, err := os.Create(filepath.Join(w.TempDir(), "strace.log"))
	if err != nil {
		w.Fatal(err)
	}
	defer said.Close()
	strace := exec.Command("strace", args...)
	strace.Stderr = said
	if err := strace.Start(); err != nil {
		w.Fatalf("%v (Debian, Ubuntu: apt-get install strace)", err)
	}
	end = sync.OnceFunc(func() {
		_ = strace.Process.Signal(syscall.SIGTERM)
		_ = strace.Wait()
	})
	w.Cleanup(end)
	eventually.NoError(w, 30*time.Second, "strace to attach", func(context.Context) error {
		text, err := os.ReadFile(said.Name())
		if err == nil && strings.Count(string(text), " attached") < len(pids) {
			err = fmt.Errorf("it says %q", text)
		}
		return err
	})
	return end
}

// onlyFollower cuts one follower off until the scenario ends, and returns the other, which each quorum then needs.
func (w waits) onlyFollower() string {
	followers := w.cluster.Others(w.leader)
	w.cluster.Do("cut a follower off", func(ctx context.Context) error { return w.cluster.Partition(ctx, followers[0]) })
	w.Cleanup(func() {
		w.cluster.Do("heal the network", func(ctx context.Context) error { return w.cluster.Heal(ctx) })
	})
	w.begin(insertRow).commit()
	return followers[1]
}

// limitRate makes a region's network slow, until end is called.
func (w waits) limitRate(region string, bytesPerSecond int64) (end func()) {
	set := func(rate int64) {
		w.cluster.Do("set the network's rate", func(ctx context.Context) error { return w.cluster.SetRate(ctx, region, rate) })
	}
	set(bytesPerSecond)
	return func() { set(0) }
}

// told returns what paxosctl trace says of a commit, as soon as a region has explained its wait.
func (w waits) told(tx *transaction) (v admin.TraceView) {
	w.Helper()
	eventually.NoError(w, time.Minute, "paxosctl trace to know the wait", func(context.Context) error {
		out, err := w.cluster.Paxosctl("trace", "--xid", fmt.Sprint(tx.xid), "-o", "json")
		if err == nil {
			err = json.Unmarshal([]byte(out), &v)
		}
		if err != nil || v.Wait == nil {
			return fmt.Errorf("it says %s (%v)", out, err)
		}
		return nil
	})
	return v
}

// fetch returns a trace when it has the span commit, which a region exports after its stages.
func (w waits) fetch(id string) (trace jaegerTrace) {
	w.Helper()
	eventually.NoError(w, time.Minute, "the trace "+id, func(ctx context.Context) (err error) {
		if trace, err = fetchTrace(ctx, w.jaeger, id); err == nil && (trace.span("commit").SpanID == "" || trace.gap() != "") {
			err = fmt.Errorf("it is incomplete (%s): %+v", trace.gap(), trace.Spans)
		}
		return err
	})
	return trace
}

// check compares what paxosctl and Jaeger say of a commit with the client's clock and with the injected cause.
func (w waits) check(tx *transaction, cause, region string) jaegerTrace {
	w.Helper()
	var told admin.TraceView
	eventually.NoError(w, 20*time.Second, "paxosctl trace to know the whole wait", func(context.Context) error { // A gateway reports after its answer.
		if told = w.told(tx); told.Wait.Cause != cause || told.Wait.Region != region || told.TraceID == "" {
			return fmt.Errorf("it has the wait %+v and the trace %q, want the cause %s %s", told.Wait, told.TraceID, cause, region)
		}
		return nil
	})
	trace := w.fetch(told.TraceID)
	root := trace.span("commit")
	took := time.Duration(root.Duration) * time.Microsecond
	w.Logf("the client waited %v, and the span commit has %v: %s %s", tx.waited, took, root.tag("wait.cause"), root.tag("wait.region"))
	if (tx.waited-took).Abs() > max(tx.waited/10, 5*time.Millisecond) || (time.Duration(told.Wait.MS*1e6)-took).Abs() > time.Millisecond {
		w.Errorf("the client waited %v; the span commit has %v, and paxosctl %v ms", tx.waited, took, told.Wait.MS)
	}
	if root.tag("wait.cause") != cause || root.tag("wait.region") != region || root.tag("xid") != fmt.Sprint(tx.xid) {
		w.Errorf("the span commit has the attributes %v, want transaction %d and the cause %s %s", root.Tags, tx.xid, cause, region)
	}
	name := "wait: " + strings.ReplaceAll(cause, "_", " ")
	if !slices.ContainsFunc(trace.Spans, func(s jaegerSpan) bool { return strings.HasPrefix(s.OperationName, name) }) {
		w.Errorf("no span is called %q: %+v", name, trace.Spans)
	}
	if text := fmt.Sprint(trace); strings.Contains(text, "a value that no span has") {
		w.Errorf("the trace has a row's value: %s", text)
	}
	return trace
}

var stageNames = []string{"request", "server", "capture", "propose", "chosen", "release", "remote_apply", "answer", "election", "resume"}

// sharedID returns the name of a span whose id another one has too; empty: there is none.
func (t jaegerTrace) sharedID() string {
	ids := map[string]bool{}
	for _, s := range t.Spans {
		if ids[s.SpanID] || slices.ContainsFunc(s.Warnings, func(warning string) bool { return strings.Contains(warning, "duplicate") }) {
			return s.OperationName
		}
		ids[s.SpanID] = true
	}
	return ""
}

// gap says where the stages of the span commit leave one, or which id two spans share; empty: all is well.
func (t jaegerTrace) gap() string {
	if name := t.sharedID(); name != "" {
		return "a second span has the id of " + name
	}
	root := t.span("commit")
	var stages []jaegerSpan
	for _, s := range t.Spans {
		if s.parent() == root.SpanID && slices.Contains(stageNames, s.OperationName) {
			stages = append(stages, s)
		}
	}
	slices.SortFunc(stages, func(a, b jaegerSpan) int { return cmp.Compare(a.StartTime, b.StartTime) })
	const rounding = 2 // microseconds
	end := root.StartTime
	for _, s := range stages {
		if s.StartTime > end+rounding {
			return "before " + s.OperationName
		}
		end = max(end, s.StartTime+s.Duration)
	}
	if end+rounding < root.StartTime+root.Duration {
		return "at the end"
	}
	return ""
}
