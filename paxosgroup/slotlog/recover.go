package slotlog

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"quorate/paxosgroup"
)

// Open opens the log in a directory, which it creates if necessary, and returns its
// content for each group. Errors say what is wrong and how to fix it: *CorruptError,
// *VersionError, ErrLocked, ErrFull or one of the file system.
func Open(cfg Config) (*Log, map[paxosgroup.GroupID]paxosgroup.Restored, error) {
	if err := cfg.fill(); err != nil {
		return nil, nil, err
	}
	if err := cfg.FS.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, nil, fmt.Errorf("create directory of slot log: %w", full(err))
	}
	lock, err := lockDir(cfg.FS, cfg.Dir)
	if err != nil {
		return nil, nil, err
	}
	if err := refuseSet(cfg.FS, cfg.Dir); err != nil {
		return nil, nil, errors.Join(err, lock.Close())
	}
	return openLocked(cfg, lock)
}

// openLocked opens the log in a locked directory. Closing the log releases the lock,
// and so does an error.
func openLocked(cfg Config, lock io.Closer) (*Log, map[paxosgroup.GroupID]paxosgroup.Restored, error) {
	l := &Log{
		cfg:      cfg,
		lock:     lock,
		groups:   make(map[paxosgroup.GroupID]*group),
		number:   1,
		work:     make(chan struct{}, 1),
		stopped:  make(chan struct{}),
		prepared: make(chan preparedFile, 1),
	}
	restored, err := l.load()
	if err != nil {
		errs := []error{fmt.Errorf("open slot log in %s: %w", cfg.Dir, explain(err, cfg.FS, cfg.Dir))}
		for _, s := range l.segments {
			if s.file != nil {
				errs = append(errs, s.file.Close())
			}
		}
		return nil, nil, errors.Join(append(errs, l.closeSpares(), lock.Close())...)
	}
	l.flushed.Store(l.number - 1)
	l.prepare()
	if !cfg.Manual {
		go l.write()
		l.wake()
	}
	return l, restored, nil
}

// load reads every segment, removes an incomplete write at the end, and prepares the
// log for appending.
func (l *Log) load() (map[paxosgroup.GroupID]paxosgroup.Restored, error) {
	names, err := l.cfg.FS.ReadDir(l.cfg.Dir)
	if err != nil {
		return nil, err
	}
	sequences, err := segmentsOf(names)
	if err != nil {
		return nil, err
	}
	if err := l.takeUnused(names); err != nil {
		return nil, err
	}
	rec := recovery{dir: l.cfg.Dir, log: l, votes: make(map[paxosgroup.GroupID]*votes)}
	for i, sequence := range sequences {
		if err := rec.load(sequence, i == len(sequences)-1); err != nil {
			return nil, err
		}
	}
	restored, err := rec.restored()
	if err != nil {
		return nil, err
	}
	// The last process may have ended before it flushed the file names.
	if err := l.cfg.FS.SyncDir(l.cfg.Dir); err != nil {
		return nil, err
	}
	// Or it may have ended between two segments.
	switch {
	case rec.sealed:
		l.begin(0)
	case len(l.groups) > 0 && l.offset == sectorData:
		l.putStates()
	}
	if len(l.segments) == 0 {
		first := &segment{sequence: 1, size: l.cfg.SegmentBytes}
		p, err := makeFile(l.cfg.FS, l.cfg.Dir, preparedName, first.size)
		if err != nil {
			return nil, err
		}
		if err := p.publish(l.cfg.FS, l.cfg.Dir, first); err != nil {
			return nil, errors.Join(err, p.file.Close())
		}
		l.segments = []*segment{first}
		l.offset = sectorData
	}
	return restored, nil
}

// segmentsOf returns the sequence numbers of the segments among names, in ascending
// order and without gaps.
func segmentsOf(names []string) ([]uint64, error) {
	sequences := sequencesOf(names)
	for i := 1; i < len(sequences); i++ {
		if sequences[i] != sequences[i-1]+1 {
			return nil, missing(sequences[i-1] + 1)
		}
	}
	return sequences, nil
}

