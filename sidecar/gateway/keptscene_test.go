package gateway

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/sqlnotice"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgwire"
	"quorate/sidecar/shard/verdict"
	"quorate/test/eventually"
)

// keptScene has two regions that reach one server, each over a link that the test can cut. So the next leader has
// exactly what the lost one has committed, and the log is written from the rows of table written.
type keptScene struct {
	*regions
	t      *testing.T
	admin  *pgx.Conn
	log    *sceneLog
	link   *link
	leads  string
	logged uint64 // the highest transaction id in the log

	answers map[uint64][]byte // that the last failover has put into the log, by transaction
}

func startKept(t *testing.T, change ...func(*Config)) *keptScene {
	s := &keptScene{t: t, log: &sceneLog{}, leads: "r1"}
	var dsn *url.URL
	s.regions = start(t, func(c *Config) {
		cfg := c.Region.Postgres
		if dsn == nil {
			var err error
			if dsn, err = url.Parse(cfg.DSN); err != nil {
				t.Fatal(err)
			}
			s.link = newLink(t, dsn.Host)
			dsn.Host, dsn.RawQuery = s.link.Addr().String(), "sslmode=disable"
		}
		cfg.DSN = dsn.String()
		db, err := pgserver.New(pgserver.Config{Postgres: cfg, Shard: routing.MainShard, Logger: c.Logger})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(db.Close)
		c.Database, c.Region.Gateway.KeepSessions = db, config.KeepAlways
		for _, f := range change {
			f(c)
		}
	})
	s.admin = postgrestest.Connect(t, s.servers["r1"], "app")
	postgrestest.Exec(t, s.admin, "CREATE TABLE written (n int, by text DEFAULT current_setting('application_name'), tag text DEFAULT current_setting('quorate.tag', true), id xid8 DEFAULT pg_current_xact_id())",
		"GRANT ALL ON written TO PUBLIC", "CREATE SCHEMA quorate", `CREATE FUNCTION quorate.announce() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
			IF current_setting('quorate.announced', true) = '0' THEN
				RAISE INFO '%', 'region:' || set_config('quorate.announced', pg_current_xact_id()::text, true) USING ERRCODE = '`+sqlnotice.Announcement+`';
			END IF;
			RETURN NULL; END$$`, "CREATE TRIGGER announce BEFORE INSERT ON written EXECUTE FUNCTION quorate.announce()")
	s.log.open("r1")
	s.set(func() { s.judge = &verdict.Judge{} })
	s.advance()
	return s
}

func (s *keptScene) advance() {
	chosen, _ := s.log.Chosen()
	s.judge.Advance([]verdict.Position{{Log: s.log, Slot: chosen}})
}

func (s *keptScene) follower() string { return map[string]string{"r1": "r2", "r2": "r1"}[s.leads] }

// failOver ends all sessions with the leader, and has the other region lead. The gateways notice a crash by the
// end of the connection, and otherwise only by the election.
func (s *keptScene) failOver(crash bool) {
	s.t.Helper()
	s.answers = map[uint64][]byte{}
	s.unlogged(func(tag entry.Tag, xid uint64) {
		for _, g := range s.gateways {
			if sealed := g.local.Results().Take(tag, xid); sealed != nil {
				s.answers[xid] = sealed
			}
		}
	})
	s.elect("")
	s.link.cut(crash)
	for left := 1; left > 0; time.Sleep(time.Millisecond) {
		if err := s.admin.QueryRow(s.t.Context(), "SELECT count(*) FROM pg_stat_activity WHERE usename = 'client' AND application_name <> 'plain'").Scan(&left); err != nil {
			s.t.Fatal(err)
		}
	}
	if crash {
		s.awaitSessions(func(one *session) bool { return one.flow.Lost() })
	}
	s.unlogged(func(tag entry.Tag, xid uint64) {
		s.log.write(entry.Payload{Type: entry.TypeTransaction, Header: entry.Header{Tag: tag, Xid: xid}, Result: s.answers[xid]})
		s.logged = xid
	})
	s.leads = s.follower()
	s.log.open(s.leads)
	s.advance()
	s.elect(s.leads)
}

// unlogged visits the transactions with a tag that have committed since the last failover.
func (s *keptScene) unlogged(visit func(tag entry.Tag, xid uint64)) {
	rows, _ := s.admin.Query(s.t.Context(), "SELECT DISTINCT tag, id::text::bigint FROM written WHERE tag <> '' AND id::text::bigint > $1 ORDER BY 2", s.logged)
	var text string
	var xid uint64
	if _, err := pgx.ForEachRow(rows, []any{&text, &xid}, func() error {
		tag, _ := entry.ParseTag(text)
		visit(tag, xid)
		return nil
	}); err != nil {
		s.t.Fatal(err)
	}
}

// awaitSessions waits until something is true of all sessions that have not ended.
func (s *keptScene) awaitSessions(is func(*session) bool) {
	s.t.Helper()
	lacks := func(one *session) bool {
		one.mu.Lock()
		defer one.mu.Unlock()
		return !one.flow.Ended() && !is(one)
	}
	for _, g := range s.gateways {
		eventually.True(s.t, time.Minute, "every session gets there", func() bool { return !slices.ContainsFunc(g.sessions.writing(), lacks) })
	}
}

