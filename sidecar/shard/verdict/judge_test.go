package verdict

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

const lost = "r1"

// event is something that took effect, as the generator knows it.
type event struct {
	log      int
	slot     paxosgroup.Slot
	region   string
	tag      entry.Tag
	xid      uint64
	untagged bool
	placed   bool
}

// history generates logs, and remembers the truth about them.
type history struct {
	*rand.Rand
	logs   []*modelLog
	events []event
	xid    uint64 // the highest so far
}

const (
	firstXid = 5 << 32
	tagsUsed = 4
)

func (h *history) step(log int, mayOpen bool) {
	l := h.logs[log]
	h.xid += 2
	e := event{log: log, region: l.judge.Region, tag: entry.Tag(h.IntN(tagsUsed)), xid: h.xid - uint64(h.IntN(2))*3} // commits are not in the order of their ids
	switch n := h.IntN(1000); {
	case n < 20 && mayOpen:
		l.open(fmt.Sprint("r", 1+h.IntN(3)))
		return
	case n < 30:
		l.choose(paxosgroup.Entry{Kind: paxosgroup.KindOpening, Term: l.judge.Term, Region: "r3"}) // void
		return
	case n < 200:
		l.void(lost, commit(e.tag, e.xid, string(globalsMessage)))
		return
	case n < 201:
		e.tag, e.placed = 0, true
		e.slot = l.write(entry.Payload{Type: entry.TypePlacement, Placement: &entry.Placement{Shard: "eu", Number: 2, Step: entry.Folded}})
	case n < 204:
		e.untagged, e.slot = true, l.write(commit(e.tag, e.xid, "M"+string(globalsMessage)))
	case n < 214:
		e.untagged, e.slot = e.tag == 0, l.write(commit(e.tag, e.xid, "M"+entry.DDLPrefix+"\x00"))
	case n < 216:
		e.tag, e.slot = 0, l.write(entry.Payload{Type: entry.TypeReplicationSlot, Body: []byte("{}")})
	case n < 260:
		l.write(fragment("never committed"))
		return
	case n < 320:
		l.write(fragment("rows"))
		e.slot = l.write(entry.Payload{Type: entry.TypeCommit, Fragment: 1, Header: entry.Header{Tag: e.tag, Xid: e.xid}})
	default:
		e.slot = l.write(commit(e.tag, e.xid, "rows, "+entry.AnalyzePrefix+"\x00"))
	}
	h.events = append(h.events, e)
}

func (h *history) run(steps int, mayOpen bool) {
	for range steps {
		log := h.IntN(len(h.logs))
		if h.step(log, mayOpen); h.IntN(10) == 0 {
			h.logs[log].learn()
		}
	}
}

// check compares the answer for a mark with the truth, and returns its kind.
func (h *history) check(t *testing.T, from *Mark, got *Findings, err error) string {
	var refusals []error
	for i, l := range h.logs {
		if l.judge.Region == lost {
			refusals = append(refusals, ErrStillLeads)
		}
		if l.base > from.slots[i] {
			refusals = append(refusals, errTruncated)
		}
	}
	has, last, untagged := map[[2]uint64]bool{}, map[entry.Tag]uint64{}, false
	for _, e := range h.events {
		switch {
		case e.slot <= from.slots[e.log]:
		case e.placed:
			refusals = append(refusals, errPlacement)
		case e.region == lost:
			untagged = untagged || e.untagged
			if e.tag != 0 {
				has[[2]uint64{uint64(e.tag), e.xid}], last[e.tag] = true, max(last[e.tag], e.xid)
			}
		}
	}
	if err != nil || refusals != nil {
		if err == nil || !errors.Is(errors.Join(refusals...), err) {
			t.Fatalf("error %v, want one of %v", err, refusals)
		}
		return err.Error()
	}
	if got.Untagged() != untagged {
		t.Fatalf("Untagged is %t", !untagged)
	}
	for tag := range entry.Tag(tagsUsed + 1) {
		if xid, found := got.Last(tag); xid != last[tag] || found != (last[tag] != 0) {
			t.Fatalf("the last of tag %s is %d (%t), want %d", tag, xid, found, last[tag])
		}
		for xid := uint64(firstXid); xid <= h.xid; xid++ {
			if want := has[[2]uint64{uint64(tag), xid}]; got.has(tag, xid) != want {
				t.Fatalf("has(%s, %d) is %t", tag, xid, !want)
			}
		}
	}
	return fmt.Sprint("found ", len(has) > 0, ", untagged ", untagged)
}

