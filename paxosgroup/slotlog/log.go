package slotlog

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"quorate/paxosgroup"
)

// Config configures a log.
type Config struct {
	Dir          string
	SegmentBytes int64 // length of a segment, rounded up to whole sectors; 0 means 64 MiB
	// QueueBytesMax is how much may wait for the disk before Crowded reports true. 0
	// means 32 MiB.
	QueueBytesMax int
	Logger        *slog.Logger // nil discards
	FS            FS           // nil means the operating system's
	// RetryInterval is the interval at which a log without room checks for room. 0
	// means 1 s.
	RetryInterval time.Duration
	// NoteFlush, unless it is nil, is told how long each flush of records has taken.
	NoteFlush func(took time.Duration)
	// Manual runs the log without goroutines: its owner calls Flush. Then the log is
	// deterministic if FS is.
	Manual bool
}

const (
	segmentBytesDefault = 64 << 20
	segmentBytesMin     = 4 << 10
	segmentBytesMax     = 2 << 30
	// queueBytesDefault is what the leader of one group may have in flight to a follower by default. All groups share it.
	queueBytesDefault = 32 << 20
	// buffersInQueue is how many buffers of the full size the queue takes.
	buffersInQueue = 8
	// queuesWhileFull bounds what waits for room, as a multiple of QueueBytesMax.
	queuesWhileFull = 4
	// lazyBytesMax is how much data that nothing waits for may gather before it is
	// written for its own sake.
	lazyBytesMax = 1 << 20
	// reserveShare is the part of a segment that is left when Full begins to report
	// true.
	reserveShare = 8
)

