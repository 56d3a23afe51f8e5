package verdict

import (
	"slices"

	"quorate/replication/entry"
)

// Findings are the effective entries of a lost region after a mark.
type Findings struct {
	lost     string
	excerpts []excerpt
}

// all yields the facts of the lost region.
func (f *Findings) all(yield func(*fact) bool) {
	for _, e := range f.excerpts {
		for i := range e.facts {
			if found := &e.facts[i]; found.slot > e.after && found.region == f.lost && !yield(found) {
				return
			}
		}
	}
}

// Last returns the highest transaction id among the entries with a tag. It has its epoch, as
// pg_current_xact_id gave it in the lost region's server.
func (f *Findings) Last(tag entry.Tag) (xid uint64, found bool) {
	for e := range f.all {
		if e.tag == tag && tag != 0 {
			xid, found = max(xid, e.xid), true
		}
	}
	return xid, found
}

// Result returns the sealed result in the entry of a transaction; nil: it has none.
func (f *Findings) Result(tag entry.Tag, xid uint64) []byte {
	for e := range f.all {
		if e.tag == tag && e.xid == xid {
			return e.result
		}
	}
	return nil
}

// Untagged reports whether there is an entry that any session may have caused, and that cannot have its
// tag: a change of roles or settings, or a change of the schema without a tag.
func (f *Findings) Untagged() bool {
	for e := range f.all {
		if e.untagged && (!e.running || f.commits(e.attempt)) {
			return true
		}
	}
	return false
}

// commits reports whether a transaction that was sent while it ran has committed.
func (f *Findings) commits(attempt uint64) bool {
	return slices.ContainsFunc(f.excerpts, func(e excerpt) bool { return slices.Contains(e.commits, attempt) })
}