// awaitRecovered waits until all sessions are with the leader, so that the next failure of the link cuts no recovery.
func (s *keptScene) awaitRecovered() {
	s.awaitSessions(func(one *session) bool { return one.leader.Ctx.Err() == nil })
}

// awaitRead waits until the gateways know the state of all sessions.
func (s *keptScene) awaitRead() {
	s.awaitSessions(func(one *session) bool { return !one.track.Unread() })
}

// sceneLog is a log of which all slots are chosen.
type sceneLog struct {
	mu      sync.Mutex
	judge   paxosgroup.Judge
	entries []paxosgroup.Delivered
	leaders []string
}

func (l *sceneLog) choose(e paxosgroup.Entry) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries = append(l.entries, paxosgroup.Delivered{Slot: paxosgroup.Slot(len(l.entries) + 1), Entry: e, Verdict: l.judge.Judge(e)})
	l.leaders = append(l.leaders, l.judge.Region)
}

func (l *sceneLog) open(region string) {
	l.choose(paxosgroup.Entry{Kind: paxosgroup.KindOpening, Term: paxosgroup.Ballot{Counter: l.judge.Term.Counter + 1, Replica: 1}, Region: region})
}

func (l *sceneLog) write(p entry.Payload) {
	l.choose(paxosgroup.Entry{Kind: paxosgroup.KindData, Term: l.judge.Term, Number: l.judge.Next, Region: l.judge.Region, Payload: p.Append(nil)})
}

func (l *sceneLog) Chosen() (paxosgroup.Slot, <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return paxosgroup.Slot(len(l.entries)), nil
}

func (l *sceneLog) ReadIndex(context.Context) (paxosgroup.Slot, error) { return l.Status().Chosen, nil }

func (l *sceneLog) Status() paxosgroup.Status {
	chosen, _ := l.Chosen()
	return paxosgroup.Status{Chosen: chosen}
}

func (l *sceneLog) BaseAt(slot paxosgroup.Slot) (paxosgroup.Base, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return paxosgroup.Base{Slot: slot, Judge: paxosgroup.Judge{Region: l.leaders[slot-1]}}, nil
}

func (l *sceneLog) Read(from paxosgroup.Slot, _ int) ([]paxosgroup.Delivered, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.entries[from-1:]), nil
}

// link carries connections to the server, and loses messages of those that have a tag.
type link struct {
	net.Listener
	mu    sync.Mutex
	pairs [][2]net.Conn // the gateway's end and the server's

	armed   bool
	passes  int           // messages of the server that still arrive; below 0: the request does not arrive
	reached chan struct{} // closed when the request is lost, or the server has answered all of it
}

func newLink(t *testing.T, server string) *link {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	l := &link{Listener: listener}
	go func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			go l.carry(near, server)
		}
	}()
	return l
}

// allButReady makes arm lose only the ReadyForQuery.
const allButReady = 1000

// arm loses the end of the next answer.
func (l *link) arm(passes int) <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.armed, l.passes, l.reached = true, passes, make(chan struct{})
	return l.reached
}

// loses takes the type of a message of the server, or 0 for bytes of the gateway.
func (l *link) loses(kind byte) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.armed || kind == 0 && l.passes >= 0 {
		return false
	}
	if (kind == 0 || kind == pgwire.ReadyForQuery) && l.reached != nil {
		close(l.reached)
		l.reached = nil
	}
	if l.passes <= 0 || l.passes > allButReady/2 && kind == pgwire.ReadyForQuery {
		return true
	}
	l.passes--
	return false
}

func (l *link) cut(both bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, pair := range l.pairs {
		if pair[1].Close(); both {
			pair[0].Close()
		}
	}
	l.pairs, l.armed = nil, false
}

func (l *link) carry(near net.Conn, server string) {
	defer near.Close()
	far, err := net.Dial("tcp", server)
	if err != nil {
		return
	}
	defer far.Close()
	packet := make([]byte, 4)
	if _, err := io.ReadFull(near, packet); err != nil {
		return
	}
	packet = append(packet, make([]byte, binary.BigEndian.Uint32(packet)-4)...)
	if _, err := io.ReadFull(near, packet[4:]); err != nil {
		return
	}
	_, _ = far.Write(packet)
	client := bytes.Contains(packet, []byte("\x00user\x00client\x00"))
	if client {
		l.mu.Lock()
		l.pairs = append(l.pairs, [2]net.Conn{near, far})
		l.mu.Unlock()
	}
	go func() {
		for {
			kind, body, err := pgwire.ReadMessage(far, 1<<30)
			if err != nil {
				if !strings.Contains(err.Error(), net.ErrClosed.Error()) { // by the server
					near.Close()
				}
				return
			}
			if !client || !l.loses(kind) {
				_, _ = near.Write(pgwire.Frame(kind, body))
			}
		}
	}()
	for b := make([]byte, 64<<10); ; {
		n, err := near.Read(b)
		if err != nil {
			return
		}
		if !client || !l.loses(0) {
			_, _ = far.Write(b[:n])
		}
	}
}
