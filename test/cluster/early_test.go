package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/endings"
)

// earlyScene is a cluster whose learner stays with the leader when that is cut off. Its gateway is the remote one.
type earlyScene struct {
	*Cluster
	t       *testing.T
	leader  string
	admin   *pgx.Conn
	running sync.WaitGroup
}

const earlyLearner = "r4"

// A leader that is cut off tells no client of a gateway about an early commit, by a success, a read, an error or a
// notification. When another region leads, those that waited get errors, and the rows are undone. The gateways keep no
// sessions, because the next leader would answer the same requests, and with success.
func TestEarlyCommits(t *testing.T) {
	c := Start(t, Options{Regions: 4, Learners: []string{earlyLearner}, Settings: SessionsEnd()})
	s := &earlyScene{Cluster: c, t: t, leader: c.Leader()}
	s.admin = c.Connect(s.leader)
	must(t, s.admin, "CREATE TABLE sink (n int)", "CREATE TABLE secret (word text PRIMARY KEY)", "CREATE TABLE counter (n int PRIMARY KEY)", "INSERT INTO counter VALUES (0)")
	c.AwaitEqual()
	s.outlastsTransfer()

	pin := s.open(s.leader, "gateway", "", "early")
	s.beginEarly(pin, "INSERT INTO sink VALUES (0)") // answers are held for as long as it runs
	first, second := s.open(s.leader, "gateway", "", "early"), s.open(earlyLearner, "gateway", "", "early")
	clients := s.openEndings()
	listeners := []*pgx.Conn{s.open(s.leader, "gateway", "", ""), s.open(earlyLearner, "gateway_read", "", "")}
	for _, conn := range listeners {
		must(t, conn, "LISTEN news")
	}
	var readers []*pgx.Conn
	for i := range 30 {
		at := [...][2]string{{s.leader, "gateway"}, {s.leader, "gateway_read"}, {earlyLearner, "gateway"}}[i%3]
		readers = append(readers, s.open(at[0], at[1], "", [...]string{"early", "wait"}[i%2]))
	}
	talkers := []*pgx.Conn{s.open(s.leader, "gateway", "", ""), s.open(earlyLearner, "gateway", "", "early")}
	quick := s.open(s.leader, "gateway_read", "unconfirmed", "")
	s.beginEarly(second, "INSERT INTO sink VALUES (0)")
	s.beginEarly(first, "UPDATE counter SET n = 1000; INSERT INTO secret VALUES ('"+endings.Secret+"'); NOTIFY news")
	var id string
	if err := first.QueryRow(t.Context(), "SELECT quorate.transaction_id()").Scan(&id); err != nil {
		t.Fatal(err)
	}

	c.AllowCopy(s.leader) // Table sink has no key, so its rows cannot be undone one by one.
	c.Do("partition", func(ctx context.Context) error { return c.Partition(ctx, s.leader, earlyLearner) })
	s.fails(first, "COMMIT", "08007", id)
	s.awaitRow("SELECT FROM secret")
	s.fails(second, "UPDATE counter SET n = n + 1; COMMIT", "08007", "")
	s.awaitRow("SELECT FROM counter WHERE n = 1001") // the lock was released
	var word string
	if err := quick.QueryRow(t.Context(), "SELECT word FROM secret").Scan(&word); err != nil {
		t.Errorf("a read with quorate.read = unconfirmed: %v", err)
	}
	s.fails(s.open(s.leader, "gateway_read", "", ""), "SELECT word FROM secret", "57P01", "")
	for _, conn := range talkers { // the notice is held, and the id must not wait behind it
		s.fails(conn, "DO $$ BEGIN RAISE NOTICE 'begun'; PERFORM pg_sleep(0.05); INSERT INTO sink VALUES (5); END $$", "08007", "")
	}
	s.hearNothing(listeners, readers)
	s.commitAll(clients)
	if text := s.metrics(); !strings.Contains(text, "\nquorate_commits_not_waiting_seen_total 0\n") {
		t.Error("early commits were reported as commits that do not wait")
	}

	var majority []string
	for _, region := range c.Others(s.leader) {
		if region != earlyLearner {
			majority = append(majority, region)
		}
	}
	next := c.Connect(c.Leader(majority...))
	c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
	s.running.Wait()
	c.AwaitEqual()
	var outcome string
	if err := next.QueryRow(t.Context(), "SELECT concat(quorate.outcome($1), (SELECT min(word) FROM secret))", id).Scan(&outcome); err != nil || outcome != "never" {
		t.Errorf("the outcome of the early commit is %q: %v", outcome, err)
	}
}

