package slotlog

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"quorate/paxosgroup"
)

// A segment can be deleted only when a flushed batch says so, and on a full disk that batch waits
// behind records that have no room. So the log keeps one small file in reserve. It becomes a segment
// ahead of all that waits, and begins with the newest bases.
const (
	// reserveName ends like the name of an unused segment, so that a version without a reserve deletes it.
	reserveName = "reserve" + unusedSuffix
	// reserveFileShare is the part of a segment that the reserve takes.
	reserveFileShare = 16
	reserveBytesMin  = 4 * sectorBytes
)

func (c *Config) reserveBytes() int64 {
	return max(c.SegmentBytes/reserveFileShare/sectorBytes*sectorBytes, reserveBytesMin)
}

// replaced is the place of a slot's record before a batch gave it a newer one.
type replaced struct {
	slotOf
	at location
}

// takeReserve keeps the reserve of an earlier process, and reports whether it has the right size.
func (l *Log) takeReserve() (bool, error) {
	f, err := l.cfg.FS.OpenFile(filepath.Join(l.cfg.Dir, reserveName), os.O_RDWR, 0)
	if err != nil {
		return false, err
	}
	if size, err := f.Size(); err != nil || size != l.cfg.reserveBytes() {
		return false, f.Close()
	}
	l.reserved = preparedFile{file: f, name: reserveName}
	return true, nil
}

// renewReserve makes the reserve if there is none. The log works without it, and tries again before
// it prepares a segment.
func (l *Log) renewReserve() {
	if l.reserved.file != nil {
		return
	}
	p, err := makeFile(l.cfg.FS, l.cfg.Dir, reserveName, l.cfg.reserveBytes())
	if err == nil {
		if err = errors.Join(p.file.Sync(), l.cfg.FS.SyncDir(l.cfg.Dir)); err == nil {
			l.reserved = p
			return
		}
		err = errors.Join(err, p.file.Close())
	}
	if !errors.Is(err, ErrFull) {
		l.cfg.Logger.Warn("slot log cannot make its reserve for a full disk, retrying", "dir", l.cfg.Dir, "err", err)
	}
}

// cutAhead makes the reserve the next segment, if records wait for room and the bases among them free
// more than it takes. It reports whether it has done so. Only the writer calls it, between two flushes.
//
// A base may pass the records before it: it says only that slots are chosen, and that they need not be
// kept. The promise passes them too, and a higher promise breaks none.
func (l *Log) cutAhead() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.blocked || l.err != nil || l.closed || l.reserved.file == nil {
		return false
	}
	// Everything in the segments that have files is flushed, and the last of them is sealed.
	onDisk := slices.IndexFunc(l.segments, func(s *segment) bool { return s.file == nil })
	if onDisk < 1 || l.freedBytes(onDisk) <= l.cfg.reserveBytes() {
		return false
	}
	if l.building != nil {
		l.seal()
	}
	waiting := l.queue
	records, err := recordsOf(waiting)
	if err != nil {
		l.fail(err)
		return true
	}

	// The chosen slots must be those of the entries on disk. The first segment that waits begins with them.
	// If the process ends before the new states are flushed, the next one puts the old ones there.
	chosen, stateBytes := make(map[paxosgroup.GroupID]paxosgroup.Slot), 0
	head := slices.IndexFunc(waiting, func(b *batch) bool { return b.size() > 0 })
	for _, r := range records[head] {
		if r.kind == typeState {
			chosen[r.group] = r.slot
			stateBytes += r.size
		}
	}
	size := max(l.cfg.reserveBytes(), segmentBytesFor(max(stateBytes, l.stateBytes())))
	if size > l.cfg.reserveBytes() && l.reserved.file.Allocate(size) != nil {
		return false
	}

	l.unplace(waiting, records, l.segments[onDisk].sequence)
	for g, gr := range l.groups {
		gr.state.chosen = max(chosen[g], gr.state.base.Slot)
	}
	l.segments = append(l.segments[:onDisk], &segment{sequence: l.segments[onDisk].sequence, size: size, fromReserve: true})
	l.queue, l.queued, l.number, l.offset = nil, 0, waiting[head].number, sectorData
	l.putStates()
	l.seal()
	l.putAgain(waiting, records)
	l.retry = true
	l.cfg.Logger.Info("slot log uses its reserve to give up space on a full disk", "dir", l.cfg.Dir)
	return true
}

// freedBytes returns the size of the oldest segments, among the first n, that have nothing in use which is not
// flushed elsewhere. Called with mu held.
func (l *Log) freedBytes(n int) (freed int64) {
	needed := l.segments[n].sequence
	for _, b := range append(slices.Clip(l.queue), l.building) {
		if b == nil {
			continue
		}
		for _, old := range b.replaced {
			if old.slot > l.groups[old.group].state.base.Slot {
				needed = min(needed, uint64(old.at.sequence))
			}
		}
	}
	for _, s := range l.segments {
		if s.sequence >= needed || s.live > 0 {
			break
		}
		freed += s.size
	}
	return freed
}

// recordsOf decodes the records of each batch. Their payloads stay in its buffers.
func recordsOf(batches []*batch) ([][]record, error) {
	records := make([][]record, len(batches))
	for i, b := range batches {
		for at := batchHeaderBytes; at < b.size(); {
			r, err := decodeRecord(b.from(at), b.seg.sequence, b.offset+int64(at))
			if err != nil {
				return nil, fmt.Errorf("read a batch that waits for room: %w", err)
			}
			records[i] = append(records[i], r)
			at += r.size
		}
	}
	return records, nil
}

// unplace has the index refer to the segments before a sequence number only, as it did before the batches
// were made. Called with mu held.
func (l *Log) unplace(batches []*batch, records [][]record, sequence uint64) {
	for _, r := range slices.Concat(records...) {
		if gr := l.groups[r.group]; (r.kind == typeAccept || r.kind == typeLearn) && r.slot > gr.state.base.Slot {
			gr.index.set(r.slot, location{})
		}
	}
	for _, b := range batches {
		for _, old := range b.replaced {
			if gr := l.groups[old.group]; uint64(old.at.sequence) < sequence && old.slot > gr.state.base.Slot {
				gr.index.set(old.slot, old.at)
				l.segment(old.at.sequence).live += int64(old.at.size)
			}
		}
	}
}

// putAgain appends what the batches hold and the newest states do not cover. Called with mu held.
func (l *Log) putAgain(batches []*batch, records [][]record) {
	counted := l.stats.Records
	for i, old := range batches {
		for _, r := range records[i] {
			if (r.kind == typeAccept || r.kind == typeLearn || r.kind == typeChosen) && r.slot > l.groups[r.group].state.base.Slot {
				l.put(r.group, paxosgroup.Record{Kind: paxosgroup.RecordKind(r.kind), Slot: r.slot, Ballot: r.ballot, Entry: r.entry})
			}
		}
		b := l.open()
		b.callbacks, b.flush = append(b.callbacks, old.callbacks...), true
	}
	l.stats.Records = counted
}
