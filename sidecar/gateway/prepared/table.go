package prepared

import (
	"bytes"
	"iter"
	"math/bits"
	"slices"
	"unsafe"

	"quorate/replication/sqltext"
	"quorate/sidecar/postgres/pgwire"
)

const (
	// BytesMax bounds a table. The server needs many times as much for the same statements.
	BytesMax = 16 << 20
	// NameBytes is as much of a name as PostgreSQL compares.
	NameBytes = 63

	// slotBytes is what each name counts beside its record.
	slotBytes = 128
	// changesKeptMax is the longest queue of changes that outlasts them.
	changesKeptMax = 64
)

// Traits are the rare properties of a statement that its table's owner must not miss. The owner defines the bits.
type Traits uint16

// Record is what the owner knows of a statement. The zero value stands for no statement.
type Record interface {
	comparable
	// Weight returns the memory and the traits of the record. After a change of these, the owner calls Table.Put.
	Weight() (bytes int, traits Traits)
}

// Target is a statement or a portal. The zero value is the unnamed statement.
type Target struct {
	Name   sqltext.Name // by NameOf
	Portal bool
}

// NameOf returns the digest of the name with which b begins, which SQL has as sqltext.PreparedOf; 0 for the empty name.
func NameOf(b []byte) sqltext.Name {
	if len(b) == 0 || b[0] == 0 {
		return 0
	}
	name, _, _ := bytes.Cut(b[:min(len(b), NameBytes)], []byte{0})
	return sqltext.PreparedOf(unsafe.String(&name[0], len(name))) // a conversion would allocate at each Bind
}

// TargetOf returns the statement of a Parse, the portal of a Bind or an Execute, and what a Describe or a Close names.
func TargetOf(kind byte, body []byte) Target {
	if (kind == pgwire.Describe || kind == pgwire.Close) && len(body) > 0 {
		return Target{NameOf(body[1:]), body[0] != 'S'}
	}
	return Target{NameOf(body), kind != pgwire.Parse}
}

// BoundBy returns the statement of a Bind.
func BoundBy(body []byte) Target {
	_, statement, _ := bytes.Cut(body, []byte{0})
	return Target{Name: NameOf(statement)}
}

// Newest returns the candidate that the client has prepared last.
func Newest[S Record](candidates []S) (newest S) {
	if len(candidates) > 0 {
		newest = candidates[0]
	}
	return newest
}

// Table has the statements and portals of one session. The zero value is the table of a session that has just logged in.
// It must not be copied after its first use, and is not safe for concurrent use.
type Table[S Record] struct {
	statements, portals namespace[S]

	changes []change[S] // in the order of their messages
	first   int         // the index of the oldest change that is not settled
	removed int         // how many changes have left the slice; with it, each change has an id that lasts
	batch   batch

	bytes      int
	counts     [16]int32 // for each trait, the confirmed and the expected statements with a name
	listed     Traits    // the traits with a count
	forgotten  Traits
	incomplete bool

	candidates []S // a buffer
}

type namespace[S Record] struct {
	unnamed slot[S]
	named   map[sqltext.Name]*slot[S]
}

// slot is what one name stands for.
type slot[S Record] struct {
	target    Target
	confirmed S
	bytes     int
	traits    Traits
	newest    int // the id of its last change, counted from 1
}

// change gives a slot another record, if the server confirms it.
type change[S Record] struct {
	number  uint64 // the number of its message
	slot    *slot[S]
	to      S
	earlier int          // the id of the slot's change before it
	tag     string       // the command tag that confirms it; empty: the completion of its message does
	source  sqltext.Name // the statement of a Bind
	traits  Traits
	final   bool // the slot loses its earlier record even if the message fails, and the server cannot skip the message
}

// batch is where the client stands between two Syncs. After an error the server skips the rest of a batch.
type batch struct {
	after     uint64 // if the server runs the next message, it has confirmed all messages with higher numbers
	skippable bool   // an error of an earlier message would make it skip the next one
}

// Sent takes a message of the client with its number, which is 0 if the server ignores the message. The record is for
// a Query or a Parse. Sent returns the Candidates for the statement of a Query, a Parse, a Bind or an Execute.
func (t *Table[S]) Sent(number uint64, kind byte, body []byte, record S) (candidates []S) {
	switch kind {
	case pgwire.Query:
		t.expect(Target{}, change[S]{number: number})
		t.expect(Target{Portal: true}, change[S]{number: number})
		candidates = append(t.candidates[:0], record)
	case pgwire.Parse:
		t.expect(TargetOf(kind, body), change[S]{number: number, to: record})
		candidates = append(t.candidates[:0], record)
	case pgwire.Bind:
		statement := BoundBy(body)
		candidates = t.Candidates(statement)
		t.expect(TargetOf(kind, body), change[S]{number: number, to: Newest(candidates), source: statement.Name})
	case pgwire.Execute:
		candidates = t.Candidates(TargetOf(kind, body))
	case pgwire.Close:
		t.expect(TargetOf(kind, body), change[S]{number: number})
	}
	switch {
	case number == 0:
	case kind == pgwire.Sync:
		t.batch = batch{after: number}
	case kind == pgwire.Query, kind == pgwire.FunctionCall:
		t.batch.after = number
	default:
		t.batch.skippable = true
	}
	if candidates != nil {
		t.candidates = candidates
	}
	return candidates
}

