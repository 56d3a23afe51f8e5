package slotlog

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"time"
)

// write is the log's goroutine: it writes and flushes what has gathered while
// it was flushing, then calls the callbacks.
func (l *Log) write() {
	defer close(l.stopped)
	for range l.work {
		for {
			if before := l.beforeFlush.Load(); before != nil {
				(*before)()
			}
			did, closing := l.turn()
			if !did && closing {
				return
			}
			if !did {
				break
			}
		}
	}
}

// BeforeFlush has the log's goroutine call f whenever it is about to write and flush. What is appended
// meanwhile is in that flush. f must return soon.
func (l *Log) BeforeFlush(f func()) { l.beforeFlush.Store(&f) }

// Flush does what the log's goroutine does in one turn, for an owner that chose
// Config.Manual: it writes and flushes what has gathered, calls the callbacks, and
// reports whether there was anything. While the disk is full, it checks for room. It
// must not be called from a callback, nor by two goroutines at once.
func (l *Log) Flush() bool {
	if !l.cfg.Manual {
		panic("slotlog: Flush of a log that has a goroutine for it")
	}
	l.mu.Lock()
	l.retry = true
	l.mu.Unlock()
	did, _ := l.turn()
	return did
}

// turn flushes once and reports whether there was anything to do.
func (l *Log) turn() (did, closing bool) {
	batches, callbacks, retry, closing := l.take()
	if retry {
		l.prepareAgain()
	}
	done := l.flush(batches)
	if done == len(batches) {
		l.call(callbacks)
	} else {
		// They wait for all before them.
		l.mu.Lock()
		last := l.queue[len(l.queue)-1]
		last.callbacks = append(last.callbacks, callbacks...)
		l.mu.Unlock()
	}
	if done > 0 {
		// After the callbacks: this can wait, commits cannot.
		if err := l.retire(); err != nil {
			l.cfg.Logger.Warn("slot log cannot delete an obsolete segment, retrying", "dir", l.cfg.Dir, "err", err)
		}
		l.clean()
	}
	if done < len(batches) && l.cutAhead() {
		return true, closing
	}
	return done > 0 || done == len(batches) && len(callbacks) > 0, closing
}

func (l *Log) call(callbacks []func(error)) {
	if len(callbacks) == 0 {
		return
	}
	l.mu.Lock()
	err := l.err
	l.mu.Unlock()
	for _, durable := range callbacks {
		durable(err)
	}
}

// take returns the batches to flush now, callbacks that wait for nothing but
// these, and whether it is time to look for room again.
func (l *Log) take() (batches []*batch, callbacks []func(error), retry, closing bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	retry, l.retry = l.retry, false
	if l.blocked && !retry && !l.closed && l.err == nil {
		return nil, nil, false, false
	}
	if b := l.building; b != nil {
		switch {
		case b.flush || b.size() > lazyBytesMax || l.closed || l.err != nil:
			l.seal()
		default:
			callbacks, b.callbacks = b.callbacks, nil
		}
	}
	return append(batches, l.queue...), callbacks, retry, l.closed
}

// flush makes the batches durable, as many as there is room for, calls their
// callbacks and returns how many are dealt with.
func (l *Log) flush(batches []*batch) int {
	if len(batches) == 0 {
		return 0
	}
	l.mu.Lock()
	err := l.err
	l.mu.Unlock()
	done := 0
	if err == nil {
		done, err = l.writeBatches(batches)
	}

	l.mu.Lock()
	if err != nil && errors.Is(err, ErrFull) && !l.closed && l.err == nil {
		// Nothing was written: it can be tried again.
		l.block(err)
		batches, err = batches[:done], nil
	} else {
		l.blocked = false
	}
	if err != nil {
		l.fail(err)
		done = len(batches)
	}
	l.queue = l.queue[len(batches):]
	if len(l.queue) == 0 {
		l.queue = nil
	}
	for _, b := range batches {
		l.queued -= b.size()
		if err == nil {
			l.detachBefore(b.first)
			l.recycle(b)
		}
	}
	if err == nil && done > 0 {
		for _, b := range batches { // before anybody hears of them
			l.flushed.Store(max(l.flushed.Load(), b.number))
		}
	}
	l.setFull()
	l.mu.Unlock()

	for _, b := range batches {
		for _, durable := range b.callbacks {
			durable(err)
		}
	}
	return done
}

