package backup

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// Link identifies the history of a log up to some slot. It is a chain of hashes over the entries from
// the last commit on. No two histories share a commit that was made after they parted, so the chain
// need not begin earlier, and anyone with these few entries can compute it: all writers agree,
// wherever they have begun. The zero Link means that the commit is not known.
type Link struct {
	Commit paxosgroup.Slot `json:"commit"`
	Hash   string          `json:"hash"`
}

// Extended returns the link after further entries.
func (l Link) Extended(entries []paxosgroup.Delivered) Link {
	for i, d := range slices.Backward(entries) {
		if commit, is := commitOf(d); is {
			// Headers are not encrypted, and a short row could be guessed from its hash.
			d.Entry.Payload = fmt.Appendf(nil, "%d %d", commit.Xid, commit.CommitTime.UnixMicro())
			l, entries = Link{Commit: d.Slot}.next(d), entries[i+1:]
			break
		}
	}
	for i := 0; i < len(entries) && l != (Link{}); i++ {
		l = l.next(entries[i])
	}
	return l
}

func (l Link) next(d paxosgroup.Delivered) Link {
	sum := sha256.Sum256(AppendEntries([]byte(l.Hash), []paxosgroup.Delivered{d}))
	return Link{Commit: l.Commit, Hash: hex.EncodeToString(sum[:16])}
}

// contradicts reports whether two links at one slot are of different histories.
func (l Link) contradicts(m Link) bool { return l != m && l != (Link{}) && m != (Link{}) }

// commitOf returns the header of the transaction that an entry completes, if it does.
func commitOf(d paxosgroup.Delivered) (entry.Header, bool) {
	if d.Verdict != paxosgroup.Effective || d.Entry.Kind != paxosgroup.KindData {
		return entry.Header{}, false
	}
	p, err := entry.Decode(d.Entry.Payload)
	return p.Header, err == nil && (p.Type == entry.TypeTransaction || p.Type == entry.TypeCommit)
}

// CommitTime returns when the transaction that an entry completes has committed; zero for other entries.
func CommitTime(d paxosgroup.Delivered) time.Time {
	if commit, is := commitOf(d); is {
		return commit.CommitTime.UTC()
	}
	return time.Time{}
}

// linkEntriesMax bounds the search for the commit with which a link begins.
const linkEntriesMax = 64

// linkAt returns the link of a log at a slot, and the time of its commit. Both are zero if the log
// does not have that commit.
func (g GroupLog) linkAt(slot paxosgroup.Slot) (Link, time.Time) {
	var tail []paxosgroup.Delivered
	for ; g != nil && slot > 0 && len(tail) < linkEntriesMax; slot-- {
		entries, err := g.Read(slot, 0)
		if err != nil || len(entries) == 0 {
			break
		}
		tail = slices.Insert(tail, 0, entries[0])
		if committed := CommitTime(tail[0]); !committed.IsZero() {
			return Link{}.Extended(tail), committed
		}
	}
	return Link{}, time.Time{}
}