func (c *Config) fill() error {
	if c.Dir == "" {
		return errors.New("slot log: no directory given")
	}
	if c.SegmentBytes == 0 {
		c.SegmentBytes = segmentBytesDefault
	}
	if c.SegmentBytes < segmentBytesMin || c.SegmentBytes > segmentBytesMax {
		return fmt.Errorf("slot log: segments of %d bytes (want %d to %d)", c.SegmentBytes, segmentBytesMin, segmentBytesMax)
	}
	c.SegmentBytes = (c.SegmentBytes + sectorBytes - 1) / sectorBytes * sectorBytes
	if c.RetryInterval == 0 {
		c.RetryInterval = time.Second
	}
	if c.QueueBytesMax == 0 {
		c.QueueBytesMax = queueBytesDefault
	}
	if c.FS == nil {
		c.FS = osFS{}
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return nil
}

// Stats counts events since Open.
type Stats struct {
	Flushes  uint64 // fdatasync calls that made records durable
	Batches  uint64 // writes
	Appends  uint64 // calls of Append
	Records  uint64
	Bytes    uint64 // written, framing included
	Cleaned  uint64 // bytes copied to free old segments
	Segments int    // current number of files
	Queued   int    // bytes waiting for the disk now
	Damaged  uint64 // reads that did not return what was written
}

// Log is an open log. Its methods may be called from any goroutine.
type Log struct {
	cfg  Config
	lock io.Closer

	// files keeps segment files open while they are read. Take it before mu.
	files sync.RWMutex

	mu       sync.Mutex
	err      error // why nothing is written any more
	closed   bool
	groups   map[paxosgroup.GroupID]*group
	missed   map[paxosgroup.GroupID]paxosgroup.Slot // from this slot on, entries may not be the newest, because the log has failed
	segments []*segment                             // consecutive; Append fills the last one
	offset   int64                                  // where the next batch in the last segment begins
	number   uint64                                 // of the next batch
	queue    []*batch                               // sealed batches, oldest first, including those being written
	building *batch                                 // nil, or open for more records
	queued   int                                    // bytes in queue and building
	spare    [][]byte                               // buffers of flushed batches, for reuse
	stats    Stats

	flushed atomic.Uint64 // see Flushed
	pooled  atomic.Int64  // len(pool), for other goroutines

	beforeFlush atomic.Pointer[func()] // see BeforeFlush

	// Why the log accepts no more; see Full.
	full      atomic.Bool
	low       atomic.Bool // copy of spareless for other goroutines
	crowded   atomic.Bool // see Crowded
	spareless bool        // there is no room for the next segment
	blocked   bool        // queued batches are waiting for one
	retry     bool        // it is time to check again
	timer     *time.Timer // triggers the next check

	work    chan struct{} // holds a token when the writer has something to do
	stopped chan struct{} // closed when the writer has ended

	// Used by the writer only.
	prepared chan preparedFile // the next segment's file, or the fact that there is none
	pool     []preparedFile    // files of earlier segments, to be prepared for reuse
	unused   []*segment        // no longer needed, to be moved to the pool or deleted, oldest first
	reserved preparedFile      // see cutAhead; without a file while there is no room for it
	frame    []byte            // a part of a batch as it is written
}

type group struct {
	state state
	index index
}

// Append adds records of a group, in order. It calls durable once they and all earlier
// ones are flushed, or with the error that stopped the log. It does not wait for the
// disk: check Crowded before accepting work that leads to records. While the log is
// Full, Append fails for good when more than four times QueueBytesMax are waiting. Readers
// see the records when Append returns. The payloads are copied.
//
// Callbacks run one at a time, in the order of Append, on the log's goroutine: they
// must not block, nor call Append. If none of the records NeedsFlush they cause no
// flush, and their callback runs when all earlier records are flushed. The callback may
// be nil: then the log's goroutine is not woken, and the records are written with the
// next flush.
func (l *Log) Append(g paxosgroup.GroupID, recs []paxosgroup.Record, durable func(error)) {
	size := 0
	flush := false
	var bad error
	for _, r := range recs {
		size += recordHeaderBytes + bodySizeMax(r)
		flush = flush || r.NeedsFlush()
		if err := checkRecord(r); err != nil && bad == nil {
			bad = fmt.Errorf("append to slot log of group %d: %w", g, err)
		}
	}

	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		if durable != nil {
			durable(ErrClosed)
		}
		return
	}
	if bad == nil {
		bad = l.checkReach(g, recs)
	}
	if bad == nil && l.blocked && l.queued+size > queuesWhileFull*l.cfg.QueueBytesMax {
		bad = fmt.Errorf("append to slot log of group %d: %w, and %d bytes wait for it", g, ErrFull, l.queued)
	}
	if bad != nil && l.err == nil {
		// A record from the core cannot be stored, so nothing may depend on it.
		l.fail(bad)
	}
	if l.err == nil {
		for _, r := range recs {
			l.put(g, r)
		}
		l.stats.Appends++
	} else {
		l.miss(g, recs)
	}
	b := l.open()
	if durable != nil {
		b.callbacks = append(b.callbacks, durable)
	}
	b.flush = b.flush || flush
	work := durable != nil || b.flush || b.size() > lazyBytesMax
	l.setFull()
	l.mu.Unlock()
	if work {
		l.wake()
	}
}

// Flushed returns how much is on disk: the number of the last flushed batch. It never
// decreases. When the log is opened again, it has at least the value that it had when a
// callback was called; if it has less, the log was restored to an earlier state. It is
// the same for all groups, and costs one atomic load.
func (l *Log) Flushed(paxosgroup.GroupID) uint64 { return l.flushed.Load() }

// Full reports whether the disk has no room for the log to grow. Who appends
// should stop taking what leads to records then, as soon as it sees it: what is
// left of the last segment is for what frees room, such as a base. What is in the
// log can be read. It ends by itself when there is room. It costs a load.
func (l *Log) Full() bool { return l.full.Load() }

// Low reports whether the disk has no room for the next segment, so that the log will
// be Full when the last one is filled. If another replica can take over the appending
// it should do so now, while there is room for entries in flight. It becomes false by
// itself when there is room. It costs one atomic load.
func (l *Log) Low() bool { return l.low.Load() }

// Crowded reports whether more than QueueBytesMax wait for the disk, which does
// not keep up or hangs. Who appends should take nothing more that leads to records
// until it ends, rather than wait: what can be done without the disk, goes on. It
// is the same for all groups, and costs a load.
func (l *Log) Crowded(paxosgroup.GroupID) bool { return l.crowded.Load() }

