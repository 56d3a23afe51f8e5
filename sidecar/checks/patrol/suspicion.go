package patrol

import (
	"maps"
	"slices"
	"strings"

	"quorate/replication/verify"
)

// suspicion is what has differed between this region and another in every round of readings. A round reads this
// region, then the other, then this one again. The other region is at a slot between the two, so that it differs
// rightly only in what was written meanwhile.
type suspicion struct {
	// open has the rows, buckets or objects that no round has found equal, by id; nil before the first round.
	open         map[string]*suspect
	here, theirs []verify.Row // of the last round
	otherRelease bool         // the two servers may print one definition in different ways
}

type suspect struct {
	key          []string
	here, theirs string // its digests in the first round; empty: it did not exist
	moved        bool   // a later reading has given another digest
}

func id(key []string) string { return strings.Join(key, "\x00") }

// digests returns the digests of a reading by id. Major versions print definitions in different ways, so that
// between them only the existence of an object counts.
func digests(r verify.Reading, otherMajor bool) map[string]string {
	all := make(map[string]string, len(r.Each))
	for _, row := range r.Each {
		if !otherMajor {
			all[id(row.Key)] = row.Digest
		} else if row.Portable != "" {
			all[id(row.Key)] = "exists"
		}
	}
	return all
}

// round takes in one round of readings.
func (s *suspicion) round(before, theirs, after verify.Reading) {
	otherMajor := before.Server != theirs.Server
	first, other, last := digests(before, otherMajor), digests(theirs, otherMajor), digests(after, otherMajor)
	if s.open == nil {
		s.open = map[string]*suspect{}
		for _, row := range slices.Concat(before.Each, theirs.Each) {
			s.open[id(row.Key)] = &suspect{key: row.Key, here: first[id(row.Key)], theirs: other[id(row.Key)]}
		}
	}
	for _, key := range slices.Concat(before.Unsettled, theirs.Unsettled, after.Unsettled) {
		delete(s.open, id(key))
	}
	for at, one := range s.open {
		if other[at] == first[at] || other[at] == last[at] {
			delete(s.open, at)
		}
		one.moved = one.moved || first[at] != one.here || last[at] != one.here || other[at] != one.theirs
	}
	s.here, s.theirs, s.otherRelease = after.Each, theirs.Each, before.Release != theirs.Release
}

// dropMoving forgets what was written during the rounds.
func (s *suspicion) dropMoving() {
	maps.DeleteFunc(s.open, func(_ string, one *suspect) bool { return one.moved })
}

func (s *suspicion) has(key []string) bool {
	one := s.open[id(key)]
	return one != nil && !one.moved
}

// onlyPrinted reports whether a suspected definition may be the same in both regions.
func (s *suspicion) onlyPrinted(key []string) bool {
	one := s.open[id(key)]
	return s.otherRelease && one.here != "" && one.theirs != ""
}

// suspects returns the keys of what is open and has not moved, sorted.
func (s *suspicion) suspects() (keys [][]string) {
	for _, at := range slices.Sorted(maps.Keys(s.open)) {
		if one := s.open[at]; !one.moved {
			keys = append(keys, one.key)
		}
	}
	return keys
}

// narrowed returns a range of at most verify.EachMax rows that begins and ends with a suspect. Only a region that
// has a row knows its place in the order of the keys. The other region's list comes first, so that the range
// cannot hold any number of rows which only that region has.
func (s *suspicion) narrowed(p verify.Part) verify.Part {
	for _, list := range [][]verify.Row{s.theirs, s.here} {
		first := slices.IndexFunc(list, func(r verify.Row) bool { return s.has(r.Key) })
		if first < 0 {
			continue
		}
		if first > 0 {
			p.After = list[first-1].Key
		}
		for _, r := range list[first:min(first+verify.EachMax, len(list))] {
			if s.has(r.Key) {
				p.Through = r.Key
			}
		}
		break
	}
	return p
}
