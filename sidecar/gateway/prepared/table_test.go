package prepared_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/prepared"
	"quorate/sidecar/gateway/script"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
	"quorate/test/skip"
)

var (
	firstSeed = flag.Uint64("prepared.seed", 1, "the seed of the first session")
	seeds     = flag.Uint64("prepared.seeds", 10, "how many sessions there are")
)

type record struct {
	text   string
	bytes  int
	traits prepared.Traits
}

func (r *record) Weight() (int, prepared.Traits) { return r.bytes, r.traits }

// Generated pipelines go to a real server. Each portal runs a statement that was a candidate when its Bind was sent, and after
// each pipeline the table has the statements that the server lists.
func TestTableIsTheServers(t *testing.T) {
	skip.Unless(t, skip.Quick)
	server, rows := postgrestest.Start(t, nil), 0
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		s := &session{t: t, random: rand.New(rand.NewPCG(seed, 0)), conn: postgrestest.Socket(t, postgrestest.Connect(t, server, "postgres"))}
		s.history = []string{fmt.Sprintf("replay: -prepared.seed=%d -prepared.seeds=1", seed)}
		_ = s.conn.SetDeadline(time.Now().Add(time.Minute))
		for range 100 {
			rows += s.converse(s.generate())
			s.compare()
		}
		s.converse([]pgproto3.FrontendMessage{&pgproto3.Query{String: "DISCARD ALL"}})
		if s.table.Bytes() != 0 || s.table.Listed() != 0 {
			s.fail("without statements the table has %d bytes and the traits %b", s.table.Bytes(), s.table.Listed())
		}
		s.conn.Close()
	}
	if rows < 30*int(*seeds) {
		t.Errorf("only %d portals have run", rows)
	}
}

type session struct {
	t        *testing.T
	random   *rand.Rand
	conn     net.Conn
	history  []string
	requests tracker.Requests
	table    prepared.Table[*record]
}

func (s *session) fail(format string, args ...any) {
	s.t.Helper()
	s.t.Fatalf("%s\n%s", fmt.Sprintf(format, args...), strings.Join(s.history, "\n"))
}

func pick[T any](r *rand.Rand, of ...T) T { return of[r.IntN(len(of))] }

// generate returns several batches, which leave no transaction open.
func (s *session) generate() (all []pgproto3.FrontendMessage) {
	r, long := s.random, strings.Repeat("n", prepared.NameBytes)
	name := func() string { return pick(r, "a", "b", long+"1", long+"2") }
	command := func() string {
		return pick(r, "PREPARE "+name()+" AS SELECT 'PREPARE'", "PREPARE "+name()+" AS SELECT 'PREPARE'", "DEALLOCATE "+name(), "DEALLOCATE PREPARE "+name(),
			pick(r, "DEALLOCATE ALL", "SELECT WHERE false", "SELECT WHERE 1/0 = 1", "SELEC", ""))
	}
	for range 1 + r.IntN(12) {
		statement, portal := pick(r, "", name()), pick(r, "", "p")
		parse := &pgproto3.Parse{Name: statement, Query: pick(r, fmt.Sprintf("SELECT %d", r.Int32()), fmt.Sprintf("SELECT %d", r.Int32()), "SELEC")}
		bind, execute := &pgproto3.Bind{PreparedStatement: statement, DestinationPortal: portal}, &pgproto3.Execute{Portal: portal}
		closes := &pgproto3.Close{ObjectType: 'S', Name: statement}
		all = append(all, pick(r, [][]pgproto3.FrontendMessage{{parse}, {parse}, {closes}, {closes, parse},
			{bind, execute}, {bind, execute}, {bind, closes, execute},
			{parse, &pgproto3.Sync{}, bind, execute}, {&pgproto3.Sync{}}, {&pgproto3.Sync{}}, {&pgproto3.Query{String: command() + ";" + command()}},
			{&pgproto3.Parse{Query: command()}, &pgproto3.Bind{}, &pgproto3.Execute{}, &pgproto3.Close{ObjectType: 'S'}}}...)...)
	}
	// After a Query that follows an Execute without a Sync, PostgreSQL 18 fails the next request with XX000. That must not be the comparison.
	return append(all, &pgproto3.Sync{}, &pgproto3.Describe{ObjectType: 'P', Name: "none"}, &pgproto3.Sync{})
}

