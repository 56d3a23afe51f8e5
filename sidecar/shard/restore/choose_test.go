package restore

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/replication/entry"
)

var worlds = flag.Int("restore.worlds", 1000, "how many histories TestChoice draws")

type (
	group = paxosgroup.GroupID
	slot  = paxosgroup.Slot
)

const mainLog = backup.MainGroup

// commit is a transaction as it really happened.
type commit struct {
	log   group
	slot  slot
	shard group // whose tables it has changed
	at    time.Time
}

// world is the history of a cluster, and an archive of it.
type world struct {
	*rand.Rand
	now     time.Time
	skew    map[group]time.Duration // of the clock of each log's leader
	logs    map[group][]paxosgroup.Delivered
	apart   map[group]bool
	open    map[group]uint32 // fragments of the large transaction in flight
	commits []commit
	links   []Placement
	inLarge map[group]map[slot]bool // slots after which a large transaction is in flight
	history
	archived backup.Cut
	lost     map[group]map[slot]bool
}

func (w *world) end(g group) slot { return slot(len(w.logs[g])) }

func (w *world) add(g group, p entry.Payload) slot {
	w.now = w.now.Add(time.Duration(1+w.IntN(5000)) * time.Millisecond)
	p.Header.Checksum, p.Header.BodyBytes = entry.Checksum(0, p.Body), uint64(len(p.Body))
	s := w.end(g) + 1
	w.logs[g] = append(w.logs[g], paxosgroup.Delivered{Slot: s, Verdict: paxosgroup.Effective, Entry: paxosgroup.Entry{Kind: paxosgroup.KindData, Payload: p.Append(nil)}})
	if w.inLarge[g] == nil {
		w.inLarge[g] = map[slot]bool{}
	}
	w.inLarge[g][s] = w.open[g] > 0
	return s
}

func (w *world) place(log, shard group, step entry.Step, after slot) slot {
	p := entry.Placement{Shard: name(shard), Number: uint32(shard), Step: step, After: uint64(after)}
	s := w.add(log, entry.Payload{Type: entry.TypePlacement, Placement: &p})
	w.links = append(w.links, Placement{log, s, p})
	return s
}

func name(g group) string {
	if g == mainLog {
		return mainShard
	}
	return fmt.Sprint("s", uint64(g))
}

func (w *world) step(shardsMax int) {
	shard := group(1 + w.IntN(len(w.logs)))
	log := mainLog
	if w.apart[shard] {
		log = shard
	}
	switch n := w.IntN(20); {
	case n == 0 && len(w.logs) < shardsMax:
		shard = group(len(w.logs) + 1)
		w.logs[shard] = nil
		w.place(mainLog, shard, entry.Made, 0)
	case n < 4 && shard != mainLog && !w.apart[shard]:
		w.place(shard, shard, entry.Opened, w.place(mainLog, shard, entry.Apart, 0))
		w.apart[shard] = true
	case n < 3 && shard != mainLog && w.open[shard] == 0:
		w.place(mainLog, shard, entry.Folded, w.place(shard, shard, entry.Closed, 0))
		w.apart[shard] = false
	case n < 6:
		w.open[log]++
		w.add(log, entry.Payload{Type: entry.TypeFragment, Attempt: 1, Fragment: w.open[log], Body: []byte("x")})
	case n < 8:
		w.add(log, entry.Payload{Type: entry.TypeMarks, Marks: []entry.Mark{{Schema: name(shard), Name: "ids", Value: w.now.Unix()}}})
	default:
		w.now = w.now.Add(time.Second)
		at := w.now.Add(w.skew[log])
		p := entry.Payload{Type: entry.TypeTransaction, Header: entry.Header{CommitTime: at}, Body: []byte("x")}
		if w.open[log] > 0 {
			p.Type, p.Attempt, p.Fragment, p.Body, w.open[log] = entry.TypeCommit, 1, w.open[log], nil, 0
		}
		s := w.add(log, p)
		w.commits = append(w.commits, commit{log, s, shard, at})
		if w.IntN(10) == 0 { // a void copy of a much later commit must not end the log
			p.Header.CommitTime = at.Add(time.Hour)
			void := w.add(log, p)
			w.logs[log][void-1].Verdict = paxosgroup.Void
		}
	}
}