// Runs takes the commands of the Query or the Execute that Sent has just taken. record makes the record for a PREPARE.
func (t *Table[S]) Runs(number uint64, works []sqltext.Work, record func(prepare sqltext.Work) S) {
	for _, work := range works {
		switch {
		case work.Prepares != 0:
			t.expect(Target{Name: work.Prepares}, change[S]{number: number, to: record(work), tag: "PREPARE\x00"})
		case work.Deallocates != 0 && !work.DeallocatesAll:
			t.expect(Target{Name: work.Deallocates}, change[S]{number: number, tag: "DEALLOCATE\x00"})
		}
	}
}

// expect queues a change.
func (t *Table[S]) expect(target Target, c change[S]) {
	var none S
	if c.number == 0 {
		return
	}
	if s := t.find(target); c.to == none && c.tag == "" && (s == nil || t.isEmpty(s)) { // each tag needs its change
		return
	}
	c.slot, c.final = t.slot(target), target.Name == 0 && !t.batch.skippable
	if c.to != none && target.Name != 0 && !target.Portal {
		_, c.traits = c.to.Weight()
		t.count(c.traits, 1)
	}
	c.earlier, c.slot.newest = c.slot.newest, t.removed+len(t.changes)+1
	t.changes = append(t.changes, c)
}

// Suppose returns a function that undoes the calls of Sent and Runs since. Nothing else may change the table meanwhile.
func (t *Table[S]) Suppose() (undo func()) {
	length, before := len(t.changes), t.batch
	return func() {
		for _, c := range slices.Backward(t.changes[length:]) {
			c.slot.newest = c.earlier
			t.count(c.traits, -1)
			t.prune(c.slot)
		}
		t.changes, t.batch = slices.Delete(t.changes, length, len(t.changes)), before
	}
}

// Candidates returns the records that a name may have when the server runs the client's next message, the newest first. The
// result is valid until the next call of Candidates, Sent or Received.
func (t *Table[S]) Candidates(target Target) []S {
	var none S
	found, s := t.candidates[:0], t.find(target)
	if s == nil {
		return found
	}
	for id := s.newest; id > t.removed+t.first; {
		c := &t.changes[id-1-t.removed]
		if c.to != none {
			found = append(found, c.to)
		}
		if id = c.earlier; c.final || c.number > t.batch.after {
			return found
		}
	}
	if s.confirmed != none {
		found = append(found, s.confirmed)
	}
	return found
}

// Received takes a message of the server, with the number of the client's message that it answers; 0: it answers none.
// Only a CommandComplete and a ReadyForQuery need their bodies.
func (t *Table[S]) Received(number uint64, kind byte, body []byte) {
	var none S
	completes := kind == pgwire.ParseComplete || kind == pgwire.BindComplete || kind == pgwire.CloseComplete
	if !completes && kind != pgwire.CommandComplete && kind != pgwire.ErrorResponse && kind != pgwire.ReadyForQuery {
		return
	}
	for t.first < len(t.changes) && t.changes[t.first].number <= number {
		c := &t.changes[t.first]
		confirmed := c.number == number && (completes || kind == pgwire.CommandComplete && c.tag == string(body))
		unnamed := c.slot.target.Name == 0
		if !confirmed && c.number == number && kind == pgwire.CommandComplete && !unnamed { // the tag of an earlier statement in the string
			break
		}
		t.first++
		t.count(c.traits, -1)
		switch {
		case confirmed && kind == pgwire.BindComplete:
			t.set(c.slot, t.Confirmed(Target{Name: c.source}))
		case confirmed:
			t.set(c.slot, c.to)
		case c.number == number && unnamed:
			t.set(c.slot, none)
		default:
			t.prune(c.slot)
		}
		if confirmed {
			break
		}
	}
	if t.first > 0 && t.first*2 >= len(t.changes) {
		t.changes, t.removed, t.first = slices.Delete(t.changes, 0, t.first), t.removed+t.first, 0
		if len(t.changes) == 0 && cap(t.changes) > changesKeptMax {
			t.changes, t.candidates = nil, nil
		}
	}
	if kind == pgwire.ReadyForQuery {
		clear(t.candidates[:cap(t.candidates)]) // an idle session would keep the text of its last Query
	}
	switch {
	case kind == pgwire.ReadyForQuery && string(body) == "I", kind == pgwire.CommandComplete && string(body) == "COMMIT\x00":
		t.DropPortals()
	case kind == pgwire.CommandComplete && (string(body) == "DEALLOCATE ALL\x00" || string(body) == "DISCARD ALL\x00"):
		t.dropNamed(&t.statements)
		t.forgotten, t.incomplete = 0, false
	}
}