// enter gives the table a message, and returns the texts of its candidates.
func (s *session) enter(number uint64, message []byte) (texts []string) {
	kind, body := message[0], message[pgwire.HeaderBytes:]
	fields := strings.Split(string(body)+"\x00", "\x00")
	made := &record{text: fields[0], bytes: 1, traits: 1}
	if kind == pgwire.Parse {
		made.text = fields[1]
	}
	candidates := s.table.Sent(number, kind, body, made)
	for _, one := range candidates {
		texts = append(texts, one.text)
	}
	if len(texts) > 0 && (kind == pgwire.Query || kind == pgwire.Execute) {
		s.table.Runs(number, sqltext.Analyze(texts[0], false).Works(), func(sqltext.Work) *record { return &record{text: "SELECT PREPARE", traits: 2} })
	}
	return texts
}

// converse sends a pipeline at once, after a look ahead at it, and returns how many rows it has checked.
func (s *session) converse(pipeline []pgproto3.FrontendMessage) (rows int) {
	var messages [][]byte
	var supposed [][]string
	undo := s.table.Suppose()
	for i, m := range pipeline {
		message, _ := m.Encode(nil)
		messages, supposed = append(messages, message), append(supposed, s.enter(s.requests.Next()+uint64(i), message))
		s.history = append(s.history, fmt.Sprintf("%T%+[1]v", m))
	}
	undo()
	var bound []string // by the last Bind, which each Execute follows
	candidates, portals := map[uint64][]string{}, map[uint64]prepared.Target{}
	for i, message := range messages {
		number := s.requests.Sent(message[0])
		texts := s.enter(number, message)
		if !slices.Equal(texts, supposed[i]) {
			s.fail("message %d has the candidates %q, and had %q in the look ahead", i, texts, supposed[i])
		}
		if message[0] == pgwire.Bind {
			bound = texts
		}
		candidates[number], portals[number] = bound, prepared.TargetOf(message[0], message[pgwire.HeaderBytes:])
	}
	if _, err := s.conn.Write(slices.Concat(messages...)); err != nil {
		s.fail("%v", err)
	}
	for s.requests.Due() {
		kind, body, err := pgwire.ReadMessage(s.conn, 1<<20)
		if err != nil {
			s.fail("%v", err)
		}
		number := s.requests.Head()
		s.requests.Received(kind)
		s.table.Received(number, kind, body)
		if kind != pgwire.DataRow {
			continue
		}
		row, _ := pgwire.TextRow(body)
		ran, portal := "SELECT "+row[0], s.table.Confirmed(portals[number])
		if rows++; !slices.Contains(candidates[number], ran) || portal == nil || portal.text != ran {
			s.fail("the server has run %q; the candidates were %q, and the portal has %v", ran, candidates[number], portal)
		}
	}
	return rows
}

func (s *session) compare() {
	listed, _, err := script.RunOne(s.conn, `SELECT name, CASE WHEN from_sql THEN 'SELECT PREPARE' ELSE statement END
		FROM pg_prepared_statements WHERE name !~ '^quorate'`)
	if err != nil {
		s.fail("%v", err)
	}
	has := 0
	for range s.table.All() {
		has++
	}
	for _, row := range listed {
		if r := s.table.Confirmed(prepared.Target{Name: prepared.NameOf([]byte(row[0]))}); r == nil || r.text != row[1] {
			s.fail("the server has %q, and the table has %v", row, r)
		}
	}
	if has != len(listed) {
		s.fail("the table has %d statements, and the server has %q", has, listed)
	}
}

// A full table forgets statements without traits first, and never the traits of the others.
func TestBound(t *testing.T) {
	const rare, common, size = 1, 2, prepared.BytesMax / 100
	var table prepared.Table[*record]
	table.Put(1, &record{bytes: size, traits: rare})
	for name := range sqltext.Name(1000) {
		if table.Put(2+name, &record{bytes: size}); table.Bytes() > prepared.BytesMax {
			t.Fatalf("the table has %d bytes", table.Bytes())
		}
	}
	if table.Complete() || table.Forgotten() != 0 || table.Confirmed(prepared.Target{Name: 1}) == nil {
		t.Errorf("among plain statements, complete is %v and the traits %b are forgotten", table.Complete(), table.Forgotten())
	}
	for name := range sqltext.Name(1000) {
		table.Put(2000+name, &record{bytes: size, traits: common})
	}
	if table.Bytes() > prepared.BytesMax || table.Forgotten()&common == 0 || table.Forgotten()|table.Listed() != rare|common {
		t.Errorf("the table has %d bytes, lists the traits %b and has forgotten %b", table.Bytes(), table.Listed(), table.Forgotten())
	}
	table.Received(1, pgwire.CommandComplete, []byte("DEALLOCATE ALL\x00"))
	if !table.Complete() || table.Forgotten()|table.Listed() != 0 || table.Bytes() != 0 {
		t.Error("DEALLOCATE ALL has left something")
	}
}
