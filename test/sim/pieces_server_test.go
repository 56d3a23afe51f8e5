package sim

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"time"

	"quorate/replication/capture"
	"quorate/replication/entry"
)

// change is a record of the WAL that a transaction writes before its commit.
type change struct {
	tx      *transaction
	xid     uint64    // of the transaction, or of a subtransaction
	at      entry.LSN // where it begins
	message []byte    // of pgoutput; nil: xid is rolled back
}

// wire encodes a pgoutput message.
func wire(kind byte, fields ...any) []byte {
	m := []byte{kind}
	for _, field := range fields {
		var err error
		if m, err = binary.Append(m, binary.BigEndian, field); err != nil {
			panic(err)
		}
	}
	return m
}

// relation describes the only table of a schema, which has one column of type text.
func relation(schema int) []byte {
	return wire('R', uint32(1+schema), []byte(shardSchema[schema]+"\x00t\x00d"), uint16(1), []byte("\x01v\x00"), uint32(25), int32(-1))
}

// savepoint is an open subtransaction, and how many changes precede it.
type savepoint struct {
	xid     uint64
	changes int
}

func (db *database) walEnd() entry.LSN { return entry.LSN(len(db.wal) * recordBytes) }

func (db *database) log(t *transaction, xid uint64, message []byte) change {
	ch := change{tx: t, xid: xid, at: db.walEnd(), message: message}
	db.changes[ch.at], t.hasWAL = ch, true
	db.write(nil)
	return ch
}

func (t *transaction) add(message []byte) {
	xid := t.xid
	if n := len(t.savepoints); n > 0 {
		xid = t.savepoints[n-1].xid
	}
	t.changes = append(t.changes, t.db.log(t, xid, message))
}

// insert writes a row that equals no other.
func (t *transaction) insert(padding int) {
	value := fmt.Sprintf("%d@%d%s", t.id, t.db.walEnd(), strings.Repeat(".", padding))
	t.add(wire('I', uint32(1+t.shard), byte('N'), uint16(1), byte('t'), uint32(len(value)), []byte(value)))
}

func (t *transaction) alter() {
	content := fmt.Appendf(nil, `{"Schema":%q}`, t.schema())
	t.add(wire('M', byte(1), uint64(t.db.walEnd()+recordBytes), []byte(entry.DDLPrefix+"\x00"), uint32(len(content)), content))
}

// work runs some statements of a transaction, and then commits it.
func (c *cluster) work(r *region, t *transaction, statements int) {
	if t.ended {
		return
	}
	defer r.wake()
	db, rng, open := t.db, c.w.rng, len(t.savepoints)
	switch n := rng.IntN(50); {
	case t.ddl && len(t.changes) == 0:
		t.alter()
	case statements <= 0:
		t.insert(0)
		db.commit(t)
		c.check.trace("%v commits at %d", t, t.end)
		return
	case n < 10:
		t.savepoints = append(t.savepoints, savepoint{db.nextXid, len(t.changes)})
		db.nextXid++
	case n < 17 && open > 0:
		i := rng.IntN(open)
		to := t.savepoints[i]
		for _, ch := range t.changes[to.changes:] {
			db.rolledBack[ch.xid] = true
		}
		t.savepoints, t.changes = t.savepoints[:i], t.changes[:to.changes]
		db.log(t, to.xid, nil)
	case n < 19 && open > 0: // RELEASE
		t.savepoints = t.savepoints[:open-1]
	case n == 49:
		db.terminate(func(other *transaction) bool { return other == t })
	case n > 42:
		t.alter()
	default:
		t.insert(rng.IntN(fragmentBytes))
	}
	c.w.after(c.w.random(c.plan.statementMax), func() { c.work(r, t, statements-1) })
}

// walsender plays the server for the shipped decoder.
type walsender struct {
	c       *cluster
	db      *database
	decoder capture.Driven
	streams bool      // it sends running transactions
	from    entry.LSN // of the replication slot: nothing is sent before it gets here
	err     error     // of the decoder

	held []change
	sent map[*transaction][]change // in blocks
}

func (w *walsender) send(at entry.LSN, m []byte) {
	if w.err == nil {
		w.err = w.decoder.Message(context.Background(), at, m)
	}
}

// take removes the held changes of a subtransaction and of those within it.
func (w *walsender) take(tx *transaction, xid uint64) (taken []change) {
	w.held = slices.DeleteFunc(w.held, func(ch change) bool {
		within := ch.tx == tx && ch.xid >= xid
		if within {
			taken = append(taken, ch)
		}
		return within
	})
	return taken
}

