package capture

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"quorate/replication/entry"
	"quorate/replication/ownname"
)

// postgresEpoch is the time from which PostgreSQL's protocol counts microseconds.
var postgresEpoch = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)

func wireTime(b []byte) time.Time {
	return postgresEpoch.Add(time.Duration(int64(binary.BigEndian.Uint64(b))) * time.Microsecond)
}

var errShort = errors.New("message cut short")

// decoder follows the messages of one stream, and calls the Handler. It parses them
// only as far as necessary; rows stay as they arrived.
type decoder struct {
	handler          Handler
	fragmentBytesMax int
	xids             xidExtender
	builder          *entry.Builder
	local            map[uint32]bool   // relations of Quorate's own schema
	positions        uint32            // of these, the one that replay of a shard moves with every batch
	schemas          map[uint32]string // of the other relations
	attempts         *atomic.Uint64    // has that of the last transaction in fragments or pieces
	handed           entry.LSN         // everything up to here was passed to the Handler
	proposed         entry.LSN         // the end of the last commit passed to Handler.Entry
	proposals        uint64            // the number of such commits
	authentic        func(xid uint64, content []byte) bool
	unawaited        func()
	wantsSnapshot    func()
	addsKeys         func(end entry.LSN, replayed bool)
	oneLog           func(schema, other string) bool
	torn             func(b Begin, other string)
	foreign          func(schema string, secondary bool) // called for transactions that replay wrote here; may be nil
	clock            serverClock
	holdups          holdups
	blocks           blocks

	tx transaction
}

// transaction is the one being received.
type transaction struct {
	open        bool
	begin       Begin
	replayed    bool
	hasOrigin   bool         // an application's
	changed     bool         // replay wrote it, and it changed a table of the application
	noted       bool         // replay wrote it, and it changed one of Quorate's tables
	secondary   bool         // replay wrote it for a shard beside main, whose position it moved
	disposition Disposition  // zero until a change is kept that says which log it belongs in
	settings    bool         // the session's settings were kept, and make an entry even if nothing else follows
	needsRows   bool         // they make none: see entry.OnlyWithRowsPrefix
	mark        *messageMark // the last one; nil: messages of applications are dropped
	relation    uint32       // of the last change
	torn        bool
	tornBy      string // the schema of a second log
	unawaited   bool
	addsKeys    bool
	trace       entry.Trace
	tag         entry.Tag
	fragments   uint32
	attempt     uint64 // of these
}

func newDecoder(h Handler, fragmentBytesMax int, newestXid, attempt uint64) *decoder {
	builder, attempts := entry.NewBuilder(), new(atomic.Uint64)
	attempts.Store(attempt)
	return &decoder{
		handler: h, fragmentBytesMax: fragmentBytesMax,
		xids: xidExtender{newest: newestXid}, attempts: attempts,
		builder: builder, local: make(map[uint32]bool), schemas: make(map[uint32]string),
		holdups: holdups{names: make(map[uint32]string), received: time.Now()},
		blocks:  blocks{running: make(map[uint32]*running), whole: builder, begun: make(chan struct{}, 1)},
	}
}

// message processes one pgoutput message, and may change its bytes.
func (d *decoder) message(ctx context.Context, m []byte) error {
	if len(m) == 0 {
		return errors.New("empty message")
	}
	if d.blocks.current != nil && m[0] != 'O' && m[0] != 'E' {
		return d.inBlock(ctx, m)
	}
	return d.dispatch(ctx, m)
}

// dispatch processes a message in the form of protocol version 1, or one that frames a running transaction.
func (d *decoder) dispatch(ctx context.Context, m []byte) error {
	var err error
	switch m[0] {
	case 'B':
		err = d.onBegin(m)
	case 'O':
		err = d.onOrigin(m)
	case 'R':
		err = d.onRelation(m)
	case 'I', 'U', 'D', 'T':
		err = d.onChange(ctx, m)
	case 'M':
		err = d.onLogicalMessage(ctx, m)
	case 'C':
		err = d.onCommit(ctx, m)
	case 'S':
		err = d.onBlockStart(ctx, m)
	case 'E':
		err = d.onBlockStop(ctx)
	case 'A':
		err = d.onAbort(ctx, m)
	case 'c':
		err = d.onRunningCommit(ctx, m)
	case 'Y': // type names stay out of bodies, see package entry
	default:
		return fmt.Errorf("message of type %q is not of protocol version 1 or 2", m[0])
	}
	if _, atCommit := errors.AsType[*AtCommitError](err); atCommit {
		return err
	}
	if err != nil {
		return fmt.Errorf("message %q in transaction %d: %w", m[0], d.tx.begin.Xid, err)
	}
	return nil
}