// A region commits early while it leads one log, whichever that is and however many shards it orders.
func TestEarlyCommitsInShards(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	s := &earlyScene{Cluster: c, t: t, leader: c.Leader()}
	other := c.Others(s.leader)[0]
	c.Exec(s.leader, "CREATE SCHEMA eu", "CREATE TABLE eu.sink (n int)", "CREATE TABLE sink (n int)")
	c.ctl("shard", "create", "eu", "--schema", "eu", "--leader", other)
	var inShard *pgx.Conn
	c.Eventually(time.Minute, "a write in shard eu", func(ctx context.Context) (err error) {
		if inShard, err = pgx.Connect(ctx, c.GatewayAt(other, "gateway", "")+"?quorate.commit=early&quorate.shard=eu"); err == nil {
			if _, err = inShard.Exec(ctx, "INSERT INTO eu.sink VALUES (0)"); err != nil {
				inShard.Close(ctx)
			}
		}
		return err
	})
	defer inShard.Close(t.Context())
	s.beginEarly(inShard, "INSERT INTO eu.sink VALUES (1)")
	must(t, inShard, "COMMIT")

	holder := s.open(s.leader, "gateway", "", "early")
	s.beginEarly(holder, "INSERT INTO sink VALUES (1)")
	c.ctl("leader", "transfer", "--shard", "eu", "--to", s.leader)
	must(t, inShard, "INSERT INTO eu.sink VALUES (2)")
	if _, err := holder.Exec(t.Context(), "COMMIT"); err == nil {
		t.Error("a transaction of main commits early although its region takes the writes of eu too")
	}
	for range 20 {
		var waits string
		must(t, inShard, "BEGIN; INSERT INTO eu.sink VALUES (3)")
		if err := inShard.QueryRow(t.Context(), "SHOW synchronous_commit").Scan(&waits); err != nil || waits != "on" {
			t.Fatalf("in a region that leads two logs synchronous_commit is %q: %v", waits, err)
		}
		must(t, inShard, "COMMIT; SELECT pg_sleep(0.05)")
	}

	s.takesMainBesideRoleChange(other)

	c.ctl("shard", "fold", "eu")
	s.beginEarly(inShard, "INSERT INTO eu.sink VALUES (4)")
	must(t, inShard, "COMMIT")
	c.AwaitEqual()
	s.resumesAfterCrash()
}

// takesMainBesideRoleChange has a region that commits early in eu become the leader of main, while its clients
// change roles. These commits must not keep the early ones from being confirmed.
func (s *earlyScene) takesMainBesideRoleChange(other string) {
	must(s.t, s.Connect(s.leader), "CREATE ROLE visitor")
	s.HandOver(other)
	s.AwaitEqual()
	holder, err := pgx.Connect(s.t.Context(), s.GatewayAt(s.leader, "gateway", "")+"?quorate.commit=early&quorate.shard=eu")
	if err != nil {
		s.t.Fatal(err)
	}
	defer holder.Close(s.t.Context())
	s.beginEarly(holder, "INSERT INTO eu.sink VALUES (5)") // which makes the promotion wait for two seconds
	ctx, stop := context.WithCancel(s.t.Context())
	s.running.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			if conn, err := pgx.Connect(ctx, s.DSN(s.leader)); err == nil {
				_, _ = conn.Exec(ctx, fmt.Sprint("ALTER ROLE visitor CONNECTION LIMIT ", n)) // refused until the region leads main
				conn.Close(ctx)
			}
			time.Sleep(200 * time.Millisecond)
		}
	})
	defer s.running.Wait()
	defer stop()
	s.ctl("leader", "transfer", "--to", s.leader)
	if leader := s.Leader(); leader != s.leader {
		s.t.Fatalf("%s has given main up to %s", s.leader, leader)
	}
}

