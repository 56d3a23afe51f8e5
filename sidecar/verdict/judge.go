// Package verdict finds out from the logs which transactions of a lost leader's sessions took effect.
package verdict

import (
	"context"
	"errors"

	"quorate/replication/entry"
)

// ErrStillLeads says that there is no verdict, because the server of the lost region may still commit.
var ErrStillLeads = errors.New("the region that ran the session still leads, or leads again")

// Judge reads the logs of this region for all sessions.
type Judge struct{}

// Mark is a position in every log, up to which all slots are chosen. It never changes.
type Mark struct{}

// Mark returns a recent mark. It neither allocates nor locks.
func (j *Judge) Mark() *Mark { return nil }

// Await returns what the logs have after a mark, once no further entry of the region lost can take effect.
func (j *Judge) Await(ctx context.Context, from *Mark, lost string) (*Findings, error) {
	return nil, errors.New("the log does not name sessions")
}

// Findings are the effective entries of a lost region after a mark.
type Findings struct{}

// Last returns the highest transaction id among the entries with a tag.
func (f *Findings) Last(tag entry.Tag) (xid uint64, found bool) { return 0, false }

// Has reports whether an entry has a tag and a transaction id.
func (f *Findings) Has(tag entry.Tag, xid uint64) bool { return false }

// Untagged reports whether there is an entry that a session may have caused, and that cannot have a tag.
func (f *Findings) Untagged() bool { return true }