// DropPortals notes that the session's transaction is over.
func (t *Table[S]) DropPortals() {
	var none S
	t.portals.unnamed.confirmed = none
	t.dropNamed(&t.portals)
}

func (t *Table[S]) dropNamed(n *namespace[S]) {
	var none S
	if n.named == nil {
		return
	}
	for _, s := range n.named {
		t.set(s, none)
	}
	if len(n.named) == 0 {
		n.named = nil // a map does not shrink
	}
}

// Confirmed returns the record that a name has by the server's answers so far.
func (t *Table[S]) Confirmed(target Target) (record S) {
	if s := t.find(target); s != nil {
		record = s.confirmed
	}
	return record
}

// All yields the confirmed statements that have a name.
func (t *Table[S]) All() iter.Seq2[sqltext.Name, S] {
	return func(yield func(sqltext.Name, S) bool) {
		var none S
		for name, s := range t.statements.named {
			if s.confirmed != none && !yield(name, s.confirmed) {
				return
			}
		}
	}
}

// Put gives a statement its confirmed record. The zero record removes the statement.
func (t *Table[S]) Put(name sqltext.Name, record S) { t.set(t.slot(Target{Name: name}), record) }

// Listed returns the traits of the confirmed and the expected statements that have a name.
func (t *Table[S]) Listed() Traits { return t.listed }

// Forgotten returns the traits that a statement may have if the table lacks it.
func (t *Table[S]) Forgotten() Traits { return t.forgotten }

// Complete reports whether the table has forgotten nothing since the session has last dropped all its statements.
func (t *Table[S]) Complete() bool { return !t.incomplete }

// Bytes returns how much of BytesMax is in use.
func (t *Table[S]) Bytes() int { return t.bytes }

func (t *Table[S]) namespace(target Target) *namespace[S] {
	if target.Portal {
		return &t.portals
	}
	return &t.statements
}

// find returns the slot of a name; nil: it has none.
func (t *Table[S]) find(target Target) *slot[S] {
	n := t.namespace(target)
	if target.Name == 0 {
		return &n.unnamed
	}
	return n.named[target.Name]
}

// slot is find that makes a missing slot.
func (t *Table[S]) slot(target Target) *slot[S] {
	s, n := t.find(target), t.namespace(target)
	if s == nil {
		if n.named == nil {
			n.named = map[sqltext.Name]*slot[S]{}
		}
		s = &slot[S]{target: target}
		n.named[target.Name] = s
	}
	return s
}

func (t *Table[S]) isEmpty(s *slot[S]) bool {
	var none S
	return s.confirmed == none && s.newest <= t.removed+t.first
}

// prune removes a slot that has neither a record nor a change.
func (t *Table[S]) prune(s *slot[S]) {
	if s.target.Name != 0 && t.isEmpty(s) {
		delete(t.namespace(s.target).named, s.target.Name)
	}
}

// set replaces the confirmed record of a slot.
func (t *Table[S]) set(s *slot[S], record S) {
	var none S
	if s.confirmed = record; s.target.Name == 0 {
		return
	}
	t.count(s.traits, -1)
	t.bytes, s.bytes, s.traits = t.bytes-s.bytes, 0, 0
	if record == none {
		t.prune(s)
		return
	}
	size, traits := record.Weight()
	if s.bytes = slotBytes + size; !s.target.Portal {
		s.traits = traits
	}
	t.count(s.traits, 1)
	if t.bytes += s.bytes; t.bytes > BytesMax {
		t.forgetHalf()
	}
}

// forgetHalf is the rule for a table that has reached its bound.
func (t *Table[S]) forgetHalf() {
	var none S
	t.incomplete = true
	for _, spared := range []Traits{^Traits(0), 0} {
		for _, n := range []*namespace[S]{&t.portals, &t.statements} {
			for _, s := range n.named {
				if t.bytes <= BytesMax/2 {
					return
				}
				if s.traits&spared == 0 {
					t.forgotten |= s.traits
					t.set(s, none)
				}
			}
		}
	}
}

func (t *Table[S]) count(traits Traits, by int32) {
	for ; traits != 0; traits &= traits - 1 {
		bit := bits.TrailingZeros16(uint16(traits))
		if t.counts[bit] += by; t.counts[bit] > 0 {
			t.listed |= 1 << bit
		} else {
			t.listed &^= 1 << bit
		}
	}
}