// takeUnused deletes files that an earlier process had prepared, and keeps as many as
// possible for reuse.
func (l *Log) takeUnused(names []string) error {
	for _, name := range slices.Sorted(slices.Values(names)) {
		path := filepath.Join(l.cfg.Dir, name)
		if name == reserveName {
			taken, err := l.takeReserve()
			if err != nil {
				return err
			}
			if taken {
				continue
			}
		} else if strings.HasSuffix(name, unusedSuffix) && len(l.pool) < poolMax {
			f, err := l.cfg.FS.OpenFile(path, os.O_RDWR, 0)
			if err != nil {
				return err
			}
			if size, err := f.Size(); err == nil && size == l.cfg.SegmentBytes {
				l.pool = append(l.pool, preparedFile{f, name, size})
				continue
			}
			if err := f.Close(); err != nil {
				return err
			}
		}
		if strings.HasSuffix(name, unusedSuffix) || name == preparedName || name == largeName {
			if err := l.cfg.FS.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return fmt.Errorf("remove prepared segment: %w", err)
			}
		}
	}
	return nil
}

// recovery is the state while the directory is being read.
type recovery struct {
	dir    string
	log    *Log
	buf    []byte // the segment being read
	votes  map[paxosgroup.GroupID]*votes
	sealed bool   // whether the last segment read is sealed
	first  uint64 // first segment that is needed, according to the last batch
}

// votes are a group's entries that have not been judged: those above its chosen slot,
// and those that wait for a lower one.
type votes struct {
	history *paxosgroup.History // of those judged
	pending map[paxosgroup.Slot]vote
	shared  []paxosgroup.Slot // slots whose payload is in the buffer of the current segment
}

type vote struct {
	ballot  paxosgroup.Ballot
	learned bool
	entry   paxosgroup.Entry
}

// restart removes what a base covers.
func (v *votes) restart(b paxosgroup.Base) {
	switch h := v.history; {
	case b.Slot > h.Last || h.Last == 0:
		v.history = paxosgroup.NewHistory(b)
	case b.Slot > h.Base.Slot:
		h.Cut(b)
		return
	default: // the same base, repeated at the beginning of another segment
		return
	}
	for slot := range v.pending {
		if slot <= b.Slot {
			delete(v.pending, slot)
		}
	}
}

// judge judges the entries up to chosen, or up to one that follows later in the log.
func (v *votes) judge(chosen paxosgroup.Slot) {
	for v.history.Last < chosen {
		next, ok := v.pending[v.history.Last+1]
		if !ok {
			return
		}
		v.history.Add(next.entry)
		delete(v.pending, v.history.Last)
	}
}

// own copies the payloads that are still in the segment's buffer and needed. Most were
// chosen, and therefore removed, in the same segment.
func (v *votes) own(chosen paxosgroup.Slot) {
	for _, slot := range v.shared {
		e, ok := v.pending[slot]
		if !ok {
			continue
		}
		if slot <= chosen && e.entry.Kind != paxosgroup.KindConfig {
			e.entry.Payload = nil // needed for judging only
		}
		e.entry.Payload = slices.Clone(e.entry.Payload)
		v.pending[slot] = e
	}
	v.shared = v.shared[:0]
}

// scan is what reading a segment finds out apart from its records.
type scan struct {
	header    batchHeader // of the last batch
	lastBatch int64       // where that begins
	end       int64       // offset after it, at a sector boundary
	torn      int         // number of sectors after the end that an incomplete write has left
	sealed    bool

	data   []byte // of the sectors, without stamps; nil if the segment header is damaged
	states []sectorState
}

