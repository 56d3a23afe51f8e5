package conversations

import (
	"cmp"
	"context"
	"fmt"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"net"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

const (
	// answerWithin bounds the wait for each message. The gateway may hold a request for 10 s at a transfer.
	answerWithin = 30 * time.Second
	// historyMax is how many exchanges a failure prints.
	historyMax = 12
)

// session is a client that has the same conversation with a gateway and with the plain server.
type session struct {
	world  *world
	random *rand.Rand
	title  string
	region string // of its gateway
	reads  bool   // it is on listen.postgres_read
	home   string // the schema by which the gateway chooses its shard
	table  string // only this session writes to it
	habit  style
	lasts  bool // for all rounds of its half

	gateway, plain *side

	// The gateway cannot see the arguments of an EXECUTE. So a session that moves has only one of these two.
	namesSettings bool // it passes the names of lasting settings as parameters
	preparesInSQL bool

	seriesDone int
	names      int
	prepared   []prepared
	nextSize   int // of the next statement; 0: it is drawn

	// The plain server's last answer has left these.
	status  byte
	failed  bool
	copying bool

	exchanges int
	history   []string
	broken    bool
}

// side is a connection that has logged in.
type side struct {
	conn     net.Conn
	front    *pgproto3.Frontend
	reported map[string]string
}

// reportedSettings are the settings that the sessions change, and that some version of PostgreSQL reports.
var reportedSettings = []string{"application_name", "search_path", "session_authorization", "is_superuser"}

func (s *session) port() string {
	if s.reads {
		return "gateway_read"
	}
	return "gateway"
}

func (s *session) connect(dsn string) *side {
	cfg, err := pgx.ParseConfig(dsn)
	if err != nil {
		s.failf("%v", err)
	}
	cfg.User, cfg.Password, cfg.RuntimeParams["search_path"] = role, password, s.home
	ctx, cancel := context.WithTimeout(s.world.t.Context(), answerWithin)
	defer cancel()
	conn, err := pgx.ConnectConfig(ctx, cfg)
	if err != nil {
		s.failf("%v", err)
	}
	socket := postgrestest.Socket(s.world.t, conn)
	c := &side{conn: socket, front: pgproto3.NewFrontend(socket, socket), reported: map[string]string{}}
	for _, name := range reportedSettings {
		c.reported[name] = conn.PgConn().ParameterStatus(name)
	}
	return c
}

func (s *session) close() {
	for _, c := range []*side{s.gateway, s.plain} {
		if c != nil {
			c.conn.Close()
		}
	}
}

// failf ends the goroutine of the session.
func (s *session) failf(format string, args ...any) {
	s.broken = true
	s.close() // its transaction would hold up a transfer
	s.world.t.Errorf("%s, exchange %d: %s\nits last exchanges:\n  %s\n%s", s.title, s.exchanges, fmt.Sprintf(format, args...),
		strings.Join(s.history, "\n  "), s.world.repetition())
	runtime.Goexit()
}

func (s *session) note(line string) {
	s.history = append(s.history[max(0, len(s.history)-historyMax+1):], line)
}

// round has the session talk, with one statement near a large bound, and one series if it lasts. Afterwards the session is idle.
func (s *session) round(large int, longSeries bool) {
	seriesAt, largeAt := s.random.IntN(stepsEach), s.random.IntN(stepsEach/2)
	if s.exchanges > 0 {
		s.showState()
	}
	for i := range stepsEach {
		if i == largeAt {
			s.nextSize = near(s.random, large)
		}
		if s.step(); i == seriesAt && s.lasts {
			s.series(longSeries)
		}
	}
	s.endTransaction()
}

// showState compares what the two sessions have, in a drawn order and size.
func (s *session) showState() {
	all := []statement{selecting(showSettings), selecting(showStatements), s.showRows()}
	for _, i := range s.random.Perm(len(all)) {
		s.exchange(query(s.sized(all[i]).sql))
	}
}

func (s *session) endTransaction() {
	if s.status != 'I' {
		s.exchange(query("COMMIT"))
	}
}

func encode(all messages) (b []byte) {
	for _, m := range all {
		b, _ = m.Encode(b) // only a message of gigabytes fails
	}
	return b
}

// exchange sends messages without waiting, and compares the answers. The plain server goes first, and shows how many there are.
func (s *session) exchange(parts ...messages) {
	all := slices.Concat(parts...)
	var sent []byte
	var ends []int
	for _, m := range all {
		sent, _ = m.Encode(sent)
		ends = append(ends, len(sent))
	}
	cuts := drawCuts(s.random, ends)
	s.exchanges++
	s.note(fmt.Sprintf("%c, %d bytes cut at %v: %s", s.status, len(sent), cuts, describeRequest(all)))
	s.world.countExchange(all, len(sent), len(cuts))

	var writing sync.WaitGroup
	defer writing.Wait() // failf closes the connections, which ends the writes
	writing.Go(func() { s.plain.write(sent, nil) })
	want := s.plainAnswer(all)
	writing.Go(func() { s.gateway.write(sent, cuts) })
	for i := range want {
		if got, _, err := s.gateway.receive(); err != nil {
			s.failf("no answer: %v\nwant %s\nafter %s", err, want[i], describeLast(want[:i]))
		} else if got != want[i] {
			s.failf("wrong answer\ngot  %s\nwant %s\nafter %s", got, want[i], describeLast(want[:i]))
		}
	}
}

// plainAnswer reads until the plain server needs more of the client.
func (s *session) plainAnswer(sent messages) (answer []string) {
	readies, results, hasRows := 0, 0, false
	for _, m := range sent {
		switch m.(type) {
		case *pgproto3.Query, *pgproto3.Sync, *pgproto3.FunctionCall:
			readies++
		case *pgproto3.Parse, *pgproto3.Bind, *pgproto3.Describe, *pgproto3.Execute, *pgproto3.Close:
			results++
		case *pgproto3.CopyDone, *pgproto3.CopyFail:
			hasRows = true
		}
	}
	if s.copying {
		readies = 1
	}
	synced := readies > 0
	s.failed, s.copying = false, false
	for synced && readies > 0 || !synced && results > 0 && !s.failed {
		text, m, err := s.plain.receive()
		if err != nil {
			s.failf("the plain server gives no answer: %v\nafter %s", err, describeLast(answer))
		}
		answer = append(answer, text)
		switch m := m.(type) {
		case *pgproto3.ReadyForQuery:
			readies, s.status = readies-1, m.TxStatus
		case *pgproto3.ErrorResponse:
			s.failed = true
			s.world.count("errors")
		case *pgproto3.CopyInResponse:
			if s.world.count("COPY"); !hasRows {
				s.copying = true
				return answer
			}
		case *pgproto3.ParseComplete, *pgproto3.BindComplete, *pgproto3.CloseComplete, *pgproto3.RowDescription, *pgproto3.NoData,
			*pgproto3.CommandComplete, *pgproto3.EmptyQueryResponse, *pgproto3.PortalSuspended:
			results--
		}
	}
	return answer
}

// write pauses at each cut. The reader learns of a failure.
func (c *side) write(b []byte, cuts []int) {
	from := 0
	for _, to := range cuts {
		_, _ = c.conn.Write(b[from:to])
		from = to
		time.Sleep(piecePause)
	}
	_, _ = c.conn.Write(b[from:])
}

// receive returns the next message, and a text that must be equal on both sides. Reports of settings count at ReadyForQuery.
func (c *side) receive() (string, pgproto3.BackendMessage, error) {
	for {
		_ = c.conn.SetReadDeadline(time.Now().Add(answerWithin))
		received, err := c.front.Receive()
		if err != nil {
			return "", nil, err
		}
		switch m := received.(type) {
		case *pgproto3.ParameterStatus:
			c.reported[m.Name] = m.Value
			maps.DeleteFunc(c.reported, func(name, _ string) bool { return !slices.Contains(reportedSettings, name) })
			continue
		case *pgproto3.ReadyForQuery:
			return fmt.Sprintf("Z %c %v", m.TxStatus, c.reported), m, nil
		case *pgproto3.ErrorResponse:
			return describeError(m), m, nil
		case *pgproto3.NoticeResponse:
			return describeError((*pgproto3.ErrorResponse)(m)), m, nil
		case *pgproto3.RowDescription:
			for i := range m.Fields {
				m.Fields[i].TableOID = 0 // each server has its own
			}
		}
		b, err := received.Encode(nil)
		if err != nil {
			return "", nil, err
		}
		return fmt.Sprintf("%c %s", b[0], short(string(b[5:]))), received, nil
	}
}

// describeError leaves out the hint, which the gateway may add.
func describeError(m *pgproto3.ErrorResponse) string {
	return fmt.Sprintf("%s %s at %d %s %s", m.Severity, m.Code, m.Position, short(m.Message), short(m.Detail))
}

// short quotes a text. A long text is shown by its ends, its length and its checksum.
func short(text string) string {
	const end = 110
	if len(text) <= 3*end {
		return fmt.Sprintf("%q", text)
	}
	return fmt.Sprintf("%q…%q (%d bytes, %x)", text[:end], text[len(text)-end:], len(text), crc32.ChecksumIEEE([]byte(text)))
}

func describeLast(answer []string) string {
	return fmt.Sprintf("%d messages: %s", len(answer), strings.Join(answer[max(0, len(answer)-6):], ", "))
}

func describeRequest(all messages) string {
	const shownMax = 30
	var parts []string
	for _, m := range all[:min(len(all), shownMax)] {
		part := strings.TrimPrefix(fmt.Sprintf("%T", m), "*pgproto3.")
		switch m := m.(type) {
		case *pgproto3.Query:
			part += " " + short(m.String)
		case *pgproto3.Parse:
			part += fmt.Sprintf(" %.10s %s", cmp.Or(m.Name, "-"), short(m.Query))
		case *pgproto3.Bind:
			part += fmt.Sprintf(" %.10s to %.10s", cmp.Or(m.PreparedStatement, "-"), cmp.Or(m.DestinationPortal, "-"))
			for _, value := range m.Parameters {
				part += " " + short(string(value))
			}
		case *pgproto3.Execute:
			part += fmt.Sprintf(" %.10s %d", cmp.Or(m.Portal, "-"), m.MaxRows)
		case *pgproto3.Close:
			part += fmt.Sprintf(" %c %.10s", m.ObjectType, cmp.Or(m.Name, "-"))
		}
		parts = append(parts, part)
	}
	if len(all) > shownMax {
		parts = append(parts, fmt.Sprintf("and %d more", len(all)-shownMax))
	}
	return strings.Join(parts, ", ")
}
