package shard

import (
	"quorate/replication/capture"
	"quorate/sidecar/cluster/ledger"
)

// Ledger is the region's. The note of a position is nil unless it is a commit.
type Ledger = ledger.Ledger[*Stamps]

// Position is a position of the region's ledger.
type Position = ledger.Position[*Stamps]

// Unresolved counts the shard's captured commits that are neither effective nor undone. The caller
// holds mu.
func (s *Shard) Unresolved() int { return s.set.ledger.Unresolved(&s.account) }

// CommitOf identifies a transaction for the ledger.
func CommitOf(b capture.Begin) ledger.Commit {
	return ledger.Commit{Xid: b.Xid, LSN: b.CommitLSN, Time: b.CommitTime}
}