// setFull updates Full, Low and Crowded. Called with mu held.
func (l *Log) setFull() {
	l.low.Store(l.spareless)
	l.crowded.Store(l.queued > l.cfg.QueueBytesMax)
	full := l.blocked
	if l.spareless {
		last, end := l.segments[len(l.segments)-1], l.offset
		if l.building != nil {
			end = l.building.end()
		}
		full = full || capacity(last.size)-end < capacity(l.cfg.SegmentBytes)/reserveShare
	}
	if full != l.full.Load() {
		l.full.Store(full)
		if full {
			l.cfg.Logger.Warn("slot log is full: this region accepts nothing more until its disk has room for the next file", "dir", l.cfg.Dir, "needs", mebibytes(l.cfg.SegmentBytes))
		} else {
			l.cfg.Logger.Info("slot log has room again", "dir", l.cfg.Dir)
		}
	}
}

// miss records which slots were appended after a failure: older entries in the log must
// not be taken for their current content. Called with mu held.
func (l *Log) miss(g paxosgroup.GroupID, recs []paxosgroup.Record) {
	for _, r := range recs {
		switch r.Kind {
		case paxosgroup.RecordAccept, paxosgroup.RecordLearn, paxosgroup.RecordBase:
			slot := r.Slot
			if r.Kind == paxosgroup.RecordBase {
				slot = 0
			}
			if at, ok := l.missed[g]; !ok || slot < at {
				if l.missed == nil {
					l.missed = make(map[paxosgroup.GroupID]paxosgroup.Slot)
				}
				l.missed[g] = slot
			}
		}
	}
}

func (l *Log) wake() {
	select {
	case l.work <- struct{}{}:
	default:
	}
}

// checkReach refuses slots that are too high for any window.
func (l *Log) checkReach(g paxosgroup.GroupID, recs []paxosgroup.Record) error {
	gr := l.groups[g]
	if gr == nil {
		gr = &group{}
	}
	known := max(gr.state.base.Slot, gr.state.chosen, gr.index.last)
	for _, r := range recs {
		switch r.Kind {
		case paxosgroup.RecordBase:
			known = max(known, r.Base.Slot)
		case paxosgroup.RecordAccept, paxosgroup.RecordLearn, paxosgroup.RecordChosen:
			if r.Slot > known+slotsAheadMax {
				return fmt.Errorf("append to slot log of group %d: slot %d is too far above slot %d", g, r.Slot, known)
			}
			known = max(known, r.Slot)
		}
	}
	return nil
}

// open returns the batch for the next record. Called with mu held.
func (l *Log) open() *batch {
	if l.building == nil {
		l.building = &batch{seg: l.segments[len(l.segments)-1], offset: l.offset}
	}
	return l.building
}

// put encodes one record, and updates the index. Called with mu held.
func (l *Log) put(g paxosgroup.GroupID, r paxosgroup.Record) {
	gr := l.groups[g]
	if gr == nil {
		gr = &group{}
		l.groups[g] = gr
	}
	switch r.Kind {
	case paxosgroup.RecordPromise, paxosgroup.RecordAccept:
		gr.state.promise(r.Ballot)
	case paxosgroup.RecordChosen:
		gr.state.chosen = max(gr.state.chosen, r.Slot)
	case paxosgroup.RecordBase:
		gr.state.promise(r.Ballot)
		gr.state.restart(*r.Base)
	}
	size := bodySizeMax(r)
	b := l.reserve(recordHeaderBytes + size)
	at, frame := b.end(), len(b.buf)
	b.buf = appendRecord(b.buf, b.seg.sequence, at, recordType(r.Kind), g, func(dst []byte) []byte {
		return appendBody(dst, r, gr.state.promised)
	})
	b.records++
	l.queued += len(b.buf) - frame
	l.stats.Records++

	switch r.Kind {
	case paxosgroup.RecordAccept, paxosgroup.RecordLearn:
		if r.Slot > gr.state.base.Slot {
			l.place(gr, b, slotOf{g, r.Slot}, at, len(b.buf)-frame)
		}
	case paxosgroup.RecordBase:
		gr.index.dropThrough(r.Base.Slot, l.release)
	}
}