// The calls begin while this region lags, and while some logs have no leader. Those get further entries
// of their last term before the next opening.
func TestAwaitAgainstTheTruth(t *testing.T) {
	kinds := map[string]int{}
	for seed := range uint64(300) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h, j := &history{Rand: rand.New(rand.NewPCG(seed, 0)), xid: firstXid}, &Judge{}
				for range 1 + h.IntN(3) {
					h.logs = append(h.logs, newModelLog(fmt.Sprint("r", 1+h.IntN(2))))
				}
				var marks []*Mark
				for range 5 {
					marks = append(marks, markOf(j, h.logs...))
					h.run(h.IntN(120), true)
				}
				for _, l := range h.logs {
					l.vacant = l.judge.Region == lost && h.IntN(8) > 0
					if h.IntN(8) == 0 {
						l.base = paxosgroup.Slot(h.IntN(int(l.known) + 1))
					}
				}
				found, errs := make([]*Findings, len(marks)), make([]error, len(marks))
				var calls sync.WaitGroup
				for i, m := range marks {
					calls.Go(func() { found[i], errs[i] = j.Await(t.Context(), m, lost) })
				}
				time.Sleep(time.Duration(1+h.IntN(30)) * time.Second)
				synctest.Wait()
				for i, l := range h.logs {
					if l.vacant {
						for range h.IntN(10) {
							h.step(i, false)
						}
						l.open(fmt.Sprint("r", 1+min(h.IntN(8), 1)))
					}
					l.learn()
				}
				calls.Wait()
				for i, m := range marks {
					kinds[h.check(t, m, found[i], errs[i])]++
				}
				time.Sleep(time.Hour) // rounds and timers end
			})
		})
	}
	for _, kind := range []string{ErrStillLeads.Error(), errTruncated.Error(), errPlacement.Error(),
		"found true, untagged true", "found true, untagged false", "found false, untagged false"} {
		if kinds[kind] == 0 {
			t.Errorf("no history ends with %q: %v", kind, kinds)
		}
	}
}

// A call does not take the answer to a question that was asked before it began.
func TestAnEarlierRoundDoesNotCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, j := newModelLog(lost), &Judge{}
		from := markOf(j, l)
		l.open("r2")
		go func() { _, _ = j.Await(t.Context(), from, lost) }()
		synctest.Wait() // it has its index, and waits until this region has learned that
		l.open(lost)
		go func() { time.Sleep(time.Second); l.learn() }()
		if _, err := j.Await(t.Context(), from, lost); !errors.Is(err, ErrStillLeads) {
			t.Errorf("%v, want %v", err, ErrStillLeads)
		}
	})
}

func TestAwaitWithoutVerdict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, j := newModelLog(lost), &Judge{}
		from := markOf(j, l)
		if _, err := new(Judge).Await(t.Context(), from, lost); !errors.Is(err, errRecovered) {
			t.Errorf("with the mark of another judge: %v", err)
		}
		l.vacant = true
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := j.Await(ctx, from, lost); !errors.Is(err, context.DeadlineExceeded) || ctx.Err() == nil {
			t.Errorf("without a leader: %v", err)
		}
		time.Sleep(time.Hour)
	})
}

