package capture

import (
	"slices"
	"time"

	"quorate/replication/entry"
)

const (
	// holdupMin is how long a commit must have waited behind a large transaction to be reported.
	holdupMin = time.Second
	// holdupTablesMax bounds the tables that are named.
	holdupTablesMax = 10
)

// Holdup is a large transaction behind which another commit has waited. The server sends one
// transaction at a time, so the wait is at least as long as the rest of the transfer.
type Holdup struct {
	Header entry.Header
	Tables []string      // the first that it changed, with their schemas
	Waited time.Duration // by the next commit
}

// holdups notices such transactions. It reads the clock only for those in fragments.
type holdups struct {
	report func(Holdup)      // nil: nobody wants to know
	names  map[uint32]string // of relations

	relations []uint32  // of the transaction being received
	begun     time.Time // its first fragment

	last        *Holdup   // the previous commit, if it was large
	from, until time.Time // when that was received
}

// begin forgets the tables of the previous transaction.
func (h *holdups) begin() { h.relations = h.relations[:0] }

// change notes a table of the transaction.
func (h *holdups) change(relation uint32) {
	if len(h.relations) < holdupTablesMax && !slices.Contains(h.relations, relation) {
		h.relations = append(h.relations, relation)
	}
}

// commit notes the end of a transaction that is proposed, and reports the previous one if this one
// has waited for it.
func (h *holdups) commit(header entry.Header, large bool) {
	if last := h.last; last != nil {
		h.last = nil
		if last.Waited = min(h.until.Sub(h.from), h.until.Sub(header.CommitTime)); last.Waited >= holdupMin {
			h.report(*last)
		}
	}
	if !large || h.report == nil {
		return
	}
	h.last, h.from, h.until = &Holdup{Header: header}, h.begun, time.Now()
	for _, relation := range h.relations {
		h.last.Tables = append(h.last.Tables, h.names[relation])
	}
}