// place records that the slot's latest record is at offset at of b. Called with mu
// held.
func (l *Log) place(gr *group, b *batch, of slotOf, at int64, size int) {
	old := gr.index.set(of.slot, location{uint32(b.seg.sequence), uint32(at), uint32(size)})
	if old != (location{}) && old.sequence != uint32(b.seg.sequence) {
		b.replaced = append(b.replaced, replaced{of, old})
	}
	b.seg.live += int64(size)
	l.release(old)
}

// release removes a record from the amount for which its segment is needed. Called with
// mu held.
func (l *Log) release(old location) {
	if old != (location{}) {
		l.segment(old.sequence).live -= int64(old.size)
	}
}

// needed returns the first segment that is needed once b is flushed: everything in use
// is there or later, and b's own segment begins with every group's state. Called with
// mu held.
func (l *Log) needed(b *batch) uint64 {
	for _, s := range l.segments {
		if s.live > 0 || s == b.seg {
			return s.sequence
		}
	}
	panic("slotlog: a batch of a segment that is not there")
}

func (l *Log) segment(sequence uint32) *segment {
	return l.segments[uint64(sequence)-l.segments[0].sequence]
}

// reserve returns the open batch with room for size bytes in its segment. If the last
// segment has no room, it begins a new one. Called with mu held.
func (l *Log) reserve(size int) *batch {
	b := l.open()
	if b.size() == 0 {
		b.buf = l.buffer()
		l.queued += batchHeaderBytes
	}
	// The seal may need a sector of its own.
	if nextSector(b.end()+int64(size))+sealBytes <= capacity(b.seg.size) {
		if cap(b.buf)-len(b.buf) < size {
			l.extend(b, size)
		}
		return b
	}
	// The seal says that nothing follows, so that a file which lost its end is noticed.
	frame := len(b.buf)
	b.buf = appendRecord(b.buf, b.seg.sequence, b.end(), typeSeal, 0, nil)
	b.records++
	l.queued += len(b.buf) - frame
	l.seal()
	return l.begin(size)
}

// extend gives b room for a record of size bytes. A buffer doubles only up to a bound, and then another one follows it.
// Otherwise a long queue would take three times its size while it is copied. Called with mu held.
func (l *Log) extend(b *batch, size int) {
	most := l.bufferBytes()
	if len(b.buf)+size <= most {
		b.buf = append(make([]byte, 0, min(max(len(b.buf)+size, 2*cap(b.buf)), most)), b.buf...)
		return
	}
	b.filled, b.bufAt = append(b.filled, b.buf), b.size()
	if b.buf = l.takeSpare(); cap(b.buf) < max(size, most) {
		b.buf = make([]byte, 0, max(size, most))
	}
}

// bufferBytes returns the full size of a buffer. Only a larger record gets a larger one.
func (l *Log) bufferBytes() int { return l.cfg.QueueBytesMax / buffersInQueue }

// begin starts a segment behind the last, which is sealed, with room for size
// bytes, and returns its first batch, which holds the state of every group.
// Called with mu held.
func (l *Log) begin(size int) *batch {
	next := &segment{sequence: l.segments[len(l.segments)-1].sequence + 1}
	next.size = max(l.cfg.SegmentBytes, segmentBytesFor(l.stateBytes()+size))
	l.segments = append(l.segments, next)
	l.offset = sectorData
	return l.putStates()
}

// stateBytes returns the size of the records that a segment begins with. Called with mu held.
func (l *Log) stateBytes() (n int) {
	for _, gr := range l.groups {
		n += recordHeaderBytes + stateSize(gr.state)
	}
	return n
}

// segmentBytesFor returns the size of a segment that holds one batch with so many bytes of records.
func segmentBytesFor(records int) int64 {
	// The header, the batch and a seal, each with what is left of its sector.
	return int64((batchHeaderBytes+records)/sectorData+3) * sectorBytes
}

// putStates creates the first batch of a segment. Called with mu held.
func (l *Log) putStates() *batch {
	b := l.open()
	b.buf = l.buffer()
	b.flush = true
	for _, g := range slices.Sorted(maps.Keys(l.groups)) {
		gr := l.groups[g]
		b.buf = appendRecord(b.buf, b.seg.sequence, b.end(), typeState, g, func(dst []byte) []byte {
			return appendState(dst, gr.state)
		})
		b.records++
	}
	l.queued += len(b.buf)
	return b
}

