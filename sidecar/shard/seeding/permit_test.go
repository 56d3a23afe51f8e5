package seeding

import (
	"testing"
	"time"

	"quorate/paxosgroup"
)

func TestPermits(t *testing.T) {
	var p permits
	began := time.Now()
	first, second := paxosgroup.Ballot{Counter: 1, Replica: 1}, paxosgroup.Ballot{Counter: 2, Replica: 2}
	for _, step := range []struct {
		name    string
		at      time.Duration
		term    paxosgroup.Ballot
		since   time.Duration // the term's beginning
		request permitRequest
		granted bool
		holder  string
	}{
		{"the first who asks", 10 * time.Second, first, 0, permitRequest{region: "r2"}, true, ""},
		{"another meanwhile", 11 * time.Second, first, 0, permitRequest{region: "r3"}, false, "r2"},
		{"who has it renews it", 19 * time.Second, first, 0, permitRequest{region: "r2", holding: true}, true, ""},
		{"so it lasts", 28 * time.Second, first, 0, permitRequest{region: "r3"}, false, "r2"},
		{"and ends without renewal", 30 * time.Second, first, 0, permitRequest{region: "r3"}, true, ""},
		{"who had it cannot end it for the next", 31 * time.Second, first, 0, permitRequest{region: "r2", holding: true, done: true}, false, "r3"},
		{"a new leader knows of none, and waits", 33 * time.Second, second, 32 * time.Second, permitRequest{region: "r2"}, false, ""},
		{"until the one that has it says so", 34 * time.Second, second, 32 * time.Second, permitRequest{region: "r3", holding: true}, true, ""},
		{"which counts", 36 * time.Second, second, 32 * time.Second, permitRequest{region: "r2"}, false, "r3"},
		{"who is done says so", 37 * time.Second, second, 32 * time.Second, permitRequest{region: "r3", holding: true, done: true}, true, ""},
		{"and the next need not wait", 37 * time.Second, second, 32 * time.Second, permitRequest{region: "r2"}, true, ""},
	} {
		granted, holder := p.ask(began.Add(step.at), step.term, began.Add(step.since), step.request)
		if granted != step.granted || holder != step.holder {
			t.Errorf("%s: granted %v, holder %q; want %v, %q", step.name, granted, holder, step.granted, step.holder)
		}
	}
}
