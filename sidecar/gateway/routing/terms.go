package routing

import (
	"cmp"
	"slices"
	"time"
)

// Term is a time in which this region leads a shard under one ballot.
type Term struct {
	Shard string
	Order [3]uint64 // see Shards.OwnTerm
}

// Compare orders terms by their shard, and those of one shard by their time.
func (t Term) Compare(other Term) int {
	return cmp.Or(cmp.Compare(t.Shard, other.Shard), slices.Compare(t.Order[:], other.Order[:]))
}

// Precedes reports whether t is an earlier term of the same shard.
func (t Term) Precedes(other Term) bool { return t.Shard == other.Shard && t.Compare(other) < 0 }

// Terms returns this region's last term of each shard that has no other known leader since, in the order of Compare.
// The caller does not change the list.
func (l *Leaders) Terms() []Term {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.terms
}

// noteTerm brings Terms up to date for a shard and its leader, which is empty if it is not known.
func (l *Leaders) noteTerm(shards Shards, shard, leader string) {
	ofShard := func(t Term) bool { return t.Shard == shard }
	var own []Term
	switch order, leads := shards.OwnTerm(shard); {
	case leads:
		if own = []Term{{shard, order}}; slices.Contains(l.Terms(), own[0]) {
			return
		}
	case leader == "" || leader == l.region || !slices.ContainsFunc(l.Terms(), ofShard):
		return
	}
	l.set(func() {
		l.terms = append(slices.DeleteFunc(slices.Clone(l.terms), ofShard), own...)
		slices.SortFunc(l.terms, Term.Compare)
	})
}

// Opened is Shards.Opened. It is zero until the sidecar has joined the cluster.
func (l *Leaders) Opened(region string) time.Time {
	if shards := l.Joined(); shards != nil {
		return shards.Opened(region)
	}
	return time.Time{}
}
