package wait

import (
	"time"

	"quorate/replication/entry"
)

// Transaction describes a transaction without its rows.
type Transaction struct {
	Header entry.Header // its EndLSN is zero while the transaction runs, and its sizes are those so far
	Traced bool         // the leader exports its spans
}

// Commit has the times of a commit in its own region, by the sidecar's clock.
type Commit struct {
	Transaction
	Pieces Pieces

	Committed time.Time // PostgreSQL began to write the commit record
	Sent      time.Time // PostgreSQL began to send the commit
	Received  time.Time // the sidecar began to receive it
	Merged    time.Time // the streams of the other databases had got as far; zero: it has not waited for them
	Captured  time.Time // the sidecar had all of it
	Proposed  time.Time // the group took the proposal; its proposer may have been told of that only after Chosen
	Chosen    time.Time // the entry was known to be effective
	Confirmed time.Time // PostgreSQL was told

	Reelected bool // the term in which it was proposed had ended when it was confirmed
}

// Pieces says how a large transaction travelled while it ran. Count is zero for any other transaction.
type Pieces struct {
	Count       int
	Bytes       uint64
	First, Last time.Time // when they were proposed
	Brake       Brake
}

// Brake says for how long the sidecar had a running transaction's writer slowed.
type Brake struct {
	First  time.Time     // when that began
	Took   time.Duration // in all
	PaceOf string        // what it was last slowed for
}

// Wait returns how long the client waited.
func (c *Commit) Wait() time.Duration { return max(c.Confirmed.Sub(c.Committed), 0) }

// A transaction is large from either of these sizes on. Only a large one is blamed for the time that later
// commits spend in the server or on the network.
const (
	largeBytes   = 256 << 10
	largeChanges = 2000
)

func (c *Commit) large() bool {
	return c.Pieces.Count > 0 || c.Header.BodyBytes >= largeBytes || c.Header.Changes >= largeChanges
}

// precedes reports whether the transaction has committed, and did so before another.
func (c *Commit) precedes(later *Commit) bool {
	return c.Header.EndLSN != 0 && c.Header.EndLSN < later.Header.EndLSN
}
