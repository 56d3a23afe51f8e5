package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/endings"
)

// fate is what a client learns of a commit whose leader is killed.
type fate string

const (
	succeeds       fate = "success"
	isRepeatable   fate = "40001"
	endsCommitted  fate = "an end that says committed"
	endsLost       fate = "an end that says not committed"
	endsInDoubt    fate = "an end in doubt"
	getsOtherError fate = "another error"
)

func fateOf(err error) fate {
	committed, lost := Verdict(err)
	pg, told := errors.AsType[*pgconn.PgError](err)
	switch {
	case err == nil:
		return succeeds
	case Repeatable(err):
		return isRepeatable
	case committed:
		return endsCommitted
	case lost:
		return endsLost
	case told && pg.SeverityUnlocalized == "ERROR":
		return getsOtherError
	}
	return endsInDoubt
}

// allows reports whether a transaction with this fate may have left so many rows.
func (f fate) allows(rows int) bool {
	switch f {
	case succeeds, endsCommitted:
		return rows == 1
	case endsInDoubt:
		return rows <= 1
	}
	return rows == 0
}

// The endings whose fate is promised: a block whose last request is only its COMMIT, and one request without a block.
// The sessions of the other endings may end in doubt.
var (
	plainBlocks   = []string{"BEGIN with the statements, then COMMIT", "BEGIN with the statements, then END"}
	plainRequests = []string{answerInLog, "a query without BEGIN"}
)

// answerInLog is the ending whose answer travels with its entry. That of a query string of several statements does not.
const answerInLog = "a pipeline without BEGIN"

// keptScene is a cluster whose clients use a member of kind gateway, and whose first region leads.
type keptScene struct {
	*Cluster
	t      *testing.T
	leader string
	admin  *pgx.Conn

	commits []*keptCommit
	running sync.WaitGroup
}

// keptCommit is one ending.
type keptCommit struct {
	*endings.Client
	row           string
	answer, after error // after is the answer to the session's next query.
}

const keptGateway = "r4"

// TestEndingsAcrossFailover kills the leader at each step of a commit, for every way to commit. Whatever a client
// is told agrees with the rows, and no transaction takes effect twice.
func TestEndingsAcrossFailover(t *testing.T) {
	// The lease outlasts the time for which a step keeps the voters' answers from the leader.
	c := Start(t, Options{Regions: 4, Gateways: []string{keptGateway}, AllowCopies: true, Settings: map[string]string{"consensus.lease_duration": "3s"}})
	c.Exec(c.Leader(), "CREATE TABLE sink (n int)", "CREATE TABLE written (by text)", "CREATE TABLE barrier ()",
		"CREATE FUNCTION pass_barrier() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM FROM barrier; RETURN NULL; END'",
		"CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON written INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION pass_barrier()")
	t.Run("idle", func(t *testing.T) { idleSessionsAcrossFailover(t, c.in(t)) })
	for _, step := range []struct {
		name string
		// kill sends the commits, and kills the leader when they have come to the step.
		kill func(s *keptScene)
		// These are the fates that plainBlocks and plainRequests may have. A request whose answer has begun is not sent again.
		block, request []fate
	}{
		{"not_sent", (*keptScene).killBeforeSending, []fate{isRepeatable}, []fate{succeeds}},
		{"running", (*keptScene).killWhileRunning, []fate{isRepeatable}, []fate{succeeds, isRepeatable}},
		{"committed_locally", (*keptScene).killBeforeCapture, []fate{isRepeatable}, []fate{succeeds, isRepeatable}},
		{"proposed", (*keptScene).killBeforeChosen, []fate{succeeds, isRepeatable}, []fate{succeeds, isRepeatable, endsCommitted}},
		{"answered", (*keptScene).killBeforeAnswersArrive, []fate{succeeds}, []fate{succeeds, endsCommitted}},
	} {
		t.Run(step.name, func(t *testing.T) {
			s := &keptScene{Cluster: c.in(t), t: t, leader: c.Names[0]}
			s.HandOver(s.leader) // It is the preferred leader, so that no planned transfer follows.
			s.open(step.name)
			step.kill(s)
			s.Do("heal", func(ctx context.Context) error { return s.Heal(ctx) })
			s.running.Wait()
			s.Leader(s.Others(s.leader)...)
			s.StartAgain(s.leader)
			s.AwaitEqual()
			s.check(step.block, step.request)
		})
	}
}

// open brings a session for each ending to the point before its commit.
func (s *keptScene) open(prefix string) {
	s.admin = s.Connect(s.leader)
	var rows []string
	all := endings.All(prefix, func(suffix string) []string {
		rows = append(rows, suffix)
		return []string{"INSERT INTO written VALUES ('" + suffix + "')"}
	})
	for _, e := range all {
		must(s.t, s.admin, e.Setup)
	}
	s.AwaitEqual()
	s.t.Cleanup(s.running.Wait) // after the connections are closed
	for i, e := range all {
		function := query[uint32](s.Cluster, s.leader, "SELECT coalesce(to_regproc(nullif($1, ''))::oid, 0)", e.Function)
		conn, err := pgx.Connect(s.t.Context(), s.GatewayAt(keptGateway, "gateway", "")+"?application_name=ending&"+KeepAlways)
		if err != nil {
			s.t.Fatal(err)
		}
		socket := postgrestest.Socket(s.t, conn)
		s.t.Cleanup(func() { socket.Close() })
		if err := socket.SetDeadline(time.Now().Add(time.Minute)); err != nil {
			s.t.Fatal(err)
		}
		client, err := e.Open(socket, function)
		if err != nil {
			s.t.Fatalf("%s: %v", e.Name, err)
		}
		s.commits = append(s.commits, &keptCommit{Client: client, row: rows[i]})
	}
}

