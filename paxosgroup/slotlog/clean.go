package slotlog

import (
	"maps"
	"slices"

	"quorate/paxosgroup"
)

const (
	// cleanSegmentsMin and cleanShare say when to clean the oldest segments: when there
	// are at least that many, and what is in use in all of them together is at most
	// that share of one. So at most a sixteenth of the freed space is copied, and a log
	// that is truncated in order is never copied.
	cleanSegmentsMin = 4
	cleanShare       = 4
	// cleanBytesMax limits what is copied in one turn of the writer.
	cleanBytesMax = 1 << 20
)

// clean copies records that keep old segments from being deleted, those of idle groups,
// to the end of the log, some at a time. They are flushed with the next batch, after
// which the segments are deleted.
func (l *Log) clean() {
	l.files.RLock()
	defer l.files.RUnlock()
	l.mu.Lock()
	limit := l.cleanable()
	var places []place
	var owners []slotOf
	if limit != 0 {
		places, owners = l.inUse(limit)
	}
	l.mu.Unlock()
	if len(places) == 0 {
		return
	}
	err := fetch(places)
	for i := 0; i < len(places) && err == nil; i++ {
		_, err = places[i].decode(owners[i].group, owners[i].slot)
	}
	if err != nil {
		l.damaged(err)
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, p := range places {
		gr := l.groups[owners[i].group]
		if l.err != nil || l.closed || gr.index.get(owners[i].slot) != p.at {
			continue
		}
		t, body := recordType(p.frame[8]), p.frame[recordHeaderBytes:]
		b := l.reserve(len(p.frame))
		at, start := b.end(), len(b.buf)
		b.buf = appendRecord(b.buf, b.seg.sequence, at, t, owners[i].group, func(dst []byte) []byte { return append(dst, body...) })
		b.records++
		b.flush = true
		l.queued += len(b.buf) - start
		l.stats.Cleaned += uint64(len(b.buf) - start)
		l.place(gr, b, owners[i], at, len(b.buf)-start)
	}
	l.wake()
}

// slotOf identifies a record.
type slotOf struct {
	group paxosgroup.GroupID
	slot  paxosgroup.Slot
}

// cleanable returns the sequence number of the last segment to clean, or 0. Called with
// mu held.
func (l *Log) cleanable() uint64 {
	if l.spareless || l.err != nil || l.closed {
		return 0
	}
	used, held, limit := int64(0), 0, uint64(0)
	for _, s := range l.segments[:len(l.segments)-1] {
		used += s.live
		if s.file == nil || used > l.cfg.SegmentBytes/cleanShare {
			break
		}
		if used > 0 { // those before are about to be deleted
			held++
		}
		if held >= cleanSegmentsMin {
			limit = s.sequence
		}
	}
	return limit
}

// inUse returns the first records in the segments up to limit. Called with mu
// held.
func (l *Log) inUse(limit uint64) ([]place, []slotOf) {
	var places []place
	var owners []slotOf
	size := 0
	for _, g := range slices.Sorted(maps.Keys(l.groups)) {
		gr := l.groups[g]
		gr.index.each(func(slot paxosgroup.Slot, at location) bool {
			if uint64(at.sequence) <= limit {
				places = append(places, place{at: at, file: l.segment(at.sequence).file})
				owners = append(owners, slotOf{g, slot})
				size += int(at.size)
			}
			return size < cleanBytesMax
		})
	}
	return places, owners
}