// archive writes an object. The archiver may be behind in some logs, and a deposed one repeats entries.
func (w *world) archive(losses bool) {
	o := backup.LogObject{Name: fmt.Sprintf("log/%05d", len(w.objects)), Written: w.now, Complete: w.now}
	lose := losses && w.IntN(8) == 0
	for _, g := range slices.Sorted(maps.Keys(w.logs)) {
		p := backup.Piece{Group: g, Shard: name(g), After: w.archived[g], Last: w.end(g)}
		if p.Last > p.After && w.IntN(6) == 0 {
			p.Last, o.Complete = p.After+slot(w.IntN(int(p.Last-p.After))), time.Time{}
		}
		if w.lost[g] == nil {
			w.lost[g] = map[slot]bool{}
		}
		for s := p.After + 1; lose && s <= p.Last; s++ {
			w.lost[g][s] = true
		}
		if !lose && p.After > 0 && !w.lost[g][p.After] && w.IntN(5) == 0 {
			p.After--
		}
		o.Pieces, w.archived[g] = append(o.Pieces, p), p.Last
	}
	w.objects = append(w.objects, o)
}

func newWorld(seed uint64) *world {
	w := &world{
		Rand: rand.New(rand.NewPCG(seed, 0)), now: time.Unix(1_800_000_000, 0).UTC(), skew: map[group]time.Duration{},
		logs: map[group][]paxosgroup.Delivered{mainLog: nil}, apart: map[group]bool{}, open: map[group]uint32{},
		inLarge: map[group]map[slot]bool{}, archived: backup.Cut{}, lost: map[group]map[slot]bool{},
	}
	shardsMax, losses, imageAt := 1+w.IntN(4), w.IntN(3) == 0, 1+w.IntN(40)
	if w.IntN(2) == 0 {
		for g := range group(shardsMax) {
			w.skew[g+1] = time.Duration(w.IntN(60)) * time.Second
		}
	}
	w.add(mainLog, entry.Payload{Type: entry.TypeMarks, Marks: []entry.Mark{{Schema: "a", Name: "b"}}})
	for i := 0; i < 120 || w.image.ID == ""; i++ {
		w.step(shardsMax)
		if i >= imageAt && w.image.ID == "" && !slices.ContainsFunc(slices.Collect(maps.Values(w.open)), func(n uint32) bool { return n > 0 }) {
			w.image = backup.Image{ID: "image", Time: w.now}
			for g := range w.logs {
				w.image.Logs = append(w.image.Logs, backup.ImageLog{Group: g, Shard: name(g), Slot: w.end(g)})
			}
		}
		if w.IntN(7) == 0 {
			w.archive(losses)
		}
	}
	w.archive(losses)
	w.read = func(g group, from slot, _ int) ([]paxosgroup.Delivered, error) {
		last := from - 1
		for last < min(from+3, w.archived[g]) && !w.lost[g][last+1] {
			last++
		}
		if w.lost[g][from] {
			return nil, backup.ErrDamaged
		}
		if last < from {
			return nil, nil
		}
		return w.logs[g][from-1 : last], nil
	}
	return w
}