// resumesAfterCrash crashes the leader's server during early commits, when no other region can lead.
func (s *earlyScene) resumesAfterCrash() {
	s.beginEarly(s.open(s.leader, "gateway", "", "early"), "INSERT INTO sink VALUES (6)")
	for _, region := range append(s.Others(s.leader), s.leader) {
		s.KillNow(region, sandbox.Postgres)
	}
	s.StartAgain(s.leader)
	s.Eventually(time.Minute, "a write after the crash", func(ctx context.Context) error {
		conn, err := pgx.Connect(ctx, s.DSN(s.leader))
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		_, err = conn.Exec(ctx, "INSERT INTO sink VALUES (7)")
		return err
	})
	for _, region := range s.Others(s.leader) {
		s.StartAgain(region)
	}
	s.AwaitEqual()
}

func (s *earlyScene) open(region, port, level, commit string) *pgx.Conn {
	s.t.Helper()
	cfg, err := pgx.ParseConfig(s.GatewayAt(region, port, level))
	if err != nil {
		s.t.Fatal(err)
	}
	cfg.RuntimeParams["quorate.commit"], cfg.DefaultQueryExecMode = commit, pgx.QueryExecModeExec
	conn, err := pgx.ConnectConfig(s.t.Context(), cfg)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { conn.PgConn().Conn().Close() })
	return conn
}

// beginEarly runs statements in a transaction that will commit early.
func (s *earlyScene) beginEarly(conn *pgx.Conn, sql string) {
	s.t.Helper()
	s.Eventually(time.Minute, "a permit to commit early", func(context.Context) error {
		must(s.t, conn, "BEGIN; "+sql)
		var waits string
		if err := conn.QueryRow(s.t.Context(), "SHOW synchronous_commit").Scan(&waits); err != nil || waits == "off" {
			return err
		}
		must(s.t, conn, "ROLLBACK")
		return errors.New("the server would wait")
	})
}

// outlastsTransfer has a session commit early before, during and after a planned change of leader.
func (s *earlyScene) outlastsTransfer() {
	conn, reader := s.open(earlyLearner, "gateway", "", ""), s.open(s.leader, "gateway_read", "", "")
	must(s.t, conn, "SET quorate.commit = early")
	s.beginEarly(conn, "UPDATE counter SET n = n + 1")
	must(s.t, conn, "COMMIT")
	to := s.Others(s.leader)[0]
	moved := make(chan error, 1)
	go func() {
		_, err := s.Paxosctl("leader", "transfer", "--to", to)
		moved <- err
	}()
	commits := 1
	for ; len(moved) == 0; commits++ {
		must(s.t, conn, "UPDATE counter SET n = n + 1")
		must(s.t, reader, "SELECT n FROM counter")
	}
	if err := <-moved; err != nil {
		s.t.Fatal(err)
	}
	s.leader = s.Leader()
	s.admin = s.Connect(s.leader)
	s.beginEarly(conn, "UPDATE counter SET n = n + 1")
	must(s.t, conn, "COMMIT")
	s.awaitRow(fmt.Sprint("SELECT FROM counter WHERE n = ", commits+1))
}

func (s *earlyScene) openEndings() (clients []*endings.Client) {
	for i, e := range endings.All("early", func(string) []string { return []string{"INSERT INTO sink VALUES (4)"} }) {
		var function uint32
		must(s.t, s.admin, e.Setup)
		if err := s.admin.QueryRow(s.t.Context(), "SELECT coalesce(to_regproc(nullif($1, ''))::oid, 0)", e.Function).Scan(&function); err != nil {
			s.t.Fatal(err)
		}
		conn := s.open([...]string{s.leader, earlyLearner}[i%2], "gateway", "", "early")
		s.beginEarly(conn, "INSERT INTO sink VALUES (0)")
		must(s.t, conn, "ROLLBACK")
		client, err := e.Open(postgrestest.Socket(s.t, conn), function)
		if err != nil {
			s.t.Fatalf("%s: %v", e.Name, err)
		}
		clients = append(clients, client)
	}
	return clients
}

