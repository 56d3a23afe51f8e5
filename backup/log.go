package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"sort"
	"strings"
	"sync"
	"time"

	"quorate/backup/store"
	"quorate/paxosgroup"
)

// cacheBytesMax bounds the decoded objects that a Log keeps, beyond the last one.
const cacheBytesMax = 40 << 20

// Log is the archived logs of all shards, as they were when their headers were read. It is safe
// for concurrent use.
type Log struct {
	Objects  []LogObject // in the order of their positions
	Problems []Problem   // objects whose headers cannot be used

	archive *Archive
	spans   map[paxosgroup.GroupID][]span  // by their first slots
	claims  map[paxosgroup.GroupID][]claim // by their slots
	earlier []store.Object                 // listed before Objects, and not read
	end     Cut
	shards  map[paxosgroup.GroupID]string

	mu    sync.Mutex // held while an object is read, so that it is read once
	cache []decoded  // the last used is last
}

// span is a piece with entries.
type span struct {
	*Piece
	object  *LogObject
	highest paxosgroup.Slot // Last of this span or an earlier one
}

type decoded struct {
	object  *LogObject
	entries map[paxosgroup.GroupID][]paxosgroup.Delivered
	bytes   int
}

// GapError says that the archive lacks the slot that was asked for.
type GapError struct{ Break }

func (e *GapError) Error() string { return e.Break.String() }

// Log reads the headers that describe the logs after a cut, and perhaps more. nil: all of them.
func (a *Archive) Log(ctx context.Context, after Cut) (*Log, error) {
	l, err := a.unreadLog(ctx)
	for err == nil && l.HasEarlier() && (after == nil || len(l.Objects) == 0 || !after.Covers(l.Objects[0].End()) || len(l.Gaps(after)) > 0) {
		l, err = l.Earlier(ctx)
	}
	return l, err
}

// LogSince reads the headers of the objects that hold the commits from a time on, and of a few more.
func (a *Archive) LogSince(ctx context.Context, since time.Time) (*Log, error) {
	l, err := a.unreadLog(ctx)
	if err != nil {
		return nil, err
	}
	first := slices.IndexFunc(l.earlier, func(o store.Object) bool {
		_, rest, _ := strings.Cut(path.Base(o.Name), "-")
		written, named := timeIn(rest)
		return named && !written.Before(since)
	})
	if first < 0 {
		first = len(l.earlier)
	}
	// The names have the archiver's time. The clock of a shard's leader may be ahead of it.
	const margin = 16
	recent := func(o LogObject) bool {
		return slices.ContainsFunc(o.Pieces, func(p Piece) bool { return !p.Latest.IsZero() && !p.Latest.Before(since) })
	}
	l, err = l.withEarlier(ctx, len(l.earlier)-first+margin)
	for err == nil && l.HasEarlier() && slices.ContainsFunc(l.Objects[:min(margin, len(l.Objects))], recent) {
		l, err = l.Earlier(ctx)
	}
	return l, err
}

func (a *Archive) unreadLog(ctx context.Context) (l *Log, err error) {
	l = a.newLog(nil, nil)
	l.earlier, err = a.list(ctx, "log")
	return l, err
}

// HasEarlier reports whether the store has objects before those whose headers were read.
func (l *Log) HasEarlier() bool { return len(l.earlier) > 0 }

// Earlier returns the log with about twice as many objects.
func (l *Log) Earlier(ctx context.Context) (*Log, error) {
	return l.withEarlier(ctx, 64+len(l.Objects)+len(l.Problems))
}

func (l *Log) withEarlier(ctx context.Context, count int) (*Log, error) {
	a, rest := l.archive, max(0, len(l.earlier)-count)
	objects, problems, err := readAll(ctx, a, l.earlier[rest:], a.readLogHeader)
	if err != nil {
		return nil, err
	}
	longer := a.newLog(append(objects, l.Objects...), append(problems, l.Problems...))
	longer.earlier = l.earlier[:rest]
	return longer, nil
}

