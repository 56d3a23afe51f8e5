package chaos

import (
	"context"
	"fmt"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestSessionsAreKept has the leader fail in three ways. Sessions must outlast each of them, in the other regions
// and at the gateway member, because a run in which all sessions end would pass the other checks.
func TestSessionsAreKept(t *testing.T) {
	postgrestest.SkipIfShort(t)
	r := game{features: features{withKeptSessions}}.start(t)
	defer r.report()
	r.works = []workload{newKeptSessions(r)}
	r.Exec(r.Leader(), r.works[0].schema()...)
	counted := func(what string) int {
		r.mu.Lock()
		defer r.mu.Unlock()
		return r.counts[what]
	}
	grows := func(what string, from, by int) {
		t.Helper()
		r.Eventually(time.Minute, what, func(context.Context) error {
			if n := counted(what) - from; n < by {
				return fmt.Errorf("%d of %d", n, by)
			}
			return nil
		})
	}
	for i, fail := range []injection{kill(sandbox.Both), kill(sandbox.Postgres), partition(1)} {
		r.HandOver(r.Names[0]) // It is the preferred leader, so that no planned transfer follows.
		func() {
			ctx, cancel := context.WithCancel(t.Context())
			l := &load{cancel: cancel}
			defer l.stop()
			sessions := counted(countedSessions)
			r.join(ctx, l, uint64(i), r.works)
			grows(countedSessions, sessions, sessionsPerRegion*len(r.Names)+sessionsPerMember)
			before := map[string]int{}
			for _, what := range []string{countedKept, countedMoves, countedKept + atMember, countedMoves + atMember} {
				before[what] = counted(what)
			}
			mend, err := fail(ctx, r, fault{role: leader})
			if err != nil {
				t.Fatal(err)
			}
			for what, from := range before {
				grows(what, from, 2) // Some end because they have just changed a setting, or have lost a result.
			}
			r.Do("mend", mend)
		}()
		if !r.check(t.Context()) {
			return
		}
	}
}