// decode handles the record that begins at a position.
func (w *walsender) decode(at entry.LSN) {
	switch ch, committed := w.db.changes[at], w.db.wal[at/recordBytes]; {
	case committed != nil && at < w.from:
		w.take(committed, committed.xid)
	case committed != nil:
		w.commit(committed)
	case ch.message != nil:
		if w.held = append(w.held, ch); w.streams && at >= w.from && len(w.held) >= w.c.plan.heldMax {
			w.block(w.held[w.c.w.rng.IntN(len(w.held))].tx)
		}
	case ch.tx != nil:
		w.rollBack(ch)
	}
}

func (w *walsender) block(tx *transaction) {
	changes := w.take(tx, tx.xid)
	if len(changes) == 0 {
		return
	}
	w.send(changes[0].at, wire('S', uint32(tx.xid), len(w.sent[tx]) == 0))
	for _, ch := range changes {
		xid := ch.xid
		if ch.message[0] == 'M' { // PostgreSQL does not name the subtransaction of a message.
			xid = tx.xid
		}
		w.send(ch.at, wire(ch.message[0], uint32(xid), ch.message[1:]))
		w.sent[tx] = append(w.sent[tx], ch)
	}
	w.send(changes[len(changes)-1].at, wire('E'))
}

func (w *walsender) rollBack(of change) {
	w.take(of.tx, of.xid)
	sent := w.sent[of.tx]
	switch first := slices.IndexFunc(sent, func(ch change) bool { return ch.xid >= of.xid }); {
	case first < 0:
	case of.xid != of.tx.xid && sent[first].at < w.from: // PostgreSQL has read these from its files, and reports nothing.
		w.c.check.did["rollbacks not reported"]++
	default:
		w.send(of.at, wire('A', uint32(of.tx.xid), uint32(of.xid)))
	}
}

func (w *walsender) commit(tx *transaction) {
	c := commitOf(tx)
	micros := c.Time.Sub(time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)).Microseconds()
	if len(w.sent[tx]) > 0 {
		w.block(tx)
		w.send(c.LSN, wire('c', uint32(tx.xid), byte(0), uint64(c.LSN), uint64(tx.end), micros))
		return
	}
	w.send(0, wire('B', uint64(c.LSN), micros, uint32(tx.xid)))
	for _, ch := range w.take(tx, tx.xid) {
		w.send(ch.at, slices.Clone(ch.message))
	}
	w.send(c.LSN, wire('C', byte(0), uint64(c.LSN), uint64(tx.end), micros))
}

// Writers implements capture.Inspector.
func (w *walsender) Writers(_ context.Context, ends []uint64) (xids []uint32, _ error) {
	for _, end := range ends {
		xid := w.db.changes[entry.LSN(end-recordBytes)].xid
		if xids = append(xids, uint32(xid)); w.db.rolledBack[xid] {
			w.c.check.did["schema changes taken back"]++
		}
	}
	return xids, nil
}

// WriterAt implements capture.Inspector.
func (w *walsender) WriterAt(_ context.Context, at entry.LSN) (uint32, entry.LSN, error) {
	return uint32(w.db.changes[at].xid), w.db.walEnd(), nil
}

// WriterOfMessageBefore implements capture.Inspector. The model cuts no block short; test/decoding has a server that does.
func (*walsender) WriterOfMessageBefore(context.Context, entry.LSN) (uint32, error) { return 0, nil }

// CatalogCommitBetween implements capture.Inspector. The model has no catalogs.
func (*walsender) CatalogCommitBetween(context.Context, entry.LSN, entry.LSN) (uint32, error) {
	return 0, nil
}

// RolledBack implements capture.Inspector.
func (w *walsender) RolledBack(_ context.Context, xids []uint64) (rolledBack []bool, _ error) {
	for _, xid := range xids {
		rolledBack = append(rolledBack, w.db.rolledBack[xid])
	}
	return rolledBack, nil
}

// Commit implements capture.Inspector. Replay writes no WAL here.
func (w *walsender) Commit(_ context.Context, at entry.LSN, _ uint32) (commit capture.Commit, _ error) {
	for _, ch := range w.db.wal[at/recordBytes].changes {
		commit.Subtransactions = append(commit.Subtransactions, uint32(ch.xid))
	}
	slices.Sort(commit.Subtransactions)
	return commit, nil
}
