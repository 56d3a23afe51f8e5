package capture

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"quorate/replication/entry"
)

const (
	// holdupMin is how long a commit must have waited behind a large transaction to be reported.
	holdupMin = time.Second
	// holdupTablesMax bounds the tables that are named.
	holdupTablesMax = 10
	// suspectsMax bounds the large transactions that are watched at a time. Further ones are not reported.
	suspectsMax = 64
)

// Holdup is a large transaction behind which another commit has waited. Commits are sent and
// confirmed in order, so that wait lasts until the large transaction is confirmed.
type Holdup struct {
	Header entry.Header
	Tables []string      // the first that it changed, with their schemas
	Waited time.Duration // by the next commit, which has waited longest
}

// suspect is a large transaction that is not confirmed yet, or that no commit has followed yet.
type suspect struct {
	Holdup
	from      time.Time // when it was committed, and all earlier commits had been received
	next      time.Time // when the next transaction was committed
	confirmed time.Time
}

// holdups notices such transactions. Only confirm may be called beside the read loop.
type holdups struct {
	report func(Holdup)      // nil: nobody wants to know
	names  map[uint32]string // of relations

	relations []uint32  // of the transaction being received
	received  time.Time // the previous commit, or the start of the stream

	watching atomic.Bool // there are suspects

	mu       sync.Mutex
	suspects []suspect
	released time.Time // when the previous suspect was confirmed
}

// begin forgets the tables of the previous transaction.
func (h *holdups) begin() { h.relations = h.relations[:0] }

// change notes a table of the transaction.
func (h *holdups) change(relation uint32) {
	if len(h.relations) < holdupTablesMax && !slices.Contains(h.relations, relation) {
		h.relations = append(h.relations, relation)
	}
}

// commit notes the end of a transaction that is about to be proposed.
func (h *holdups) commit(header entry.Header, large bool) {
	previous := h.received
	h.received = time.Now()
	if h.report == nil || !large && !h.watching.Load() {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if n := len(h.suspects); n > 0 && h.suspects[n-1].next.IsZero() {
		h.suspects[n-1].next = header.CommitTime
	}
	if large && len(h.suspects) < suspectsMax {
		s := suspect{Header: header, from: latest(previous, header.CommitTime)}
		for _, relation := range h.relations {
			s.Tables = append(s.Tables, h.names[relation])
		}
		h.suspects = append(h.suspects, s)
	}
	h.judge()
}

// confirm notes that the commits up to lsn are released.
func (h *holdups) confirm(lsn entry.LSN) {
	if !h.watching.Load() {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for i := range h.suspects {
		if s := &h.suspects[i]; s.confirmed.IsZero() && s.Header.EndLSN <= lsn {
			s.confirmed = time.Now()
		}
	}
	h.judge()
}

// judge reports or forgets the suspects of which all is known. The caller holds mu.
func (h *holdups) judge() {
	for len(h.suspects) > 0 && !h.suspects[0].confirmed.IsZero() && !h.suspects[0].next.IsZero() {
		s := h.suspects[0]
		h.suspects = slices.Delete(h.suspects, 0, 1)
		if s.Waited = s.confirmed.Sub(latest(s.from, s.next, h.released)); s.Waited >= holdupMin {
			h.report(s.Holdup)
		}
		h.released = s.confirmed
	}
	h.watching.Store(len(h.suspects) > 0)
}

func latest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }
