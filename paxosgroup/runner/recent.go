package runner

import (
	"cmp"
	"slices"
	"sort"

	"quorate/paxosgroup"
)

// recent holds the newest chosen entries, without gaps, up to a limit. They are stored
// in chunks, which are filled once and never changed, so that readers share them. At
// the front a whole chunk is freed at a time.
type recent struct {
	bytesMax   int
	entriesMax int
	chunks     []chunk // oldest first; none is empty, and the last one is being filled
	head       int     // of the first chunk, what is still held
	count      int     // held
	bytes      int     // held
}

// chunk is entries that lie together.
type chunk struct {
	entries []paxosgroup.Delivered
	bytes   int
}

const (
	// deliveredWeight is the approximate size of an entry without its payload.
	deliveredWeight = 128

	// A chunk is as large as all previous ones together, within limits, so that one of
	// a thousand idle groups takes little memory.
	chunkEntriesMin = 8
	chunkEntriesMax = 1024
	chunkBytesMax   = 1 << 20 // from which nothing is added
)

func weight(d *paxosgroup.Delivered) int { return deliveredWeight + len(d.Entry.Payload) }

func (r *recent) add(d *paxosgroup.Delivered) {
	last := len(r.chunks) - 1
	if last < 0 || len(r.chunks[last].entries) == cap(r.chunks[last].entries) || r.chunks[last].bytes >= chunkBytesMax {
		room := min(max(r.count, chunkEntriesMin), chunkEntriesMax)
		r.chunks = append(r.chunks, chunk{entries: make([]paxosgroup.Delivered, 0, room)})
		last++
	}
	c := &r.chunks[last]
	c.entries = append(c.entries, *d)
	c.bytes += weight(d)
	r.bytes += weight(d)
	r.count++
	for r.count > 1 && (r.bytes > r.bytesMax || r.count > r.entriesMax) {
		r.forget()
	}
}

// forget removes the oldest entry.
func (r *recent) forget() {
	c := &r.chunks[0]
	r.bytes -= weight(&c.entries[r.head])
	r.count--
	r.head++
	if r.head == len(c.entries) {
		*c = chunk{}
		r.chunks, r.head = r.chunks[1:], 0
	}
}

// forgetChunk removes the oldest chunk, and returns the weight of what it held.
func (r *recent) forgetChunk() int {
	before := r.bytes
	for chunks := len(r.chunks); len(r.chunks) == chunks; {
		r.forget()
	}
	return before - r.bytes
}

// recentTogetherMax bounds the recent entries of all groups of an engine.
const recentTogetherMax = 2 * recentBytesDefault

// shareRecent is told of bytes that a group has added. After each megabyte, it takes what is too much from the groups that hold most.
func (e *Engine) shareRecent(added int) {
	if e.recentAdded += added; e.recentAdded < chunkBytesMax {
		return
	}
	e.recentAdded = 0
	excess := -recentTogetherMax
	for _, g := range e.order {
		excess += g.recent.bytes
	}
	for excess > 0 {
		g := slices.MaxFunc(e.order, func(a, b *EngineGroup) int { return cmp.Compare(a.recent.bytes, b.recent.bytes) })
		g.guard.Lock()
		excess -= g.recent.forgetChunk()
		g.guard.Unlock()
	}
}

func (r *recent) reset() {
	r.chunks, r.head, r.count, r.bytes = nil, 0, 0, 0
}

// first returns the oldest slot held, or 0 if none is.
func (r *recent) first() paxosgroup.Slot {
	if r.count == 0 {
		return 0
	}
	return r.chunks[0].entries[r.head].Slot
}

// read returns entries from a slot that is held, at least one, and beyond it up
// to maxBytes of payload. They are shared and must not be changed.
func (r *recent) read(from paxosgroup.Slot, maxBytes int) []paxosgroup.Delivered {
	// The chunk before the first one that begins above from.
	i := sort.Search(len(r.chunks), func(i int) bool { return r.chunks[i].entries[0].Slot > from }) - 1
	held := r.chunks[i].entries
	held = held[from-held[0].Slot:]
	n, total := 0, 0
	for n < len(held) {
		total += len(held[n].Entry.Payload)
		if n > 0 && total > maxBytes {
			break
		}
		n++
	}
	return held[:n:n]
}

// chosen is Storage.Chosen for slots that are held.
func (r *recent) chosen(from, to paxosgroup.Slot, maxBytes int) (entries []paxosgroup.SlotEntry) {
	to = min(to, r.first()+paxosgroup.Slot(r.count)-1)
	for total := 0; from <= to; {
		for _, d := range r.read(from, maxBytes-total) {
			total += len(d.Entry.Payload)
			if d.Slot > to || len(entries) > 0 && total > maxBytes {
				return entries
			}
			entries = append(entries, paxosgroup.SlotEntry{Slot: d.Slot, Entry: d.Entry})
			from = d.Slot + 1
		}
	}
	return entries
}

// cut removes everything at or below s.
func (r *recent) cut(s paxosgroup.Slot) {
	for r.count > 0 && r.first() <= s {
		r.forget()
	}
}
