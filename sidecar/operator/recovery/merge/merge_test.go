package merge

import (
	"errors"
	"reflect"
	"slices"
	"testing"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/cluster/placement"
)

type slots = map[paxosgroup.GroupID]paxosgroup.Slot

// holding returns a holder whose log of main has the slots after base, up to chosen.
func holding(name string, database bool, base, chosen paxosgroup.Slot) Holder {
	return Holder{Name: name, Database: database, Logs: map[paxosgroup.GroupID]*Log{Main: {Base: paxosgroup.Base{Slot: base}, Chosen: chosen}}}
}

func applied(h Holder, slot paxosgroup.Slot) Holder {
	h.Applied = slots{Main: slot}
	return h
}

func TestWhichDatabasesGoOn(t *testing.T) {
	for _, tc := range []struct {
		name       string
		holders    []Holder
		databases  []string
		start, end paxosgroup.Slot
	}{
		{"a witness continues a database", []Holder{holding("db", true, 0, 10), holding("witness", false, 10, 30)}, []string{"db"}, 0, 30},
		{"one behind a gap is seeded", []Holder{holding("old", true, 0, 9), holding("new", true, 10, 30)}, []string{"new"}, 10, 30},
		{"the store closes the gap", []Holder{holding("db", true, 0, 9), holding("witness", false, 10, 30), holding("store", false, 9, 12)}, []string{"db"}, 0, 30},
		{"no database reaches the witness", []Holder{holding("db", true, 0, 9), holding("witness", false, 10, 30)}, nil, 10, 30},
		{"one that is ahead of all logs is the only one", []Holder{holding("a", true, 0, 30), applied(holding("b", true, 0, 20), 33)}, []string{"b"}, 0, 33},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p, err := Merge(tc.holders)
			if errors.Is(err, ErrNoDatabase) != (tc.databases == nil) || p == nil {
				t.Fatal(err)
			}
			if s := p.Shard(Main); !slices.Equal(p.Databases, tc.databases) || s.Start.Slot != tc.start || s.End != tc.end {
				t.Errorf("databases %v, slots after %d up to %d", p.Databases, s.Start.Slot, s.End)
			}
		})
	}
}

func step(slot paxosgroup.Slot, number uint32, s entry.Step, after uint64, schemas ...string) Placement {
	return Placement{Slot: slot, Number: number, Step: s, After: after, Schemas: schemas}
}

// A survivor has learned a fold, but not the end of the log that it continues.
func TestAMissingFoldTakesBackWhatFollowed(t *testing.T) {
	h := holding("r", true, 5, 100)
	h.Logs[Main].Placements = []Placement{
		step(10, 3, entry.Made, 0, "us"), step(50, 2, entry.Folded, 40), step(60, 3, entry.Changed, 0, "us", "ca"), step(70, 3, entry.Apart, 0), step(80, 4, entry.Made, 0, "asia"),
	}
	h.Logs[2] = &Log{Chosen: 39}
	h.Logs[3] = &Log{Chosen: 9, Placements: []Placement{step(2, 3, entry.Opened, 70)}}
	h.Logs[4] = &Log{Chosen: 1}
	p, err := Merge([]Holder{h})
	if err != nil {
		t.Fatal(err)
	}
	if got := []paxosgroup.Slot{p.Shard(Main).Keep, p.Shard(2).Keep, p.Shard(3).Keep}; !slices.Equal(got, []paxosgroup.Slot{49, 39, 1}) || !p.Shard(4).Unmade {
		t.Fatalf("logs end at %v; unmade: %t", got, p.Shard(4).Unmade)
	}
	eu, err := p.Revert(2, Placed{Decided: 50, After: 40, Opened: 3, Gate: 2})
	if want := (placement.Record{Apart: true, Decided: 3, Opened: 3, Gate: 2}); err != nil || !reflect.DeepEqual(eu.Record, want) {
		t.Errorf("the folded shard: %+v, %v", eu, err)
	}
	us, err := p.Revert(3, Placed{Apart: true, Decided: 70, Opened: 70, Gate: 2, Schemas: []string{"us", "ca"}})
	if err != nil || !reflect.DeepEqual(us.Record, placement.Record{}) || !slices.Equal(us.Schemas, []string{"us"}) {
		t.Errorf("the unfolded shard: %+v, %v", us, err)
	}
	if _, err := p.Revert(2, Placed{Decided: 50, After: 40}); err == nil {
		t.Error("a shard is set apart although nothing says since when")
	}
}