// load reads one segment into the log.
func (rec *recovery) load(sequence uint64, last bool) error {
	l := rec.log
	name := segmentName(sequence)
	file, err := l.cfg.FS.OpenFile(filepath.Join(l.cfg.Dir, name), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	seg := &segment{sequence: sequence, file: file}
	l.segments = append(l.segments, seg)
	b, err := rec.read(file, name)
	if err != nil {
		return err
	}
	seg.size = int64(len(b))
	found, err := scanSegment(b, name, sequence, last, l.number, func(_ batchHeader, r placedRecord) error { return rec.take(seg, r) })
	if err != nil {
		return err
	}
	for id, v := range rec.votes {
		v.own(l.groups[id].state.chosen)
	}
	rec.sealed = found.sealed
	rec.needs(found.header)
	l.offset, l.number = found.end, found.header.number+1
	if !last {
		return nil
	}
	return rec.settle(seg, name, found)
}

// needs applies what the last batch of a segment says, if there is one.
func (rec *recovery) needs(h batchHeader) { rec.first = max(rec.first, uint64(h.first)) }

// read reads a whole segment file. The result is valid until the next call.
func (rec *recovery) read(f File, name string) ([]byte, error) {
	size, err := f.Size()
	if err != nil {
		return nil, err
	}
	if int64(cap(rec.buf)) < size {
		rec.buf = make([]byte, size)
	}
	b := rec.buf[:size]
	if n, err := f.ReadAt(b, 0); n < len(b) {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	return b, nil
}

// settle makes sure that the disk contains what was read of the last segment: it
// removes an incomplete write, and writes the last batch again. That batch may exist in
// memory only, because a failed flush leaves its pages in the cache, marked as clean,
// and no later flush would write them. All earlier batches were flushed before the next
// one was begun.
func (rec *recovery) settle(seg *segment, name string, found scan) error {
	if found.torn > 0 {
		at := position(found.end)
		if _, err := seg.file.WriteAt(make([]byte, found.torn*sectorBytes), at); err != nil {
			return fmt.Errorf("cut torn write at %d of %s: %w", at, name, err)
		}
		rec.log.cfg.Logger.Warn("slot log: removed an incomplete write from the end of the log; nothing depended on it",
			"file", filepath.Join(rec.dir, name), "offset", at, "bytes", found.torn*sectorBytes)
	}
	if found.lastBatch != 0 {
		b, err := readAt(seg.file, found.lastBatch, batchHeaderBytes+int(found.header.length))
		if err == nil {
			_, err = seg.file.WriteAt(appendStamped(nil, b, seg.sequence, found.lastBatch), position(found.lastBatch))
		}
		if err != nil {
			return fmt.Errorf("write the last batch of %s again: %w", name, err)
		}
	}
	if err := seg.file.Datasync(); err != nil {
		return fmt.Errorf("flush the end of %s: %w", name, err)
	}
	return nil
}

type placedRecord struct {
	record
	offset int64
}

// scanSegment reads the segment in the file bytes b, whose first batch has the given
// number (1 if that is not known), and passes its records to take. It removes the
// stamps from b in place. Only the last segment may contain an incomplete write.
func scanSegment(b []byte, name string, sequence uint64, last bool, number uint64, take func(batchHeader, placedRecord) error) (scan, error) {
	found := scan{header: batchHeader{number: number - 1}, end: sectorData}
	if err := checkSegmentHeader(b, int64(len(b)), name, sequence); err != nil {
		return found, err
	}
	states, data := examine(b, sequence)
	found.states, found.data = states, data
	if states[0] != sectorWritten {
		return found, &CorruptError{File: name, What: "the stamp of the segment header is damaged"}
	}
	damaged := func(offset int64, format string, args ...any) error {
		return &CorruptError{File: name, Offset: position(offset), What: fmt.Sprintf(format, args...)}
	}
	var records []placedRecord // records of the current batch
	for !found.sealed && found.end+batchHeaderBytes <= int64(len(data)) {
		h, ok := readBatchHeader(data[found.end:], sequence, found.end)
		if !ok || states[found.end/sectorData] != sectorWritten {
			break
		}
		if h.number != found.header.number+1 && found.header.number != 0 {
			return found, damaged(found.end, "batch %d follows batch %d", h.number, found.header.number)
		}
		end := found.end + batchHeaderBytes + int64(h.length)
		var err error
		records, err = readBatch(records[:0], data[found.end:nextSector(end)], h, sequence, found.end)
		if err == nil {
			for i := found.end / sectorData; i < nextSector(end)/sectorData; i++ {
				if states[i] != sectorWritten {
					err = damaged(i*sectorData, "the stamp of a sector is damaged")
				}
			}
		}
		if err != nil {
			// An incomplete batch lacks sectors, but has no damaged ones.
			torn := false
			for i := found.end / sectorData; i < nextSector(end)/sectorData; i++ {
				if states[i] == sectorRotten {
					return found, damaged(i*sectorData, "a sector is not what was written")
				}
				torn = torn || states[i] == sectorOld
			}
			if !last || !torn {
				return found, located(err, name)
			}
			break
		}
		for _, r := range records {
			if found.sealed {
				return found, damaged(r.offset, "a record follows the seal")
			}
			found.sealed = r.kind == typeSeal
			if err := take(h, r); err != nil {
				return found, located(err, name)
			}
		}
		found.header, found.lastBatch, found.end = h, found.end, nextSector(end)
	}
	if !last && !found.sealed {
		switch i := found.end / sectorData; {
		case i >= int64(len(states)) || states[i] == sectorOld:
			return found, damaged(found.end, "the segment has no end, although another follows: writes to it are lost")
		case states[i] == sectorRotten:
			return found, damaged(found.end, "the stamp of a sector is damaged")
		}
		return found, damaged(found.end, "the header of a batch does not match its checksum")
	}
	if !last {
		return found, nil
	}
	return found, found.tail(name, sequence)
}

// examine removes the stamps from the sectors in b, and returns what they say.
func examine(b []byte, sequence uint64) ([]sectorState, []byte) {
	states := make([]sectorState, len(b)/sectorBytes)
	for i := range states {
		states[i] = stateOf(b[i*sectorBytes:], sequence, int64(i))
	}
	return states, strip(b, 0)
}

// tail checks what follows the last good batch of the last segment: either content from
// an earlier use of the file, or an incomplete write.
func (found *scan) tail(name string, sequence uint64) error {
	data, states := found.data, found.states
	first := int(found.end / sectorData)
	for i := first; i < len(states); i++ {
		offset := int64(i) * sectorData
		header, ok := readBatchHeader(data[offset:], sequence, offset)
		switch {
		case i == first && states[i] == sectorRotten, i == first && states[i] == sectorWritten && !ok:
			// A sector is written completely or not at all.
			return &CorruptError{File: name, Offset: position(offset), What: "the header of a batch does not match its checksum"}
		case i > first && ok && header.number > found.header.number+1:
			// A batch is begun only when all earlier ones are flushed.
			return &CorruptError{File: name, Offset: position(found.end),
				What: fmt.Sprintf("batch %d is not readable, but batch %d at %d is", found.header.number+1, header.number, position(offset))}
		}
		if states[i] == sectorWritten {
			found.torn = i + 1 - first
		}
	}
	return nil
}

// readBatch appends the records of a batch at offset to records.
func readBatch(records []placedRecord, b []byte, h batchHeader, sequence uint64, offset int64) ([]placedRecord, error) {
	records = slices.Grow(records, min(int(h.records), len(b)/recordHeaderBytes))
	end := batchHeaderBytes + int(h.length)
	at := batchHeaderBytes
	for range h.records {
		r, err := decodeRecord(b[at:end], sequence, offset+int64(at))
		if err != nil {
			return nil, &CorruptError{Offset: position(offset + int64(at)), What: err.Error()}
		}
		records = append(records, placedRecord{r, offset + int64(at)})
		at += r.size
	}
	if at != end || !isZero(b[end:]) {
		return nil, &CorruptError{Offset: position(offset + int64(at)), What: "a batch holds more than its records"}
	}
	return records, nil
}

// located adds the file to a CorruptError.
func located(err error, name string) error {
	if c, ok := errors.AsType[*CorruptError](err); ok {
		c.File = name
	}
	return err
}

// take applies a record to the group's state.
func (rec *recovery) take(seg *segment, r placedRecord) error {
	if r.kind == typeSeal {
		return nil
	}
	l := rec.log
	gr, v := l.groups[r.group], rec.votes[r.group]
	if gr == nil {
		gr, v = &group{}, &votes{history: paxosgroup.NewHistory(paxosgroup.Base{}), pending: make(map[paxosgroup.Slot]vote)}
		l.groups[r.group], rec.votes[r.group] = gr, v
	}
	release := func(old location) {
		if old != (location{}) {
			l.segment(old.sequence).live -= int64(old.size)
		}
	}
	switch r.kind {
	case typePromise:
		gr.state.promise(r.ballot)
	case typeAccept, typeLearn:
		if r.kind == typeAccept {
			gr.state.promise(r.ballot)
		}
		if r.slot <= gr.state.base.Slot {
			return nil
		}
		known := max(gr.state.base.Slot, gr.state.chosen, gr.index.last)
		if r.slot > known+slotsAheadMax {
			return &CorruptError{Offset: position(r.offset), Group: r.group, Slot: r.slot, What: fmt.Sprintf("slot is too far above slot %d", known)}
		}
		release(gr.index.set(r.slot, location{uint32(seg.sequence), uint32(r.offset), uint32(r.size)}))
		seg.live += int64(r.size)
		if r.slot > v.history.Last {
			learned := r.kind == typeLearn || v.pending[r.slot].learned
			v.pending[r.slot] = vote{ballot: r.ballot, learned: learned, entry: r.entry}
			v.shared = append(v.shared, r.slot)
			v.judge(gr.state.chosen)
		}
	case typeChosen:
		gr.state.chosen = max(gr.state.chosen, r.slot)
		v.judge(gr.state.chosen)
	case typeBase, typeState:
		gr.state.promise(r.ballot)
		if r.kind == typeState {
			gr.state.chosen = max(gr.state.chosen, r.slot)
		}
		gr.state.restart(r.base)
		gr.index.dropThrough(r.base.Slot, release)
		v.restart(r.base)
		v.judge(gr.state.chosen)
	}
	return nil
}

// restored checks that nothing is missing, and returns the state with which the cores
// start.
func (rec *recovery) restored() (map[paxosgroup.GroupID]paxosgroup.Restored, error) {
	// If no batch says otherwise, the log begins with the very first segment.
	if s := rec.log.segments; len(s) > 0 && s[0].sequence > max(1, rec.first) {
		return nil, missing(s[0].sequence - 1)
	}
	restored := make(map[paxosgroup.GroupID]paxosgroup.Restored)
	for _, id := range slices.Sorted(maps.Keys(rec.log.groups)) {
		gr, v := rec.log.groups[id], rec.votes[id]
		// A learned entry is chosen, even if no record says so.
		for v.history.Last == gr.state.chosen && v.pending[gr.state.chosen+1].learned {
			gr.state.chosen++
			v.judge(gr.state.chosen)
		}
		if v.history.Last < gr.state.chosen {
			return nil, &CorruptError{File: segmentName(rec.log.segments[0].sequence), Group: id, Slot: v.history.Last + 1,
				What: "the slot is chosen, but its entry is missing from all files"}
		}
		r := paxosgroup.Restored{Base: gr.state.base, Promised: gr.state.promised, Chosen: gr.state.chosen, History: v.history}
		for slot, e := range v.pending {
			ballot := e.ballot
			if e.learned {
				// After a gap the core accepts no chosen entries, so this one is passed
				// as an accepted entry. Every ballot from the one at which it was
				// chosen has this entry, so the promised ballot is as good.
				ballot = gr.state.promised
			}
			r.Accepted = append(r.Accepted, paxosgroup.AcceptedEntry{Slot: slot, Ballot: ballot, Entry: e.entry})
		}
		slices.SortFunc(r.Accepted, func(a, b paxosgroup.AcceptedEntry) int { return cmp.Compare(a.Slot, b.Slot) })
		restored[id] = r
	}
	return restored, nil
}
