package sequence

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"quorate/replication/entry"
)

// How far ahead of a sequence its marks are, in steps. A failover skips at most that
// many values, in addition to those that PostgreSQL itself skips.
const (
	marginMin = 1 << 10
	marginMax = 1 << 20

	// If the next mark is needed sooner than marginSoon the margin doubles; if later
	// than marginLate, it is halved.
	marginSoon = time.Second
	marginLate = time.Minute

	// A sequence with a limited range keeps at least 15/16 of what is left of it.
	roomShare = 16

	// One with fewer values than shortRange, such as a smallserial, is soon used up by leaders
	// that skip some, and slowly by its users. Its marks are just far enough ahead that the
	// next WAL record of nextval, of 32 values, needs no new one.
	shortRange  = 1 << 16
	marginShort = 64

	// Sequences that rest at the marks of an earlier term get their margins in batches, because
	// followers take a while to set thousands of them, and cannot take over meanwhile.
	restingBatch = 500
	restingEvery = 100 * time.Millisecond
)

// Tracker knows the chosen marks of this database's own term, and decides which must be
// chosen next. It is not safe for concurrent use. A new term starts with a new Tracker,
// which requests a mark for each sequence that was used. No commit waits for those of
// the sequences that are AtMark.
type Tracker struct {
	sequences map[name]*tracked
	open      map[name]struct{}        // those that moved and may not be covered yet
	tighten   func(schema string) bool // see Tightened; nil once that is done
	resting   []name                   // covered by a mark of an earlier term, but without a margin
	roused    time.Time                // when the last batch of these was taken, or they were found
}

type name struct{ schema, name string }

type tracked struct {
	state  State     // the newest
	margin uint64    // steps
	asked  time.Time // when a mark was last requested

	chosen      int64
	hasChosen   bool
	proposed    int64
	hasProposed bool

	seen     int64  // reach at the last reading
	file     uint32 // at the last reading
	hasSeen  bool
	reset    bool  // the sequence was set back: only the mark proposed since then covers it
	tight    bool  // the last mark that was requested has no margin
	lowering bool  // such a mark may be in flight behind higher ones
	exposed  bool  // the chosen mark may be such a one
	farthest int64 // of the marks requested, if there are any
}

// NewTracker returns a Tracker that knows no marks.
func NewTracker() *Tracker {
	return &Tracker{sequences: make(map[name]*tracked), open: make(map[name]struct{})}
}

// Need returns the marks to propose for the sample: those without which it is not
// Covered, and those that will be needed soon. Pass samples in the order in which they
// were taken, a Whole one first. If a proposal failed, call it again: it requests what
// is not covered until it is.
func (t *Tracker) Need(sample Sample) []entry.Mark {
	t.forget(sample)
	for i := range sample.States {
		s := &sample.States[i]
		key := name{s.Schema, s.Name}
		e := t.of(key, s)
		if e.state = *s; e.inherit(s) {
			t.resting, t.roused = append(t.resting, key), sample.At
		} else {
			t.open[key] = struct{}{}
		}
	}
	t.rouse(sample.At)
	var tighten func(string) bool
	if sample.Whole {
		tighten, t.tighten = t.tighten, nil
	}
	var marks []entry.Mark
	for key := range t.open {
		e := t.sequences[key]
		if tighten != nil && tighten(key.schema) && e.mayTighten(&e.state) {
			marks = append(marks, entry.Mark{Schema: key.schema, Name: key.name, Value: e.askTight(&e.state)})
		} else if value, ok := e.need(&e.state, sample.At); ok {
			marks = append(marks, entry.Mark{Schema: key.schema, Name: key.name, Value: value})
		} else if e.covers(&e.state) {
			delete(t.open, key)
		}
	}
	slices.SortFunc(marks, func(a, b entry.Mark) int {
		return cmp.Or(strings.Compare(a.Schema, b.Schema), strings.Compare(a.Name, b.Name))
	})
	return marks
}

// inherit takes over what a promotion knows of a sequence that is new to the Tracker, and reports
// whether the mark of an earlier term covers it. Its next nextval writes WAL, and so is in a sample.
func (e *tracked) inherit(s *State) bool {
	if e.hasSeen || e.hasChosen || e.hasProposed || e.reset {
		return false
	}
	switch s.Rest {
	case AtMark:
		e.chosen, e.hasChosen = s.reach(), true
		e.seen, e.file, e.hasSeen = s.reach(), s.File, true
	case LeftMark:
		e.reset = true // it may have been set back to its start
	}
	return e.hasChosen
}

// rouse opens the next batch of resting sequences, if that is due.
func (t *Tracker) rouse(at time.Time) {
	if len(t.resting) == 0 || at.Sub(t.roused) < restingEvery {
		return
	}
	batch := min(len(t.resting), restingBatch)
	for _, key := range t.resting[:batch] {
		if t.sequences[key] != nil {
			t.open[key] = struct{}{}
		}
	}
	t.resting, t.roused = t.resting[batch:], at
}