func (w *world) targets() []Target {
	all := []Target{{Kind: Latest}, {Kind: Tail}, {Kind: ImageOnly}}
	for range 6 {
		c := w.commits[w.IntN(len(w.commits))]
		all = append(all,
			Target{Kind: AtTime, Time: c.at.Add(time.Duration(w.IntN(3)-1) * time.Millisecond)},
			Target{Kind: []Kind{AtSlot, Before}[w.IntN(2)], Shard: name(c.log), group: c.log, Slot: c.slot, Alone: w.IntN(4) == 0})
	}
	if len(w.logs) == 1 { // any slot, such as one between fragments
		all = append(all, Target{Kind: AtSlot, Shard: mainShard, group: mainLog, Slot: 1 + slot(w.IntN(int(w.end(mainLog))+2))})
	}
	return append(all, Target{Kind: AtTime, Time: w.now.Add(time.Minute * 5)})
}

// check compares a plan with what really happened.
func (w *world) check(t Target, p *Plan) error {
	image := w.image.Cut()
	if !p.Cut.Covers(image) {
		return errors.New("the cut is before the image")
	}
	for g, last := range p.Cut {
		for s := image[g] + 1; s <= last; s++ {
			if w.lost[g][s] || s > w.archived[g] {
				return fmt.Errorf("slot %d of log %d is not in the archive", s, g)
			}
		}
		if t.Kind == Tail && w.inLarge[g][last] {
			return fmt.Errorf("log %d ends within a large transaction", g)
		}
	}
	unmet := func(l Placement) bool { return p.Cut[awaited(l.Log, &l.Placement)] < slot(l.After) }
	for _, l := range w.links {
		if l.Slot <= p.Cut[l.Log] && unmet(l) {
			return fmt.Errorf("the cut passes %+v", l)
		}
	}
	if t.pinned() && p.Cut[t.group] != t.last() {
		return errors.New("the log does not end at the slot")
	}
	until := t.Time
	if t.pinned() && !t.Alone && len(w.logs) > 1 {
		until = backup.CommitTime(w.logs[t.group][t.Slot-1])
		if t.Kind == Before {
			until = until.Add(-1)
		}
	}
	for _, c := range w.commits {
		in := c.slot <= p.Cut[c.log]
		switch {
		case len(w.skew) == 0 && !until.IsZero() && in == c.at.After(until):
			return fmt.Errorf("%+v: restored is %v", c, in)
		case t.Kind == AtTime && in && c.slot > image[c.log] && c.at.After(until):
			return fmt.Errorf("%+v is later", c)
		case t.Kind == Latest && !in && c.slot <= w.archived[c.log] &&
			!slices.ContainsFunc(w.links, func(l Placement) bool { return l.Log == c.log && l.Slot == p.Cut[c.log]+1 && unmet(l) }):
			return fmt.Errorf("%+v is archived, and left out", c)
		}
	}
	return w.checkOrder(p)
}

// checkOrder replays a plan with a crash in it. Each shard's tables must get their commits once, in their real order.
func (w *world) checkOrder(p *Plan) error {
	at, crash := w.image.Cut(), errors.New("crash")
	got, want := map[group][]commit{}, map[group][]commit{}
	for _, c := range w.commits {
		if at[c.log] < c.slot && c.slot <= p.Cut[c.log] {
			want[c.shard] = append(want[c.shard], c)
		}
	}
	left := w.IntN(10)
	apply := func(b batch) error {
		if left--; left == -1 {
			return crash
		}
		for _, tx := range b.work {
			at[b.group] = slot(tx.Slot)
			if i := slices.IndexFunc(w.commits, func(c commit) bool { return c.log == b.group && c.slot == slot(tx.Slot) }); i >= 0 {
				got[w.commits[i].shard] = append(got[w.commits[i].shard], w.commits[i])
			} else if tx.Payload.Type != entry.TypeMarks {
				return fmt.Errorf("slot %d of log %d is applied, and is no commit", tx.Slot, b.group)
			}
		}
		return nil
	}
	err := p.order([]receiver{{from: maps.Clone(at)}}, apply)
	if err == crash {
		err = p.order([]receiver{{from: maps.Clone(at)}}, apply)
	}
	if err == nil && !maps.EqualFunc(got, want, slices.Equal) {
		err = fmt.Errorf("replay gives\n%v\ninstead of\n%v", got, want)
	}
	return err
}

