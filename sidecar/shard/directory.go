package shard

import (
	"slices"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/cluster/placement"
	"quorate/sidecar/status/admin"
)

// Directory decides for the shards of this region where commits and marks belong.
type Directory = placement.Directory[*Shard]

// Directory returns it for the present shards. The caller holds mu for as long as it uses the result.
func (set *Set) Directory() Directory { return set.DirectoryOf(entry.FirstDatabase) }

// DirectoryOf is Directory for any database. Only the first has shards beside main.
func (set *Set) DirectoryOf(db entry.Database) Directory {
	d := Directory{Known: set.known, Running: set.running, Marks: set.marks[db]}
	if db != entry.FirstDatabase {
		d.Known, d.Running = d.Known[:1], d.Running[:1]
	}
	if d.Marks == nil {
		d.Marks = &placement.Marks{}
		set.marks[db] = d.Marks
	}
	return d
}

// View implements placement.Shard. The caller holds mu.
func (s *Shard) View() placement.View {
	return placement.View{
		Group: s.groupID, Schemas: s.placed.Schemas, Placed: &s.placed.Record, Account: &s.account,
		Learned: s.view.learned, Applied: s.role.applied, Recorded: s.recorded,
		Joined: s.joins.recorded, Admitted: s.joins.admitted, Awaits: s.role.awaits,
		Proposing: s.role.proposing, Promoting: s.role.state == admin.StatePromoting, Open: s.role.open, Settled: s.role.settled,
	}
}

// OfGroup returns the shard of a group that takes part. The caller holds mu.
func (set *Set) OfGroup(group paxosgroup.GroupID) *Shard {
	if i := int(group) - 1; i >= 0 && i < len(set.running) && set.running[i].groupID == group {
		return set.running[i]
	}
	return set.known[slices.IndexFunc(set.known, func(s *Shard) bool { return s.groupID == group })]
}