// keepalive processes the server's statement that everything up to walEnd was sent.
// Within a transaction that means nothing, because its commit may end later.
func (d *decoder) keepalive(ctx context.Context, walEnd entry.LSN) error {
	if d.tx.open || walEnd <= d.handed {
		return nil
	}
	d.handed = walEnd
	return d.handler.Position(ctx, walEnd)
}

func (d *decoder) onBegin(m []byte) error {
	if d.tx.open {
		return errors.New("transaction begins within another")
	}
	if len(m) != 21 {
		return errShort
	}
	d.tx = transaction{open: true, begin: Begin{
		Xid:        d.xids.extend(binary.BigEndian.Uint32(m[17:])),
		CommitLSN:  entry.LSN(binary.BigEndian.Uint64(m[1:])),
		CommitTime: wireTime(m[9:]),
	}}
	d.builder.Begin()
	d.holdups.begin()
	return nil
}

func (d *decoder) onOrigin(m []byte) error {
	if !d.tx.open || len(m) < 10 {
		return errShort
	}
	d.tx.replayed = ownname.IsOrigin(m[9 : len(m)-1])
	d.tx.hasOrigin = !d.tx.replayed
	if d.tx.replayed && d.tx.disposition != 0 {
		return errors.New("origin after a change was kept")
	}
	return nil
}

func (d *decoder) onRelation(m []byte) error {
	if len(m) < 6 {
		return errShort
	}
	id := binary.BigEndian.Uint32(m[1:])
	schema, rest, ok := bytes.Cut(m[5:], []byte{0})
	if !ok {
		return errShort
	}
	if string(schema) == entry.LocalSchema {
		d.local[id] = true
		if bytes.HasPrefix(rest, []byte("position\x00")) {
			d.positions = id
		}
		return nil
	}
	delete(d.local, id)
	d.schemas[id] = string(schema)
	name, _, _ := bytes.Cut(rest, []byte{0})
	d.holdups.names[id] = string(schema) + "." + string(name)
	return d.builder.Define(m)
}

func (d *decoder) onChange(ctx context.Context, m []byte) error {
	if !d.tx.open || len(m) < 6 {
		return errShort
	}
	if d.tx.replayed {
		id := m[1:5]
		if m[0] == 'T' && len(m) >= 10 {
			id = m[6:10]
		}
		switch relation := binary.BigEndian.Uint32(id); {
		case relation == d.positions:
			d.tx.secondary = true
		case d.local[relation]:
			d.tx.noted = true
		case !d.tx.changed:
			d.tx.begin.Schema, d.tx.changed = d.schemas[relation], true
		}
		return nil
	}
	if m[0] == 'T' {
		if m = d.withoutLocal(m); m == nil {
			return nil
		}
	} else if len(d.local) > 0 && d.local[binary.BigEndian.Uint32(m[1:])] {
		return nil
	}
	if m[0] == 'T' {
		for ids := m[6:]; len(ids) >= 4; ids = ids[4:] {
			d.belongs(binary.BigEndian.Uint32(ids))
		}
	} else if id := binary.BigEndian.Uint32(m[1:]); id != d.tx.relation || d.tx.disposition == 0 {
		d.belongs(id)
		d.tx.relation = id
		d.holdups.change(id)
	}
	return d.keep(ctx, m)
}

// belongs decides in which log the transaction belongs, by its first change, and notices a
// later one that belongs in another.
func (d *decoder) belongs(relation uint32) { d.isIn(d.schemas[relation]) }

func (d *decoder) isIn(schema string) {
	if d.tx.disposition == 0 {
		d.tx.begin.Schema = schema
		d.begin()
		return
	}
	if d.oneLog == nil || d.tx.torn || schema == d.tx.begin.Schema || d.oneLog(d.tx.begin.Schema, schema) {
		return
	}
	d.tx.torn, d.tx.tornBy, d.tx.disposition = true, schema, Digest
	if d.blocks.current == nil { // otherwise only if it commits
		d.torn(d.tx.begin, schema)
	}
}

// begin asks the Handler what to do with the transaction. For a running one that is put off until its commit.
func (d *decoder) begin() {
	if d.blocks.current != nil {
		d.tx.disposition = Propose
		return
	}
	d.tx.begin.Times = d.clock.timesOf(d.tx.begin.CommitTime, time.Now())
	d.tx.disposition = d.handler.Begin(d.tx.begin)
	if d.tx.disposition != Propose && d.tx.disposition != Digest {
		panic(fmt.Sprintf("capture: disposition %d", d.tx.disposition))
	}
}