// whole reports whether the archive has everything after the image.
func (w *world) whole() bool {
	for g, lost := range w.lost {
		for s := range lost {
			if s > w.image.Cut()[g] {
				return false
			}
		}
	}
	return true
}

func TestChoice(t *testing.T) {
	reached, refused := 0, 0
	for seed := range uint64(*worlds) {
		w := newWorld(seed)
		complete := w.objects[len(w.objects)-1].Complete
		for _, target := range w.targets() {
			p, err := choose(w.history, target)
			if unreachable, ok := errors.AsType[*UnreachableError](err); ok {
				refused++
				if target.Kind == Tail || w.whole() && (target.Kind == Latest || target.Kind == AtTime && !target.Time.After(complete)) {
					t.Fatalf("seed %d, %v: %v", seed, target, err)
				}
				target = unreachable.Nearest
				target.group = mainLog
				p, err = choose(w.history, target)
			} else if errors.Is(err, errImagePast) {
				continue
			} else if target.Kind == Latest && !w.whole() {
				t.Fatalf("seed %d: the latest state is reached across a gap", seed)
			}
			if err == nil {
				err = w.check(target, p)
			}
			if err != nil {
				t.Fatalf("seed %d, %v: %v", seed, target, err)
			}
			reached++
		}
	}
	if reached < 5**worlds || refused < *worlds {
		t.Errorf("only %d targets were reached and %d refused", reached, refused)
	}
}

// single returns a whole archive of one log.
func single(t *testing.T) *world {
	for seed := range uint64(100) {
		if w := newWorld(seed); len(w.logs) == 1 && w.whole() && len(w.skew) == 0 {
			return w
		}
	}
	t.Fatal("no such history")
	return nil
}

func TestWhatEndsTheArchive(t *testing.T) {
	for name, spoil := range map[string]func(*world) slot{
		"the only database was replaced": func(w *world) slot {
			at := w.image.Cut()[mainLog] + 5
			w.breaks = []backup.Break{{Kind: backup.Hole, Group: mainLog, After: at, Last: at + 1, Replaced: true}}
			return at
		},
		"the cluster has another history": func(w *world) slot {
			w.abandoned = errors.New("abandoned")
			return w.archived[mainLog]
		},
		"the header of the last object is damaged": func(w *world) slot {
			w.problems = []backup.Problem{{Name: "log/99999", Err: backup.ErrDamaged}}
			return w.archived[mainLog]
		},
	} {
		w := single(t)
		want := Target{Kind: AtSlot, Slot: spoil(w)}
		_, err := choose(w.history, Target{Kind: Latest})
		if got, ok := errors.AsType[*UnreachableError](err); !ok || got.Nearest != want {
			t.Errorf("%s: %v, want %v as the nearest", name, err, want)
		}
	}
}

func TestStoreThatIsAwayIsNoGap(t *testing.T) {
	w, away := single(t), errors.New("connection refused")
	w.read = func(group, slot, int) ([]paxosgroup.Delivered, error) { return nil, away }
	if _, err := choose(w.history, Target{Kind: Tail}); err != away {
		t.Errorf("got %v", err)
	}
}

func TestMarksAfterTheCut(t *testing.T) {
	w := single(t)
	for _, d := range w.logs[mainLog][w.image.Cut()[mainLog]:w.archived[mainLog]] {
		if p, _ := entry.Decode(d.Entry.Payload); p.Type == entry.TypeMarks {
			plan, err := choose(w.history, Target{Kind: Before, group: mainLog, Slot: d.Slot})
			if err != nil || !slices.Contains(plan.marks[entry.FirstDatabase], p.Marks[0]) {
				t.Fatalf("the mark in slot %d is not taken: %v", d.Slot, err)
			}
			return
		}
	}
	t.Fatal("the history has no mark")
}