// commit sends the last request of each ending.
func (s *keptScene) commit() {
	for _, k := range s.commits {
		s.running.Go(func() {
			k.answer = k.Run()
			k.after = k.GoOn()
		})
	}
}

// awaitAll waits until a query of the leader's server counts every ending.
func (s *keptScene) awaitAll(sql string, args ...any) {
	s.Eventually(time.Minute, sql, func(ctx context.Context) error {
		var n int
		if err := s.admin.QueryRow(ctx, sql, args...).Scan(&n); err != nil || n == len(s.commits) {
			return err
		}
		return fmt.Errorf("%d of %d", n, len(s.commits))
	})
}

func (s *keptScene) awaitWaiting(event string) {
	s.awaitAll("SELECT count(*) FROM pg_stat_activity WHERE application_name = 'ending' AND wait_event = $1", event)
}

func (s *keptScene) silence(from, to string) {
	s.Do("silence "+from, func(ctx context.Context) error { return s.Silence(ctx, from, to) })
}

func (s *keptScene) killBeforeSending() {
	s.KillNow(s.leader, sandbox.Both)
	s.commit()
}

// killWhileRunning stops each commit in a deferred trigger.
func (s *keptScene) killWhileRunning() {
	must(s.t, s.Connect(s.leader), "BEGIN", "LOCK barrier")
	s.commit()
	s.awaitWaiting("relation")
	s.KillNow(s.leader, sandbox.Both)
}

// killBeforeCapture stops the process that sends commits to the sidecar.
func (s *keptScene) killBeforeCapture() {
	walsender := query[int](s.Cluster, s.leader, "SELECT pid FROM pg_stat_replication WHERE sync_state = 'sync'")
	if err := syscall.Kill(walsender, syscall.SIGSTOP); err != nil {
		s.t.Fatal(err)
	}
	s.commit()
	s.awaitWaiting("SyncRep")
	s.KillNow(s.leader, sandbox.Both)
}

// killBeforeChosen lets the voters accept the commits, and keeps their answers from the leader.
func (s *keptScene) killBeforeChosen() {
	// Later each scrape would wait for a silent region, and use up a part of the lease.
	voter := s.other(s.leader)
	proposed, accepted := s.metric(s.leader, logRecords), s.metric(voter, logRecords)
	for _, region := range s.Others(s.leader) {
		s.silence(region, s.leader)
	}
	s.commit()
	s.awaitWaiting("SyncRep")
	s.awaitLogged(s.leader, s.leader, proposed, len(s.commits)/2)
	s.awaitLogged(s.leader, voter, accepted, 1) // The leader may keep the rest until it is answered.
	s.KillNow(s.leader, sandbox.Both)
}

// killBeforeAnswersArrive cuts the link to the gateway, and lets the commits finish. The connections are reset, so
// that the answers do not arrive when the link heals.
func (s *keptScene) killBeforeAnswersArrive() {
	s.silence(s.leader, keptGateway)
	s.commit()
	s.awaitAll("SELECT count(*) FROM written WHERE starts_with(by, 'answered')")
	s.KillNow(s.leader, sandbox.Both)
	s.Do("reset", func(ctx context.Context) error { return s.ResetConnections(ctx, s.leader) })
}

// check compares the answers with the rows, and with the fates that are promised.
func (s *keptScene) check(block, request []fate) {
	promised := map[string][]fate{}
	for _, name := range plainBlocks {
		promised[name] = block
	}
	for _, name := range plainRequests {
		promised[name] = request
	}
	var table strings.Builder
	for _, k := range s.commits {
		got := fateOf(k.answer)
		rows := query[int](s.Cluster, s.leader, "SELECT count(*) FROM written WHERE by = $1", k.row)
		fmt.Fprintf(&table, "\n%-50s %d rows, %s (%v); afterwards: %v", k.Name, rows, got, k.answer, k.after)
		if !got.allows(rows) {
			s.t.Errorf("%s: %d rows after %s: %v", k.Name, rows, got, k.answer)
		}
		want, isPromised := promised[k.Name]
		delete(promised, k.Name)
		if isPromised && !slices.Contains(want, got) {
			s.t.Errorf("%s: got %s (%v), want one of %q", k.Name, got, k.answer, want)
		}
		if k.Name == answerInLog && got == endsCommitted {
			s.t.Errorf("%s: the session has ended without its answer: %v", k.Name, k.answer)
		}
		if k.after != nil && (got == isRepeatable || got == succeeds && isPromised) {
			s.t.Errorf("%s: the session does not go on after %s: %v", k.Name, got, k.after)
		}
		if errors.Is(k.answer, os.ErrDeadlineExceeded) || errors.Is(k.after, os.ErrDeadlineExceeded) {
			s.t.Errorf("%s: the session neither goes on nor ends", k.Name)
		}
		// The fast path names its function by an OID, which is another one in the next region.
		if got == getsOtherError && k.Function == "" {
			s.t.Errorf("%s: %v", k.Name, k.answer)
		}
	}
	if len(promised) > 0 {
		s.t.Errorf("no endings have the names of %v", promised)
	}
	s.t.Log(table.String())
}