// withoutLocal returns a Truncate without Quorate's own tables; nil if it names no
// others.
func (d *decoder) withoutLocal(m []byte) []byte {
	ids := m[6:]
	if len(d.local) == 0 || len(ids)%4 != 0 {
		return m
	}
	var kept []byte
	for ; len(ids) > 0; ids = ids[4:] {
		if !d.local[binary.BigEndian.Uint32(ids)] {
			kept = append(kept, ids[:4]...)
		}
	}
	switch len(kept) {
	case 0:
		return nil
	case len(m) - 6:
		return m
	}
	out := binary.BigEndian.AppendUint32([]byte{'T'}, uint32(len(kept)/4))
	return append(append(out, m[5]), kept...)
}

func (d *decoder) onLogicalMessage(ctx context.Context, m []byte) error {
	lm, err := entry.ParseMessage(m)
	if err != nil {
		return err
	}
	if lm.Transactional && d.tx.replayed && !d.tx.changed && string(lm.Prefix) == entry.UnpublishedPrefix {
		d.tx.begin.Schema, d.tx.changed = string(lm.Content), true // it stands for the rows
	}
	if lm.Transactional && string(lm.Prefix) == entry.KeysPrefix {
		d.tx.addsKeys = true
	}
	if d.wantsSnapshot != nil && string(lm.Prefix) == entry.WantsSnapshotPrefix {
		d.wantsSnapshot()
	}
	// A message outside a transaction exists even if the transaction that sent it was
	// aborted, so it is not part of the database's history.
	if !lm.Transactional || d.tx.replayed {
		return nil
	}
	if !d.tx.open {
		return errors.New("transactional message outside a transaction")
	}
	if string(lm.Prefix) == entry.TracePrefix {
		if t, ok := parseTraceparent(lm.Content); ok {
			d.tx.trace = t
		}
		return nil
	}
	if string(lm.Prefix) == entry.TagPrefix {
		if tag, ok := entry.ParseTag(string(lm.Content)); ok {
			d.tx.tag = cmp.Or(d.tx.tag, tag)
		}
		return nil
	}
	if string(lm.Prefix) == entry.OnlyWithRowsPrefix {
		d.tx.needsRows = true
	}
	if string(lm.Prefix) == entry.UnawaitedPrefix {
		d.tx.unawaited = true
	}
	if !bytes.HasPrefix(lm.Prefix, []byte(entry.ReservedPrefix)) {
		return d.onApplicationMessage(ctx, m)
	}
	if !isSigned(lm.Prefix) {
		return nil // our own bookkeeping changes no database
	}
	if d.authentic != nil && !d.authentic(d.tx.begin.Xid, lm.Content) {
		// Any user can send a message. None of our functions sent this one, so nothing
		// happened here that other regions would have to repeat.
		return nil
	}
	if string(lm.Prefix) == entry.SignedTagPrefix {
		d.tx.tag = cmp.Or(d.tx.tag, parseTag(lm.Content)) // the first one: a client may change the setting
		return nil
	}
	if string(lm.Prefix) == entry.OriginPrefix {
		return d.onOriginChange(ctx, lm.Content)
	}
	if string(lm.Prefix) == entry.MessagesPrefix {
		return d.onMessageMark(lm.Content)
	}
	if string(lm.Prefix) == entry.SessionPrefix {
		d.tx.settings = !d.tx.needsRows // they go where the rows after them go
		return d.builder.Add(m)
	}
	if string(lm.Prefix) != entry.GeneratedPrefix {
		d.isIn(schemaOf(string(lm.Prefix), lm.Content))
	} else if d.tx.disposition == 0 {
		return nil // it goes where its row has gone, and there was none
	}
	return d.keep(ctx, m)
}

// isSigned reports whether quorate.send writes the messages with a prefix.
func isSigned(prefix []byte) bool {
	switch string(prefix) {
	case entry.SignedTagPrefix, entry.GeneratedPrefix, entry.SnapshotPrefix, entry.DDLPrefix:
		return true
	}
	return bytes.HasPrefix(prefix, []byte(entry.CommandPrefix))
}

// schemaOf returns the schema that a message is about; empty if it is about all of them, or
// cannot be read: replay reports that better.
func schemaOf(prefix string, content []byte) string {
	var about struct {
		Schema string
		Table  struct{ Schema string }
	}
	switch prefix {
	case entry.ContentsPrefix:
		content, _, _ = bytes.Cut(content, []byte{'\n'}) // rows follow
	case entry.DDLPrefix, entry.VerifyPrefix, entry.AnalyzePrefix, entry.TruncatedPrefix, entry.UnfinishedPrefix, entry.SequencePrefix:
	default:
		return ""
	}
	if json.Unmarshal(content, &about) != nil {
		return ""
	}
	return cmp.Or(about.Schema, about.Table.Schema)
}