// forget removes the sequences that no longer exist.
func (t *Tracker) forget(sample Sample) {
	gone := sample.gone
	if sample.Whole {
		present := make(map[name]bool, len(sample.States))
		for i := range sample.States {
			present[name{sample.States[i].Schema, sample.States[i].Name}] = true
		}
		for key := range t.sequences {
			if !present[key] {
				gone = append(gone, key)
			}
		}
	}
	for _, key := range gone {
		delete(t.sequences, key)
		delete(t.open, key)
	}
}

func (t *Tracker) of(key name, s *State) *tracked {
	e := t.sequences[key]
	if e == nil || e.state.OID != s.OID && e.state.OID != 0 {
		e = &tracked{margin: marginMin} // new, or another sequence with that name
		t.sequences[key] = e
	}
	return e
}

func (e *tracked) need(s *State, at time.Time) (int64, bool) {
	reach := s.reach()
	if !s.Locked {
		// setval, RESTART or CYCLE has set it back. The mark must follow, or a failover
		// would undo a change that was acknowledged.
		// A command that rewrote it may have moved it in the other regions too, away from
		// the mark: by RESTART, or by limits that the mark was beyond.
		rewritten := s.File != e.file && (e.hasChosen || e.hasProposed)
		if e.hasSeen && (s.beyond(e.seen, reach) || rewritten) {
			e.reset, e.hasChosen, e.hasProposed = true, false, false
			e.lowering = false
			e.margin, e.asked = marginMin, time.Time{} // and keep the mark close to it
		}
		e.seen, e.file, e.hasSeen = reach, s.File, true
		// While the sequence was locked, its mark was set far ahead. Unless a closer
		// one is in flight, request one, although the current mark covers everything.
		const steps = 4 * marginMax
		onItsWay := e.hasProposed && e.proposed != e.chosen
		if e.hasChosen && !onItsWay && s.distance(e.chosen, reach)/max(s.stride(), 1) > steps {
			return e.ask(s, reach, at), true
		}
	}
	if !e.covers(s) {
		return e.ask(s, reach, at), true
	}
	if e.tight || !s.Called { // the first value writes WAL
		return 0, false
	}
	// More than half of the margin is used, and no farther mark is in flight.
	soon := s.ahead(reach, e.steps(s, reach)/2)
	if s.beyond(soon, e.chosen) && !(e.hasProposed && s.beyond(e.proposed, soon)) {
		return e.ask(s, reach, at), true
	}
	return 0, false
}

// ask decides on the next mark.
func (e *tracked) ask(s *State, reach int64, at time.Time) int64 {
	if !e.asked.IsZero() {
		switch since := at.Sub(e.asked); {
		case since < marginSoon:
			e.margin = min(2*e.margin, marginMax)
		case since > marginLate:
			e.margin = max(e.margin/2, marginMin)
		}
	}
	e.asked, e.tight = at, false
	if s.Called {
		reach = s.ahead(reach, e.steps(s, reach))
	}
	if e.lowering && !s.beyond(reach, e.farthest) {
		reach = s.ahead(e.farthest, 1) // or Chosen could take a mark before the low one for this one
	}
	if !e.lowering && !e.hasProposed || s.beyond(reach, e.farthest) {
		e.farthest = reach
	}
	e.proposed, e.hasProposed = reach, true
	return reach
}

// steps returns the margin, or less if the range is short or little is left of it.
func (e *tracked) steps(s *State, reach int64) uint64 {
	margin, stride := e.margin, max(s.stride(), 1)
	if (uint64(s.Max)-uint64(s.Min))/stride < shortRange {
		margin = min(margin, marginShort)
	}
	return min(margin, s.room(reach)/stride/roomShare)
}

func (e *tracked) covers(s *State) bool {
	if e.reset {
		return false
	}
	// A sequence that has handed out nothing needs a mark all the same, if setval has moved it.
	return s.untouched() || e.hasChosen && !s.beyond(s.reach(), e.chosen)
}

// Chosen records marks of this database's own term that are effective.
func (t *Tracker) Chosen(marks []entry.Mark) {
	for _, m := range marks {
		key := name{m.Schema, m.Name}
		e := t.sequences[key]
		if e == nil {
			e = &tracked{margin: marginMin}
			t.sequences[key] = e
		}
		if e.reset && !(e.hasProposed && m.Value == e.proposed) {
			continue // requested before the sequence was set back
		}
		e.chosen, e.hasChosen, e.reset, e.lowering = m.Value, true, false, false
		e.exposed = e.tight
	}
}

// Marks returns the newest chosen mark of each sequence.
func (t *Tracker) Marks() []entry.Mark {
	var marks []entry.Mark
	for key, e := range t.sequences {
		if e.hasChosen {
			marks = append(marks, entry.Mark{Schema: key.schema, Name: key.name, Value: e.chosen})
		}
	}
	return marks
}

// Covered reports whether the chosen marks cover the sample and those before it. That
// can be true only after Need was called for the sample and the marks that it returned
// are Chosen.
func (t *Tracker) Covered(sample Sample) bool {
	for i := range sample.States {
		s := &sample.States[i]
		e := t.sequences[name{s.Schema, s.Name}]
		if e == nil || e.state.OID != s.OID || !e.covers(s) {
			return false
		}
	}
	for key := range t.open {
		if e := t.sequences[key]; !e.covers(&e.state) {
			return false
		}
	}
	return true
}
