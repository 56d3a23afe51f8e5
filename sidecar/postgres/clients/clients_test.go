package clients

import (
	"slices"
	"testing"

	"quorate/replication/catalog"
	"quorate/replication/entry"
)

func TestRegistry(t *testing.T) {
	var r Registry
	expect := func(seen Version, database entry.Database, want ...uint32) Version {
		t.Helper()
		newer, now := r.Since(seen, database)
		var got []uint32
		for _, c := range newer {
			got = append(got, c.Process)
		}
		if slices.Sort(got); !slices.Equal(got, want) {
			t.Errorf("database %d since %d: got %v, want %v", database, seen, got, want)
		}
		return now
	}
	r.Opened(0, catalog.Client{Process: 1})
	r.Opened(7, catalog.Client{Process: 2})
	expect(0, 7, 2)
	seen := expect(0, 0, 1, 2)
	expect(seen, 0)

	r.Opened(0, catalog.Client{Process: 3}) // after the server has listed its processes
	r.Prune(seen, []uint32{2})
	expect(0, 0, 2, 3)

	r.Opened(7, catalog.Client{Process: 2}) // a reused backend
	expect(seen, 7, 2)
}

func TestRegistryIsBounded(t *testing.T) {
	var r Registry
	for process := range uint32(recordsMax + 10) {
		r.Opened(0, catalog.Client{Process: process})
	}
	if _, newest := r.records[recordsMax+9]; len(r.records) > recordsMax || !newest {
		t.Errorf("%d records; with the newest: %v", len(r.records), newest)
	}
}
