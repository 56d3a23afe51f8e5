package wal

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// tailBytesMax bounds what a Tail keeps. Beyond it, a query costs little beside its result.
	tailBytesMax = 1 << 20
	// shareWithin bounds the wait for another Reader's query, whose session may be blocked.
	shareWithin = 20 * time.Millisecond
)

// Tail is the newest part of a server's WAL, which one Reader fetches for all that need it. It is good for
// one run of the server. The zero value is ready for use, also by several goroutines.
type Tail struct {
	changes     atomic.Uint64
	invalidated atomic.Uint64

	mu       sync.Mutex
	from     uint64
	bytes    []byte // from there to the end of what was on disk,
	arrival  uint64 // at a moment after this one
	fetching *fetch // nil: no query runs
}

// fetch is a running query.
type fetch struct {
	arrival uint64
	done    chan struct{}
}

// Need says how new the end of the WAL must be for a read. The zero value asks for a query that is not shared.
type Need struct {
	Tail *Tail
	// Arrival is the present value of a counter that all users of the Tail share, and that never falls. The
	// read covers what was on disk when the counter got that value.
	Arrival uint64
	// Now makes it cover what is on disk when it begins.
	Now bool
}

// Changes returns a number that grows when a read meets a record that may have changed a database. A
// server without clients writes none: see ChangesNothing.
func (t *Tail) Changes() uint64 { return t.changes.Load() }

// Invalidated returns the end of the newest commit record that a read has met, and that may have changed a
// catalog; 0 if there was none.
func (t *Tail) Invalidated() uint64 { return t.invalidated.Load() }

// read is Reader.read, without a query if another Reader has what is needed, or is getting it.
func (t *Tail) read(ctx context.Context, w *Reader, need Need, from uint64) (flushed uint64, b []byte, err error) {
	t.mu.Lock()
	if f := t.fetching; !need.Now && f != nil && f.arrival >= need.Arrival && !t.has(need, from) {
		t.mu.Unlock()
		select {
		case <-f.done:
		case <-time.After(shareWithin):
		}
		t.mu.Lock()
	}
	if !need.Now && t.has(need, from) {
		defer t.mu.Unlock()
		return t.end(), t.bytes[min(from, t.end())-t.from:], nil
	}
	own := &fetch{need.Arrival, make(chan struct{})}
	t.fetching = own
	t.mu.Unlock()

	flushed, b, err = w.read(ctx, from)

	t.mu.Lock()
	defer t.mu.Unlock()
	if err == nil && from+uint64(len(b)) >= flushed && len(b) <= tailBytesMax {
		t.keep(from, b, need.Arrival)
	}
	if t.fetching == own {
		t.fetching = nil
	}
	close(own.done)
	return flushed, b, err
}

func (t *Tail) end() uint64 { return t.from + uint64(len(t.bytes)) }

func (t *Tail) has(need Need, from uint64) bool {
	return t.from != 0 && t.from <= from && t.arrival >= need.Arrival
}

// keep joins b to the earlier bytes if it can, because another Reader may not have got as far. Bytes that
// were handed out do not change.
func (t *Tail) keep(from uint64, b []byte, arrival uint64) {
	if from < t.from || from > t.end() || len(t.bytes)+len(b) > tailBytesMax {
		t.from, t.bytes, t.arrival = from, b, arrival
		return
	}
	known := min(t.end()-from, uint64(len(b)))
	t.bytes, t.arrival = append(t.bytes, b[known:]...), max(t.arrival, arrival)
}

// noticing is a Visitor that counts changes for a Tail.
type noticing struct {
	Visitor
	tail   *Tail
	reader *Reader
}

func (n noticing) Wants(header Record) uint64 {
	if !ChangesNothing(header) {
		n.tail.changes.Add(1)
	}
	if header.Manager() == ManagerXact && !header.Invalidates() && header.Length() >= invalidatingCommitBytes {
		end := n.reader.after(n.reader.after(n.reader.at, 0), (header.Length()+7)&^7)
		for known := n.tail.invalidated.Load(); known < end && !n.tail.invalidated.CompareAndSwap(known, end); {
			known = n.tail.invalidated.Load()
		}
	}
	return n.Visitor.Wants(header)
}

// bareCommitBytes is the length of a commit record with only its time and its database. A transaction that has
// changed a catalog writes a longer one, and so does replay.
const bareCommitBytes = HeaderBytes + 2 + 8 + 4 + 8

// ChangesNothing reports whether a record is one of a checkpoint, a list of running transactions, the
// pruning of a page, which any reader may do, or a bare commit or abort. The sidecar writes these when it changes
// its unlogged tables, and when it uses up transaction ids. What else a transaction wrote has its own records.
func ChangesNothing(r Record) bool {
	const operation, commit, abort, prune = 0x70, 0x00, 0x20, 0x10
	switch r.Manager() {
	case managerXLOG, managerStandby:
		return true
	case ManagerHeap2:
		return r.Info()&operation == prune
	case ManagerXact:
		return (r.Info()&operation == commit || r.Info()&operation == abort) && r.Length() <= bareCommitBytes
	}
	return false
}
