package shard

import (
	"reflect"
	"slices"
	"testing"

	"quorate/replication/entry"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/placement"
	"quorate/sidecar/host/config"
)

func TestDefinitionsFollowTheLogAndImages(t *testing.T) {
	eu := cluster.ShardRecord{Name: "eu", Number: 2, Schemas: []string{"eu"}, Leader: "r2", Apart: true, Decided: 10, Opened: 10, Gate: 2}
	set := newMain(&config.Config{Log: config.Log{KeepBytes: 100}}, eu).set
	s := set.known[1]
	has := func(when string, schemas ...string) {
		t.Helper()
		if !slices.Equal(s.placed.Schemas, schemas) || s.placed.Apart {
			t.Errorf("%s: %+v, want it folded with schemas %v", when, s.placed, schemas)
		}
	}

	// The region was away, and the entries of a fold and a change have been truncated.
	image := eu
	image.Schemas, image.Record = []string{"billing", "eu"}, placement.Record{Decided: 30, After: 7, Opened: 10, Closed: true, Gate: 7}
	set.Adopt(image)
	has("after an image", "billing", "eu")
	set.Adopt(eu)
	has("after an older image", "billing", "eu")
	set.learnPlacement(20, &entry.Placement{Shard: "eu", Number: 2, Step: entry.Changed, Schemas: []string{"old"}})
	has("after an older entry", "billing", "eu")
	if !reflect.DeepEqual(s.placed.Record, image.Record) || s.space.limitsAt(0, s.Dropped()).KeepBytes != 100 {
		t.Errorf("%+v, with limits %+v", s.placed.Record, s.space.limitsAt(0, s.Dropped()))
	}

	set.learnPlacement(40, &entry.Placement{Shard: "eu", Number: 2, Step: entry.Dropped})
	has("after the drop")
	if s.space.limitsAt(0, s.Dropped()).KeepBytes != 0 || len(set.Directory().SequencesOf(s).Only) == 0 {
		t.Errorf("the dropped shard has limits %+v, and sequences %+v", s.space.limitsAt(0, s.Dropped()), set.Directory().SequencesOf(s))
	}
}