// A shard's log outlasts the parents of its rows, but not the join of its tables.
func TestAShardAheadOfMain(t *testing.T) {
	for _, tc := range []struct {
		name     string
		entry    Placement
		keep     paxosgroup.Slot
		orphaned bool
	}{
		{"its parents stay", step(5, 2, entry.Needs, 30), 9, false},
		{"its parents are lost", step(5, 2, entry.Needs, 31), 9, true},
		{"its join stays", step(5, 2, entry.Admitted, 20, "ada"), 9, false},
		{"its join is lost", step(5, 2, entry.Admitted, 31, "bob"), 4, false},
	} {
		h := holding("r", true, 0, 30)
		h.Logs[Main].Placements = []Placement{step(10, 2, entry.Made, 0, "eu"), step(11, 2, entry.Apart, 0), step(20, 2, entry.Joined, 0, "ada")}
		h.Logs[2] = &Log{Chosen: 9, Placements: []Placement{step(2, 2, entry.Opened, 11), tc.entry}}
		p, err := Merge([]Holder{h})
		if err != nil {
			t.Fatal(err)
		}
		if s := p.Shard(2); s.Keep != tc.keep || s.Orphaned != tc.orphaned {
			t.Errorf("%s: the log is kept up to slot %d; orphaned: %t", tc.name, s.Keep, s.Orphaned)
		}
		joins := placement.Joins{{Slot: 20, Schemas: []string{"ada"}}, {Slot: 31, Schemas: []string{"bob"}}}
		known, err := p.Revert(2, Placed{Apart: true, Decided: 11, Opened: 11, Gate: 2, Joins: joins, Admitted: 31, Schemas: []string{"ada", "bob", "eu"}})
		if err != nil || !known.Apart || known.Joins.Last() != 20 || len(known.Joins.After(known.Admitted)) != 0 || !slices.Equal(known.Schemas, []string{"ada", "eu"}) {
			t.Errorf("%s: a region that knew of a later join has %+v, %v", tc.name, known, err)
		}
	}
}

func TestALearnerLeadsOnlyIfNoVoterCan(t *testing.T) {
	old := paxosgroup.Membership{Epoch: 7, NextID: 9, Phase1: 3, Phase2: 1, Members: []paxosgroup.Member{
		{ID: 1, Region: "voter", Kind: paxosgroup.Voter}, {ID: 2, Region: "witness", Kind: paxosgroup.Witness},
		{ID: 3, Region: "learner", Kind: paxosgroup.Learner}, {ID: 4, Region: "lost", Kind: paxosgroup.Voter},
	}}
	survivors := slices.Clone(old.Members[:3])
	survivors[0].Kind = paxosgroup.Learner
	for fit, want := range map[bool]paxosgroup.MemberKind{true: paxosgroup.Learner, false: paxosgroup.Voter} {
		holders := []Holder{holding("voter", fit, 0, 1), holding("witness", false, 0, 1), holding("learner", true, 0, 1)}
		holders[1].Logs[Main].Membership = old
		p, err := Merge(holders)
		if err != nil {
			t.Fatal(err)
		}
		m := p.Members(holders, survivors)
		if m.Validate() != nil || m.Epoch != 8 || m.NextID != 9 || !slices.Equal(m.Members[:2], old.Members[:2]) || m.Members[2].Kind != want {
			t.Errorf("the voter's database is fit: %t; members %+v", fit, m)
		}
	}
}