func (a *Archive) newLog(objects []LogObject, problems []Problem) *Log {
	l := &Log{
		Objects: objects, Problems: problems, archive: a, end: Cut{},
		spans: map[paxosgroup.GroupID][]span{}, claims: map[paxosgroup.GroupID][]claim{}, shards: map[paxosgroup.GroupID]string{},
	}
	overrule(objects, a.now())
	for i := range objects {
		for j := range objects[i].Pieces {
			p := &objects[i].Pieces[j]
			l.end[p.Group], l.shards[p.Group] = max(l.end[p.Group], p.Last), p.Shard
			l.claim(p.Group, claim{p.After, p.Follows, objects[i].Name})
			l.claim(p.Group, claim{p.Last, p.Link, objects[i].Name})
			if p.Last > p.After {
				l.spans[p.Group] = append(l.spans[p.Group], span{Piece: p, object: &objects[i]})
			}
		}
	}
	l.sortClaims()
	for _, spans := range l.spans {
		slices.SortStableFunc(spans, func(a, b span) int { return cmp.Compare(a.After, b.After) })
		var highest paxosgroup.Slot
		for i := range spans {
			highest = max(highest, spans[i].Last)
			spans[i].highest = highest
		}
	}
	return l
}

// Shards returns the names of the shards by their groups.
func (l *Log) Shards() map[paxosgroup.GroupID]string { return maps.Clone(l.shards) }

// End returns the highest slots that the archive knows of, whatever it lacks below them.
func (l *Log) End() Cut { return maps.Clone(l.end) }

// gapsOf returns what one log lacks after a slot.
func (l *Log) gapsOf(group paxosgroup.GroupID, at paxosgroup.Slot) (gaps []Break) {
	lacks := func(last paxosgroup.Slot) {
		if last > at {
			gaps = append(gaps, Break{Kind: Gap, Group: group, Shard: l.shards[group], After: at, Last: last})
		}
	}
	for _, s := range l.spans[group] {
		lacks(s.After)
		at = max(at, s.Last)
	}
	lacks(l.end[group])
	return gaps
}

// Gaps returns what the logs lack between a cut and End.
func (l *Log) Gaps(from Cut) (gaps []Break) {
	for _, group := range slices.Sorted(maps.Keys(l.end)) {
		for _, gap := range l.gapsOf(group, from[group]) {
			gap.Time = l.completeWhile(func(p Piece) bool { return p.Group != group || p.Last <= gap.After })
			gaps = append(gaps, gap)
		}
	}
	return gaps
}

// Reach returns how far each log continues from a cut without a gap, and the time up to which
// that holds every acknowledged commit; zero if there is none.
func (l *Log) Reach(from Cut) (to Cut, complete time.Time) {
	to = Cut{}
	maps.Copy(to, from)
	for group, end := range l.end {
		to[group] = max(to[group], end)
		if gaps := l.gapsOf(group, from[group]); len(gaps) > 0 {
			to[group] = gaps[0].After
		}
	}
	return to, l.completeWhile(func(p Piece) bool { return p.Last <= to[p.Group] })
}

// completeWhile returns the latest Complete of the objects whose pieces are all within some bound.
func (l *Log) completeWhile(within func(Piece) bool) (complete time.Time) {
	for _, o := range slices.Backward(l.Objects) {
		if o.Complete.After(complete) && !slices.ContainsFunc(o.Pieces, func(p Piece) bool { return !within(p) }) {
			complete = o.Complete
		}
	}
	return complete
}

// Read returns consecutive entries of a log from a slot on: at least one, beyond it up to maxBytes of
// payload, and none past the end. What it returns is shared and must not be changed. Where the
// archive has two histories, it returns a *HistoriesError.
func (l *Log) Read(ctx context.Context, group paxosgroup.GroupID, from paxosgroup.Slot, maxBytes int) ([]paxosgroup.Delivered, error) {
	if from > l.end[group] {
		return nil, nil
	}
	s, entries, err := l.find(ctx, group, from)
	if err == nil {
		err = l.checkUndisputed(ctx, s)
	}
	if err != nil {
		return nil, err
	}
	entries = entries[from-s.After-1:]
	n, size := 1, len(entries[0].Entry.Payload)
	for ; n < len(entries) && size+len(entries[n].Entry.Payload) <= maxBytes; n++ {
		size += len(entries[n].Entry.Payload)
	}
	return entries[:n:n], nil
}