// keep adds a message to the body, and passes on a fragment when the body exceeds the
// size of an entry. It never copies more than that at once: whenever Go's runtime stops
// all goroutines, it waits for such a copy, and with a row of some hundred megabytes that
// would take longer than the leader's lease.
func (d *decoder) keep(ctx context.Context, m []byte) error {
	if err := d.builder.Announce(m); err != nil {
		return err
	}
	for len(m) > 0 {
		n := min(len(m), d.fragmentBytesMax)
		d.builder.Write(m[:n])
		m = m[n:]
		if err := d.split(ctx); err != nil {
			return err
		}
	}
	return nil
}

// split passes on fragments until the rest of the body fits into an entry.
func (d *decoder) split(ctx context.Context) error {
	if r := d.blocks.current; r != nil {
		return d.sendPieces(ctx, r)
	}
	for len(d.builder.Body()) > d.fragmentBytesMax {
		if err := d.fragment(ctx, d.builder.Body()[:d.fragmentBytesMax]); err != nil {
			return err
		}
		d.builder.Take(d.fragmentBytesMax)
	}
	return nil
}

func (d *decoder) fragment(ctx context.Context, body []byte) error {
	if d.tx.disposition == Digest || len(body) == 0 {
		return nil
	}
	if d.tx.fragments == 0 {
		d.tx.attempt = d.attempts.Add(1)
	}
	d.tx.fragments++
	return d.handler.Entry(ctx, entry.Payload{
		Type:     entry.TypeFragment,
		Header:   entry.Header{Xid: d.tx.begin.Xid, Checksum: entry.Checksum(0, body), BodyBytes: uint64(len(body))},
		Attempt:  d.tx.attempt,
		Fragment: d.tx.fragments,
		Body:     body,
	})
}

func (d *decoder) onCommit(ctx context.Context, m []byte) error {
	if !d.tx.open || len(m) != 26 {
		return errShort
	}
	return d.commit(ctx, entry.LSN(binary.BigEndian.Uint64(m[10:])))
}

// commit passes on the transaction, whose commit record ends at a position.
func (d *decoder) commit(ctx context.Context, end entry.LSN) error {
	if end <= d.handed {
		// This commit may be confirmed already: to continue would let it pass without
		// being logged.
		return fmt.Errorf("commit ends at %s, but the server said that everything up to %s was sent", end, d.handed)
	}
	d.decide()
	if d.tx.disposition != 0 && d.tx.mark != nil {
		if err := d.split(ctx); err != nil {
			return err
		}
	}
	tx := d.tx
	d.tx = transaction{}
	d.handed = end
	d.reportReplayed(&tx)
	if tx.addsKeys && d.addsKeys != nil { // The blocks of a replayed transaction may not have named its origin.
		d.addsKeys(end, tx.disposition == 0)
	}
	if tx.disposition == 0 {
		return d.handler.Position(ctx, end)
	}
	h := entry.Header{
		Xid: tx.begin.Xid, EndLSN: end, CommitTime: tx.begin.CommitTime, Trace: tx.trace, Tag: tx.tag, HasOrigin: tx.hasOrigin,
		Checksum: d.builder.Checksum(), Changes: d.builder.Changes(), BodyBytes: d.builder.Bytes(),
	}
	if tx.disposition == Digest {
		h.HasMessages = d.builder.HasMessages()
		return d.handler.Digest(ctx, h)
	}
	if tx.unawaited && d.unawaited != nil {
		d.unawaited() // only now: the message may have come before Handler.Begin
	}
	d.proposed = end
	d.proposals++
	d.holdups.commit(h, tx.fragments > 0)
	if tx.fragments == 0 {
		return d.handler.Entry(ctx, entry.Payload{Type: entry.TypeTransaction, Header: h, Body: d.builder.Body()})
	}
	d.tx = tx // the last fragment belongs to it
	err := d.fragment(ctx, d.builder.Body())
	count := d.tx.fragments
	d.tx = transaction{}
	if err != nil {
		return err
	}
	return d.handler.Entry(ctx, entry.Payload{Type: entry.TypeCommit, Header: h, Attempt: tx.attempt, Fragment: count})
}

// decide finds the log of a transaction that ends with nothing but messages.
func (d *decoder) decide() {
	if d.tx.disposition == 0 && d.tx.mark != nil && d.tx.mark.Schema != nil {
		d.isIn(*d.tx.mark.Schema)
	}
	if d.tx.disposition == 0 && d.tx.settings {
		d.begin()
	}
}

// reportReplayed tells Peek's caller where a replayed transaction has written. In main's log, a change of
// Quorate's own tables may be the only trace of a schema change. No other log changes anything of main.
func (d *decoder) reportReplayed(tx *transaction) {
	if d.foreign == nil {
		return
	}
	if tx.changed {
		d.foreign(tx.begin.Schema, tx.secondary)
	}
	if tx.noted && !tx.secondary {
		d.foreign("", false)
	}
}