const (
	spareBuffersMax = 4
	spareBytesMax   = 16 << 20 // of all that are kept
)

// buffer returns a buffer with room for a batch's header. Called with mu held.
func (l *Log) buffer() []byte {
	b := l.takeSpare()
	if b == nil {
		b = make([]byte, 0, min(16<<10, l.bufferBytes()))
	}
	return append(b, zeroSector[:batchHeaderBytes]...)
}

// takeSpare returns an empty buffer; nil if none was kept. Called with mu held.
func (l *Log) takeSpare() (b []byte) {
	if n := len(l.spare); n > 0 {
		b, l.spare[n-1], l.spare = l.spare[n-1][:0], nil, l.spare[:n-1]
	}
	return b
}

// recycle keeps the buffers of a flushed batch for reuse. Readers copy from them only with
// mu held, and cannot find them any more. Called with mu held.
func (l *Log) recycle(b *batch) {
	for _, buf := range b.filled {
		l.keepSpare(buf)
	}
	l.keepSpare(b.buf)
	b.filled, b.bufAt, b.buf = nil, 0, nil
}

func (l *Log) keepSpare(buf []byte) {
	kept := cap(buf)
	for _, other := range l.spare {
		kept += cap(other)
	}
	if len(l.spare) < spareBuffersMax && cap(buf) >= batchHeaderBytes && kept <= spareBytesMax {
		l.spare = append(l.spare, buf)
	}
}

// seal closes the open batch and queues it. Called with mu held.
func (l *Log) seal() {
	b := l.building
	l.building = nil
	if b.size() > 0 {
		b.first = l.needed(b)
		b.seal(l.number)
		l.number++
		l.offset = nextSector(b.end())
	}
	l.queue = append(l.queue, b)
}

// fail stops the log for good. Called with mu held.
func (l *Log) fail(err error) {
	if l.err == nil {
		l.err = err
		l.cfg.Logger.Error("slot log failed: this replica answers nothing until it is restarted", "dir", l.cfg.Dir, "err", err)
	}
}

// Err returns the error that stopped the log for good, or nil.
func (l *Log) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.err
}

// Lost is Err, because all groups are in this log.
func (l *Log) Lost(paxosgroup.GroupID) error { return l.Err() }

// damaged handles data that cannot be read back. The log stops, as after a failed
// flush: it is unknown what else the disk has lost, and the next start reads
// everything.
func (l *Log) damaged(err error) {
	l.mu.Lock()
	if l.err == nil { // otherwise it may never have been written
		l.stats.Damaged++
		l.fail(fmt.Errorf("read back what was written in %s: %w", l.cfg.Dir, err))
	}
	l.mu.Unlock()
	l.wake()
}

// Stats returns the counters.
func (l *Log) Stats() Stats {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.stats
	s.Segments = len(l.segments)
	s.Queued = l.queued
	return s
}

// Close flushes what was appended, calls the callbacks and releases the
// directory. It returns the error that stopped the log, if one did.
func (l *Log) Close() error {
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		<-l.stopped
		return nil
	}
	l.closed = true
	if l.timer != nil {
		l.timer.Stop()
	}
	l.mu.Unlock()
	if l.cfg.Manual {
		for l.Flush() {
		}
		close(l.stopped)
	}
	l.wake()
	<-l.stopped

	l.files.Lock()
	defer l.files.Unlock()
	errs := []error{l.err}
	if p := <-l.prepared; p.file != nil {
		if errs = append(errs, p.file.Close()); p.name == preparedName {
			errs = append(errs, l.cfg.FS.Remove(filepath.Join(l.cfg.Dir, p.name)))
		}
	}
	errs = append(errs, l.closeSpares())
	for _, s := range append(l.unused, l.segments...) {
		if s.file != nil {
			errs = append(errs, s.file.Close())
			s.file = nil
		}
	}
	errs = append(errs, l.lock.Close())
	return errors.Join(errs...)
}

// closeSpares closes the files that are no segments yet. They stay for the next start.
func (l *Log) closeSpares() (err error) {
	for _, p := range append(slices.Clip(l.pool), l.reserved) {
		if p.file != nil {
			err = errors.Join(err, p.file.Close())
		}
	}
	return err
}