// Calls share their reads. Those with old marks neither hold up the others nor make them fail.
func TestAThousandCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, j := newModelLog(lost), &Judge{}
		tooOld := markOf(j, l)
		for range searchSlotsMax {
			l.choose(paxosgroup.Entry{})
		}
		l.learn()
		old, slow := markOf(j, l), make(chan struct{})
		for range 2 * stretchSlots {
			l.choose(paxosgroup.Entry{})
		}
		l.stalls = func(from paxosgroup.Slot) {
			if from <= old.slots[0]+1 {
				<-slow
			}
		}
		var marks []*Mark
		for n := range 1000 {
			l.learn()
			marks = append(marks, markOf(j, l))
			l.write(commit(entry.Tag(n+1), uint64(n), "rows"))
		}
		l.open("r2")
		l.learn()
		late := make(chan error)
		go func() { _, err := j.Await(t.Context(), old, lost); late <- err }()
		synctest.Wait()
		var calls sync.WaitGroup
		for n, m := range marks {
			calls.Go(func() {
				if found, err := j.Await(t.Context(), m, lost); err != nil || !found.has(entry.Tag(n+1), uint64(n)) {
					t.Errorf("call %d does not find its commit: %v", n, err)
				}
			})
		}
		if _, err := j.Await(t.Context(), tooOld, lost); !errors.Is(err, errTooOld) {
			t.Errorf("beyond the bound: %v", err)
		}
		calls.Wait()
		close(slow)
		if err := <-late; err != nil {
			t.Error(err)
		}
		if l.asked != 2 || l.reads > 60 {
			t.Errorf("%d read indexes and %d reads, want 2 and one pass", l.asked, l.reads)
		}
	})
}

func TestSearchIsBoundedInBytes(t *testing.T) {
	l, j := newModelLog(lost), &Judge{}
	from, large := markOf(j, l), make([]byte, 1<<20)
	for range searchBytesMax/len(large) + 2*stretchSlots {
		l.choose(paxosgroup.Entry{Payload: large})
	}
	l.open("r2")
	l.learn()
	if _, err := j.Await(t.Context(), from, lost); !errors.Is(err, errTooOld) {
		t.Errorf("%v, want %v", err, errTooOld)
	}
}

// The pieces of a transaction that is still running are no reason to doubt another session's outcome, or to give up.
func TestPiecesCountFromTheirCommit(t *testing.T) {
	for _, commits := range []bool{false, true} {
		l, j := newModelLog(lost), &Judge{}
		from := markOf(j, l)
		l.write(entry.Payload{Type: entry.TypePiece, Attempt: 7, Fragment: 1, Body: []byte(entry.ContentsPrefix + "\x00")})
		large := entry.Payload{Type: entry.TypePiece, Attempt: 7, Fragment: 2, Body: make([]byte, 1<<20)}
		for encoded, n := large.Append(nil), 0; !commits && n < searchBytesMax>>20+2*stretchSlots; n++ {
			l.choose(paxosgroup.Entry{Kind: paxosgroup.KindData, Term: l.judge.Term, Number: l.judge.Next, Region: lost, Payload: encoded})
		}
		l.write(entry.Payload{Type: entry.TypeCommit, Attempt: map[bool]uint64{true: 7, false: 8}[commits], Fragment: 1})
		l.open("r2")
		l.learn()
		if found, err := j.Await(t.Context(), from, lost); err != nil || found.Untagged() != commits {
			t.Errorf("the transaction commits: %t; %v", commits, err)
		}
	}
}

func TestMessagesAcrossFragments(t *testing.T) {
	for _, message := range append([][]byte{globalsMessage}, schemaMessages...) {
		body := strings.Repeat("x", 30) + string(message) + strings.Repeat("y", 30)
		for cut := 1; cut < len(body); cut++ {
			if !onBehalf(new(fragment(body[:cut]))) && !onBehalf(new(fragment(body[cut:]))) {
				t.Errorf("%q is missed if it is cut at %d", body, cut)
			}
		}
	}
}

func TestMarkAllocatesNothing(t *testing.T) {
	j := &Judge{}
	markOf(j, newModelLog(lost))
	if n := testing.AllocsPerRun(100, func() { _ = j.Mark() }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

// has reports whether an entry has a tag and a transaction id.
func (f *Findings) has(tag entry.Tag, xid uint64) bool {
	for e := range f.all {
		if e.tag == tag && tag != 0 && e.xid == xid {
			return true
		}
	}
	return false
}