// commitAll runs the endings. The permit runs out a second after the majority was lost, so the test renews it.
func (s *earlyScene) commitAll(clients []*endings.Client) {
	s.Eventually(time.Minute, "the sidecar to withdraw the permit", func(ctx context.Context) error {
		return s.admin.QueryRow(ctx, "SELECT WHERE pg_sequence_last_value('quorate.early_permit') = 1").Scan()
	})
	must(s.t, s.admin, "SELECT quorate.permit_early(60000)")
	for _, client := range clients {
		s.running.Go(func() {
			if client.Run() == nil {
				s.t.Errorf("%s: the client is told of success", client.Name)
			}
		})
	}
	// One of them fails, and takes its rows along.
	s.awaitRow(fmt.Sprint("SELECT FROM sink WHERE n = 4 HAVING count(*) >= ", len(clients)-3))
	time.Sleep(time.Second) // in which no client must be told of success
}

// hearNothing has sessions listen and hold generated conversations until they are ended.
func (s *earlyScene) hearNothing(listeners, readers []*pgx.Conn) {
	for _, conn := range listeners {
		s.running.Go(func() {
			ctx, cancel := context.WithTimeout(s.t.Context(), 3*time.Second)
			defer cancel()
			if n, _ := conn.WaitForNotification(ctx); n != nil {
				s.t.Error("a listener is notified of an early commit")
			}
		})
	}
	for seed, conn := range readers {
		s.running.Go(func() {
			talk := endings.Converse(conn.PgConn().Conn(), uint64(seed))
			for told, err := false, error(nil); err == nil && !told; {
				_, err = talk.Step(func(m pgproto3.BackendMessage) {
					if !told {
						s.t.Errorf("a client gets a %T that may tell of an early commit:\n%s", m, strings.Join(talk.Log, "\n"))
					}
					told = true
				})
			}
		})
	}
}

// fails sends a request whose session must end with a code, and with an id of the same transaction unless id is empty.
func (s *earlyScene) fails(conn *pgx.Conn, sql, code, id string) {
	s.running.Go(func() {
		_, err := conn.PgConn().Exec(s.t.Context(), sql).ReadAll()
		if got, ok := errors.AsType[*pgconn.PgError](err); !ok || got.Code != code {
			s.t.Errorf("%s on a leader that is cut off: %v, want %s", sql, err, code)
		} else if id != "" && !isEarlierID(got.Detail, id) {
			s.t.Errorf("%s on a leader that is cut off: %v with the detail %q, want the transaction %s", sql, err, got.Detail, id)
		}
	})
}

// isEarlierID reports whether two ids name one transaction. Each has the slot that the region had reached when it was made.
func isEarlierID(earlier, later string) bool {
	const slot = 2 // after the region and the incarnation, and before the transaction's number
	a, b := strings.Split(earlier, ":"), strings.Split(later, ":")
	if len(a) != 4 || len(b) != 4 {
		return false
	}
	from, errFrom := strconv.Atoi(a[slot])
	to, errTo := strconv.Atoi(b[slot])
	a[slot] = b[slot]
	return errFrom == nil && errTo == nil && from <= to && slices.Equal(a, b)
}

func (s *earlyScene) awaitRow(sql string) {
	s.t.Helper()
	s.Eventually(time.Minute, "a row of "+sql, func(ctx context.Context) error { return s.admin.QueryRow(ctx, sql).Scan() })
}

func (s *earlyScene) metrics() string {
	r, err := s.desc.Region(s.leader)
	if err != nil {
		s.t.Fatal(err)
	}
	return MetricsAt(s.t, r.Address("probes"))
}
