package shard

import (
	"testing"
	"testing/synctest"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/status/admin"
)

func TestStatusTellsWhatAPromotionWaitsFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		main, _ := withShard()
		main.role.state = admin.StatePromoting
		is := func(chosen paxosgroup.Slot, want string) {
			t.Helper()
			if got := main.awaited(chosen); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		}
		is(1, "this region was elected and takes writes when its database has applied the log: 0 of 1 slot")
		main.role.applied = 65
		is(65, "")
		is(70, "this region was elected and takes writes when its database has applied the log: 65 of 70 slots")
		take := main.countFragments(66, entry.Payload{Fragment: 4, Header: entry.Header{BodyBytes: 4 << 20}}, func([]byte) error { return nil })
		for range 2 {
			if err := take(nil); err != nil {
				t.Fatal(err)
			}
		}
		main.role.portion.begun = time.Now().Add(-10 * time.Second)
		is(70, "this region was elected and takes writes when its database has applied the log: 65 of 70 slots; next is a transaction of 4.0 MiB, of which 25 % are applied, about 30s left")
		main.role.applied = 66
		is(70, "this region was elected and takes writes when its database has applied the log: 66 of 70 slots")
		main.role.state = admin.StateFollowing
		is(70, "")
	})
}