// writeBatches writes batches in order and returns how many are flushed. Each is
// flushed before the next is begun, so that only the last can be torn. There are
// several where a segment ends, and when there is room again after a while.
func (l *Log) writeBatches(batches []*batch) (done int, err error) {
	var dirty *segment
	for i, b := range batches {
		if b.size() == 0 {
			continue
		}
		if dirty != nil {
			if err := l.sync(dirty); err != nil {
				return done, err
			}
			dirty, done = nil, i
		}
		if b.seg.file == nil {
			if err := l.create(b.seg); err != nil {
				return done, err
			}
		}
		written, err := l.writeStamped(b)
		if err != nil {
			return done, err
		}
		dirty = b.seg
		l.mu.Lock()
		l.stats.Batches++
		l.stats.Bytes += written
		l.mu.Unlock()
	}
	if dirty != nil {
		if err := l.sync(dirty); err != nil {
			return done, err
		}
	}
	return len(batches), nil
}

// frameSectors is how many sectors are stamped and written at a time: few enough to stay in a
// processor's cache.
const frameSectors = 512

// writeStamped writes a batch in its form on disk, and returns how many bytes that takes.
func (l *Log) writeStamped(b *batch) (written uint64, err error) {
	offset := b.offset
	for at := 0; at < b.size(); {
		part := b.slice(at, min(b.size()-at, frameSectors*sectorData))
		l.frame = appendStamped(l.frame[:0], part, b.seg.sequence, offset)
		if _, err := b.seg.file.WriteAt(l.frame, position(offset)); err != nil {
			return 0, fmt.Errorf("write %d bytes at %d of segment %d: %w", len(l.frame), offset, b.seg.sequence, err)
		}
		written += uint64(len(l.frame))
		offset += int64(len(part))
		at += len(part)
	}
	return written, l.writeAhead(b.seg, position(b.offset)+int64(written), written)
}

// aheadBytes is how much of a new file is written ahead of the records.
const aheadBytes = 256 << 10

// writeAhead writes zeros behind the records if these have reached space that is only
// reserved. The first write there changes the file's metadata, and ext4 and XFS then write
// their journal with the flush too. This way few flushes do that. For a large batch the zeros
// would cost more than the journal.
func (l *Log) writeAhead(s *segment, end int64, batch uint64) error {
	if end <= s.written {
		return nil
	}
	if batch >= aheadBytes/4 {
		s.written = end
		return nil
	}
	s.written = min(end+aheadBytes, s.size)
	if _, err := s.file.WriteAt(zeros[:s.written-end], end); err != nil {
		return fmt.Errorf("write ahead of segment %d: %w", s.sequence, err)
	}
	return nil
}

var zeros [aheadBytes]byte

func (l *Log) sync(s *segment) error {
	if note := l.cfg.NoteFlush; note != nil {
		defer func(began time.Time) { note(time.Since(began)) }(time.Now())
	}
	if err := s.file.Datasync(); err != nil {
		return fmt.Errorf("flush segment %d: %w", s.sequence, err)
	}
	l.mu.Lock()
	l.stats.Flushes++
	l.mu.Unlock()
	return nil
}

// create gives s its file and has the next one prepared meanwhile. ErrFull says
// that nothing has changed.
func (l *Log) create(s *segment) error {
	if s.fromReserve {
		p := l.reserved
		l.reserved = preparedFile{}
		return l.publish(p, s)
	}
	p := <-l.prepared
	if s.size != l.cfg.SegmentBytes {
		// Larger than all others: the prepared one is for the next.
		l.prepared <- p
		var err error
		if p, err = makeFile(l.cfg.FS, l.cfg.Dir, largeName, s.size); err != nil {
			return err
		}
		return l.publish(p, s)
	}
	if p.file == nil {
		var err error
		if p, err = makeFile(l.cfg.FS, l.cfg.Dir, preparedName, s.size); err != nil {
			l.prepared <- preparedFile{}
			return err
		}
	}
	if err := l.publish(p, s); err != nil {
		l.prepared <- preparedFile{}
		return err
	}
	l.prepare()
	return nil
}

func (l *Log) publish(p preparedFile, s *segment) error {
	l.mu.Lock()
	named := *s // Append counts records in s meanwhile
	l.mu.Unlock()
	if err := p.publish(l.cfg.FS, l.cfg.Dir, &named); err != nil {
		return errors.Join(err, p.file.Close())
	}
	l.mu.Lock()
	s.file, s.written = named.file, named.written
	l.mu.Unlock()
	return nil
}

