package walsend

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/capture"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/feed"
)

var (
	shared    = postgrestest.Shared{Settings: map[string]string{"fsync": "off", "max_replication_slots": "40"}}
	databases atomic.Int32
)

func TestMain(m *testing.M) { postgrestest.Run(m, &shared) }

const ownIncarnation = 1

// publisher is a database that leads, and a log of what capture reads there.
type publisher struct {
	t      *testing.T
	name   string
	own    *pgx.Conn // the sidecar's
	client *pgx.Conn
	from   Position // before the first entry
	log    *memoryLog
	terms  int64
}

// newPublisher runs the statements before the log begins.
func newPublisher(t *testing.T, statements ...string) *publisher {
	t.Helper()
	p := &publisher{t: t, name: fmt.Sprintf("db%d", databases.Add(1))}
	admin := postgrestest.Connect(t, shared.Server(t), "postgres")
	postgrestest.Exec(t, admin, "CREATE DATABASE "+p.name)
	p.own, p.client = p.connect(), p.connect()
	postgrestest.Exec(t, p.own, "SET application_name = 'quorate'")
	if err := catalog.Install(t.Context(), p.own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	p.openTerm()
	p.exec(statements...)
	postgrestest.Exec(t, p.own, "SELECT pg_create_logical_replication_slot(current_database(), 'pgoutput')")
	t.Cleanup(func() { _, _ = admin.Exec(context.Background(), "SELECT pg_drop_replication_slot($1)", p.name) })
	p.from.Facts = p.facts()
	return p
}

func (p *publisher) connect() *pgx.Conn { return postgrestest.Connect(p.t, shared.Server(p.t), p.name) }

func (p *publisher) exec(statements ...string) {
	p.t.Helper()
	postgrestest.Exec(p.t, p.client, statements...)
}

func (p *publisher) openTerm() {
	p.t.Helper()
	p.terms++
	if err := catalog.OpenTerm(p.t.Context(), p.own, "main", catalog.Opening{Counter: p.terms, Replica: 1}); err != nil {
		p.t.Fatal(err)
	}
}

func (p *publisher) facts() *Facts {
	p.t.Helper()
	f, err := ReadFacts(p.t.Context(), p.own)
	if err != nil {
		p.t.Fatal(err)
	}
	return f
}

// capture fills the log with everything that was committed.
func (p *publisher) capture() {
	p.t.Helper()
	p.log = &memoryLog{}
	cfg := capture.Config{ReplicationSlot: p.name, Publication: catalog.DefaultPublication, Handler: p.log, FragmentBytesMax: 8192}
	if err := capture.Peek(p.t.Context(), p.own, cfg, nil); err != nil {
		p.t.Fatal(err)
	}
}

// requireFactsInLog checks that the log leads to the facts that the catalogs have.
func (p *publisher) requireFactsInLog() {
	p.t.Helper()
	end, err := Advance(p.t.Context(), p.log, p.from, p.log.last)
	if err != nil {
		p.t.Fatal(err)
	}
	want := p.facts()
	want.gone = end.Facts.gone // the catalogs do not know them
	if bytes.Equal(end.Facts.Encode(), want.Encode()) {
		return
	}
	for name, t := range want.tables {
		p.t.Logf("%s: the log has %+v, the catalogs %+v", name, end.Facts.tables[name], t)
	}
	p.t.Fatalf("the log has other facts than the catalogs: %d tables and %d", len(end.Facts.tables), len(want.tables))
}

func (p *publisher) config() Config {
	return Config{
		From: p.from, Source: p.log, End: func() uint64 { return p.log.last },
		Server: p.connect(), Incarnation: ownIncarnation, Role: "postgres", Confirm: func(Position) {},
	}
}

// memoryLog is a capture.Handler and then a feed.Source. Every transaction is followed by a slot
// without an item.
type memoryLog struct {
	items     []feed.Item
	last      uint64
	fragments [][]byte
	pieces    []feed.Item // the fragments of all transactions
}

func (l *memoryLog) Begin(capture.Begin) capture.Disposition    { return capture.Propose }
func (l *memoryLog) Digest(context.Context, entry.Header) error { return nil }
func (l *memoryLog) Position(context.Context, entry.LSN) error  { return nil }
func (l *memoryLog) Drained(context.Context) error              { return nil }

func (l *memoryLog) Entry(_ context.Context, p entry.Payload) error {
	l.last++
	p.Body = bytes.Clone(p.Body)
	if p.Type == entry.TypeFragment {
		l.fragments, l.pieces = append(l.fragments, p.Body), append(l.pieces, feed.Item{Slot: l.last, Payload: p})
		return nil
	}
	fragments := l.fragments
	l.items = append(l.items, feed.Item{Slot: l.last, Incarnation: ownIncarnation, Payload: p, Fragments: func(yield func([]byte) error) error {
		for _, body := range fragments {
			lent := bytes.Clone(body)
			if err := yield(lent); err != nil {
				return err
			}
			clear(lent)
		}
		return nil
	}})
	l.fragments = nil
	l.last++
	return nil
}

func (l *memoryLog) Read(ctx context.Context, from uint64) (feed.Batch, error) {
	if from > l.last {
		<-ctx.Done()
		return feed.Batch{}, ctx.Err()
	}
	b := feed.Batch{Next: min(from+25, l.last+1)}
	for _, item := range slices.Concat(l.items, l.pieces) {
		if from <= item.Slot && item.Slot < b.Next {
			b.Items = append(b.Items, item)
		}
	}
	slices.SortFunc(b.Items, func(a, b feed.Item) int { return cmp.Compare(a.Slot, b.Slot) })
	return b, nil
}

// consumer is the client's end of a stream.
type consumer struct {
	t     *testing.T
	conn  net.Conn
	ended func() error // waits for Stream to return
}

func consume(t *testing.T, command StartReplication, cfg Config) *consumer {
	ours, theirs := net.Pipe()
	_ = ours.SetDeadline(time.Now().Add(2 * time.Minute))
	result := make(chan error, 1)
	go func() {
		result <- Stream(t.Context(), theirs, command, cfg)
		theirs.Close()
	}()
	c := &consumer{t: t, conn: ours, ended: sync.OnceValue(func() error { return <-result })}
	t.Cleanup(func() {
		ours.Close()
		_ = c.ended()
	})
	return c
}

// received is a keepalive if it has no data.
type received struct {
	lsn       LSN
	data      []byte
	wantReply bool
}

// next returns the next XLogData or keepalive, and false when the stream has ended.
func (c *consumer) next() (received, bool) {
	c.t.Helper()
	for {
		var head [5]byte
		_, err := io.ReadFull(c.conn, head[:])
		body := make([]byte, max(binary.BigEndian.Uint32(head[1:]), 4)-4)
		if err == nil {
			_, err = io.ReadFull(c.conn, body)
		}
		switch {
		case errors.Is(err, io.EOF):
			return received{}, false
		case err != nil:
			c.t.Fatal(err)
		case head[0] == 'd' && body[0] == 'k':
			return received{lsn: LSN(binary.BigEndian.Uint64(body[1:])), wantReply: body[17] != 0}, true
		case head[0] == 'd':
			return received{lsn: LSN(binary.BigEndian.Uint64(body[1:])), data: body[25:]}, true
		}
	}
}

func (c *consumer) write(kind byte, body []byte) {
	c.t.Helper()
	if _, err := c.conn.Write(append(binary.BigEndian.AppendUint32([]byte{kind}, uint32(len(body)+4)), body...)); err != nil {
		c.t.Fatal(err)
	}
}

func (c *consumer) report(flushed LSN) {
	c.t.Helper()
	c.write('d', append(appendLSN(appendLSN(appendLSN(appendLSN([]byte{'r'}, flushed), flushed), flushed), 0), 0))
}

// readThrough returns the XLogData up to a keepalive for a slot, or to the end of the stream. It
// checks the order of positions.
func (c *consumer) readThrough(slot uint64) (data []received, reached bool) {
	c.t.Helper()
	var closed LSN // by a keepalive or a commit
	for {
		m, ok := c.next()
		switch {
		case !ok:
			return data, false
		case m.data == nil && m.lsn >= End(slot):
			return data, true
		case m.data == nil:
			closed = max(closed, m.lsn)
			continue
		case m.lsn != 0 && m.lsn <= closed:
			c.t.Fatalf("message %q at %s, although everything up to %s was said to be sent", m.data[0], m.lsn, closed)
		case m.data[0] == 'C':
			closed = m.lsn
		}
		data = append(data, m)
	}
}

// finish ends the stream as a client does.
func (c *consumer) finish() error {
	c.t.Helper()
	c.write('c', nil)
	for more := true; more; {
		_, more = c.next()
	}
	return c.ended()
}

// stream returns all that a stream sends, and the error with which it ends.
func (p *publisher) stream(command StartReplication, cfg Config) ([]received, error) {
	p.t.Helper()
	c := consume(p.t, command, cfg)
	defer cfg.Server.Close(p.t.Context())
	data, reached := c.readThrough(p.log.last)
	if !reached {
		return data, c.ended()
	}
	return data, c.finish()
}

// transcript writes messages of pgoutput as text, without positions and OIDs of tables. Each change
// has the description that its table had then, because a server may repeat those at will. It leaves out
// Quorate's tables and messages if told to, and transactions that have nothing else.
func transcript(messages []received, withoutOurs bool) []string {
	var lines []string
	tables, types := make(map[uint32]string), make(map[uint32]string)
	for _, m := range messages {
		b := m.data[1:]
		var line string
		switch kind := m.data[0]; kind {
		case 'B':
			line = fmt.Sprintf("B xid %d at %d", binary.BigEndian.Uint32(b[16:]), binary.BigEndian.Uint64(b[8:]))
		case 'C':
			if lines[len(lines)-1][0] == 'B' && withoutOurs {
				lines = lines[:len(lines)-1]
				continue
			}
			line = fmt.Sprintf("C %d at %d", b[0], binary.BigEndian.Uint64(b[17:]))
		case 'Y':
			types[binary.BigEndian.Uint32(b)] = strings.ReplaceAll(string(b[4:len(b)-1]), "\x00", ".")
			continue
		case 'R':
			r, _ := entry.NewRelationCache().Relation(m.data)
			tables[r.ID] = fmt.Sprintf("%s.%s %c", r.Schema, r.Name, r.Identity)
			for _, c := range r.Columns {
				tables[r.ID] += fmt.Sprintf(" %v%s", c, types[c.TypeOID])
			}
			continue
		case 'T':
			line = fmt.Sprintf("T %d", b[4])
			for oid := range slices.Chunk(b[5:], 4) {
				line += " " + tables[binary.BigEndian.Uint32(oid)]
			}
		case 'M':
			line = fmt.Sprintf("M %s", bytes.ReplaceAll(b[9:], []byte{0}, []byte{' '}))
		default:
			line = fmt.Sprintf("%c %s: %q", kind, tables[binary.BigEndian.Uint32(b)], b[4:])
		}
		if !withoutOurs || !strings.HasPrefix(line[2:], "quorate.") {
			lines = append(lines, line)
		}
	}
	return lines
}

// changes lists the kind and the table of each change.
func changes(messages []received) string {
	var list []string
	for _, line := range transcript(messages, false) {
		if words := strings.Fields(line); words[0] == "T" {
			list = append(list, "T "+words[2])
		} else if words[0] != "B" && words[0] != "C" {
			list = append(list, words[0]+" "+words[1])
		}
	}
	return strings.Join(list, ", ")
}

func requireCode(t *testing.T, err error, code string) {
	t.Helper()
	if e, ok := errors.AsType[*Error](err); !ok || e.Code != code {
		t.Fatalf("got %v, want SQLSTATE %s", err, code)
	}
}