// find returns a piece that holds a slot. If one is damaged, another may overlap it.
func (l *Log) find(ctx context.Context, group paxosgroup.GroupID, slot paxosgroup.Slot) (span, []paxosgroup.Delivered, error) {
	spans := l.spans[group]
	var failed error
	for i := sort.Search(len(spans), func(i int) bool { return spans[i].highest >= slot }); i < len(spans) && spans[i].After < slot; i++ {
		if spans[i].Last < slot {
			continue
		}
		entries, err := l.decode(ctx, spans[i].object)
		if err == nil {
			return spans[i], entries[group], nil
		}
		if failed = err; !unusable(err) && !errors.Is(err, store.ErrNotFound) {
			break
		}
	}
	if failed != nil {
		return span{}, nil, failed
	}
	if gaps := l.gapsOf(group, max(slot, 1)-1); slot > 0 && len(gaps) > 0 {
		return span{}, nil, &GapError{gaps[0]}
	}
	return span{}, nil, fmt.Errorf("the archive has no slot %d of shard %s", slot, l.shards[group])
}

func (l *Log) decode(ctx context.Context, o *LogObject) (map[paxosgroup.GroupID][]paxosgroup.Delivered, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if i := slices.IndexFunc(l.cache, func(d decoded) bool { return d.object == o }); i >= 0 {
		hit := l.cache[i]
		l.cache = append(slices.Delete(l.cache, i, i+1), hit)
		return hit.entries, nil
	}
	entries, err := l.archive.Entries(ctx, *o)
	if err != nil {
		return nil, err
	}
	fresh := decoded{object: o, entries: entries, bytes: 16 << 10} // also bounds the length of the cache
	for _, run := range entries {
		for i := range run {
			fresh.bytes += len(run[i].Entry.Payload) + 128
		}
	}
	keep := len(l.cache)
	for size := fresh.bytes; keep > 0 && size+l.cache[keep-1].bytes <= cacheBytesMax; keep-- {
		size += l.cache[keep-1].bytes
	}
	l.cache = append(slices.Delete(l.cache, 0, keep), fresh)
	return entries, nil
}

// BaseAt returns the judge and the membership of a log after a slot that the archive holds, or
// before one.
func (l *Log) BaseAt(ctx context.Context, group paxosgroup.GroupID, slot paxosgroup.Slot) (paxosgroup.Base, error) {
	for _, s := range l.spans[group] {
		if s.After == slot {
			return paxosgroup.DecodeBase(s.Base)
		}
	}
	s, entries, err := l.find(ctx, group, slot)
	if err != nil {
		return paxosgroup.Base{}, err
	}
	base, err := paxosgroup.DecodeBase(s.Base)
	if err != nil {
		return base, fmt.Errorf("%s: %w", s.object.Name, damaged("%v", err))
	}
	h := paxosgroup.NewHistory(base)
	for _, d := range entries[:slot-s.After] {
		h.Add(d.Entry)
	}
	return h.At(slot), nil
}

// GroupLog reads one log in the way of a consensus group.
type GroupLog func(from paxosgroup.Slot, maxBytes int) ([]paxosgroup.Delivered, error)

// Read is Log.Read.
func (g GroupLog) Read(from paxosgroup.Slot, maxBytes int) ([]paxosgroup.Delivered, error) {
	return g(from, maxBytes)
}

// Group returns one log, which can be read until ctx ends.
func (l *Log) Group(ctx context.Context, group paxosgroup.GroupID) GroupLog {
	return func(from paxosgroup.Slot, maxBytes int) ([]paxosgroup.Delivered, error) {
		return l.Read(ctx, group, from, maxBytes)
	}
}