// prepare sees to the next segment's file: one that is not used any more, or else
// a new one, made in the background. Close, or the next create, waits for it.
func (l *Log) prepare() {
	l.renewReserve()
	if n := len(l.pool); n > 0 {
		p := l.pool[n-1]
		l.pool = l.pool[:n-1]
		l.pooled.Store(int64(n - 1))
		l.offer(p)
		return
	}
	if l.cfg.Manual {
		l.offer(l.makeNext())
		return
	}
	go func() { l.offer(l.makeNext()) }()
}

func (l *Log) makeNext() preparedFile {
	p, err := makeFile(l.cfg.FS, l.cfg.Dir, preparedName, l.cfg.SegmentBytes)
	if err != nil {
		l.mu.Lock()
		known := l.spareless
		l.mu.Unlock()
		if !known { // it is tried again every RetryInterval
			l.cfg.Logger.Warn("slot log cannot prepare its next file, retrying", "dir", l.cfg.Dir, "err", err)
		}
	}
	return p
}

// offer puts the next segment's file, or that there is none, where create finds
// it.
func (l *Log) offer(p preparedFile) {
	l.mu.Lock()
	l.spareless = p.file == nil
	if l.spareless {
		l.retryLater()
	}
	l.setFull()
	l.mu.Unlock()
	l.prepared <- p
}

// prepareAgain tries once more if there was no room for the next segment.
func (l *Log) prepareAgain() {
	select {
	case p := <-l.prepared:
		if p.file == nil {
			l.prepare()
		} else {
			l.prepared <- p
		}
	default: // in progress
	}
}

// block notes that what is queued waits for room. Called with mu held.
func (l *Log) block(err error) {
	if !l.blocked {
		l.cfg.Logger.Warn("slot log is full: this region accepts nothing more until its disk has room for the next file", "dir", l.cfg.Dir, "needs", mebibytes(l.cfg.SegmentBytes), "err", err)
	}
	l.blocked = true
	l.retryLater()
}

// retryLater has the writer look for room again. Called with mu held.
func (l *Log) retryLater() {
	if l.cfg.Manual || l.closed {
		return
	}
	if l.timer != nil {
		l.timer.Stop()
	}
	l.timer = time.AfterFunc(l.cfg.RetryInterval, func() {
		l.mu.Lock()
		l.retry = true
		l.mu.Unlock()
		l.wake()
	})
}

// detachBefore removes the segments from the log that are no longer needed according to
// a batch that has just been flushed, so that the next start does not miss them. Called
// with mu held.
func (l *Log) detachBefore(first uint64) {
	n := 0
	for l.segments[n].sequence < first {
		n++
	}
	l.unused = append(l.unused, l.segments[:n]...)
	l.segments = l.segments[n:]
}

// poolMax bounds the files kept to be used again, beside the prepared one.
const poolMax = 2

// retire removes the files of unused segments, oldest first, once no reader uses them:
// they are kept for reuse, or deleted. If that fails for one, it stays with all later
// ones until the next attempt, so that the existing files never have a gap.
func (l *Log) retire() error {
	if len(l.unused) == 0 {
		return nil
	}
	l.files.Lock()
	defer l.files.Unlock()
	for len(l.unused) > 0 {
		s := l.unused[0]
		p := preparedFile{s.file, unusedName(s.sequence), s.size}
		from, to := filepath.Join(l.cfg.Dir, segmentName(s.sequence)), filepath.Join(l.cfg.Dir, p.name)
		keep := s.size == l.cfg.SegmentBytes && len(l.pool) < poolMax && l.reserved.file != nil
		var err error
		if keep {
			err = l.cfg.FS.Rename(from, to)
		} else {
			err = l.cfg.FS.Remove(from)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		// Before the next goes, and before anything is written to this one: a name
		// that comes back must find what belongs to it.
		if err := l.cfg.FS.SyncDir(l.cfg.Dir); err != nil {
			return err
		}
		l.unused = l.unused[1:]
		if !keep {
			if err := s.file.Close(); err != nil {
				return err
			}
			l.renewReserve()
			continue
		}
		l.pool = append(l.pool, p)
		l.pooled.Store(int64(len(l.pool)))
	}
	l.mu.Lock()
	spareless := l.spareless
	l.mu.Unlock()
	if spareless {
		l.prepareAgain()
	}
	return nil
}
