package chaos

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"quorate/deploy/sandbox"
)

// A fault of time or space may last for months. What the cluster says meanwhile must be true: if the leader is
// healthy, and a further region may fail, then the leader is killed, and another one must take over.

const (
	// noticedWithin is how long the regions get to notice such a fault.
	noticedWithin = 6 * time.Second
	// replacedWithin is twice the default stall_timeout, which leaves time for replay on a busy machine.
	replacedWithin = 30 * time.Second
)

// lasts reports whether a kind of fault is one of time or space.
func (k kind) lasts() bool {
	return hasKind(slices.Concat(spaceKinds, clockKinds), plainName(k.name))
}

// comesAlone reports whether no other fault may begin or end while one of this kind comes about.
func (k kind) comesAlone() bool {
	return hasKind(growthKinds, plainName(k.name)) || k.name == lossOfPower
}

// trySpare kills the leader if the cluster says that it could do without. It waits until the faults that do not last
// are over, and holds back new ones, because they would void that statement.
func (r *run) trySpare(ctx context.Context, beside string) {
	r.calm.Lock()
	defer r.calm.Unlock()
	sleep(ctx, noticedWithin)
	status := r.Status(ctx)
	spares, err := r.mayFail()
	if err != nil || spares < 1 || !slices.ContainsFunc(status.Regions, func(s sandbox.RegionStatus) bool { return s.Writable && s.Healthy }) {
		r.note("beside %q no spare region is promised: %s", beside, r.states(ctx))
		r.count("lasting faults without a spare region", 1)
		return
	}
	said := r.states(ctx)
	if err := r.Kill(ctx, status.Leader, sandbox.Both); err != nil {
		r.note("cannot kill the leader %s: %v", status.Leader, err)
	} else if err := r.awaitWrites(ctx, replacedWithin); err != nil {
		r.violate("beside %q doctor said that %d more regions may fail, and the leader %s was killed: %v. Before that: %s", beside, spares, status.Leader, err, said)
	} else {
		r.note("beside %q the leader %s was killed, and is replaced", beside, status.Leader)
		r.count("leaders replaced beside a lasting fault", 1)
	}
	starting, cancel := context.WithTimeout(ctx, replacedWithin/3)
	defer cancel()
	if err := r.StartRegion(starting, status.Leader); err != nil {
		r.note("%s does not start yet: %v", status.Leader, err)
	}
}

// mayFail returns how many more regions may fail, as paxosctl doctor says.
func (r *run) mayFail() (int, error) {
	out, _ := r.Paxosctl("doctor", "-o", "json") // it fails if it has findings
	var found struct {
		MayFail *int `json:"may_fail"`
	}
	if err := json.NewDecoder(strings.NewReader(out)).Decode(&found); err != nil || found.MayFail == nil {
		return 0, fmt.Errorf("doctor does not say how many regions may fail: %s", out)
	}
	return *found.MayFail, nil
}

// awaitWrites waits until each shard has acknowledged a write. Those of the first moment do not count, because their
// answers may have been on the way.
func (r *run) awaitWrites(ctx context.Context, within time.Duration) error {
	after := time.Now().Add(time.Second)
	for _, s := range r.shards {
		for s.lastAcknowledged().Before(after) {
			if time.Since(after) > within || ctx.Err() != nil {
				return fmt.Errorf("%s has acknowledged no write within %v: %s", s.shard, within, r.states(ctx))
			}
			sleep(ctx, 10*time.Millisecond)
		}
	}
	return nil
}
