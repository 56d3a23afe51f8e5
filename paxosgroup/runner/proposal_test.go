package runner

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/errgroup"

	"quorate/paxosgroup"
)

func TestProposeAndWaitTellsTheSlot(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, 1, nil)
		g := c.leader(1)
		var mu sync.Mutex
		slots := make(map[paxosgroup.Slot]string)
		var proposing errgroup.Group
		for k := range 1024 {
			proposing.Go(func() error {
				payload := fmt.Sprint(k)
				if k%7 == 0 { // among entries that no proposer waits for
					_, _, err := g.Propose(t.Context(), []byte("x"))
					return err
				}
				slot, err := g.ProposeAndWait(t.Context(), []byte(payload))
				mu.Lock()
				defer mu.Unlock()
				slots[slot] = payload
				return err
			})
		}
		if err := proposing.Wait(); err != nil {
			t.Fatal(err)
		}
		for slot, payload := range slots {
			d, err := g.Read(slot, 0)
			if err != nil || len(d) != 1 || d[0].Verdict != paxosgroup.Effective || string(d[0].Entry.Payload) != payload {
				t.Fatalf("slot %d: %+v, want effective %q (%v)", slot, d, payload, err)
			}
		}
	})
}

func TestProposalOfALostLeadershipHasAnUnknownOutcome(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, 1, nil)
		g := c.leader(1)
		for i, n := range c.nodes {
			if n.runner.Group(1) != g {
				c.stop(i)
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		defer cancel()
		if _, err := g.ProposeAndWait(ctx, []byte("x")); !errors.Is(err, ErrUnknownOutcome) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("its context ended: %v", err)
		}
		_, err := g.ProposeAndWait(t.Context(), []byte("y"))
		if _, ok := errors.AsType[*UnknownOutcomeError](err); !ok || errors.Is(err, paxosgroup.ErrNotLeader) {
			t.Errorf("leadership was lost: %v", err)
		}
		if _, err := g.ProposeAndWait(t.Context(), []byte("z")); !errors.Is(err, paxosgroup.ErrNotLeader) || errors.Is(err, ErrUnknownOutcome) {
			t.Errorf("it does not lead: %v", err)
		}
	})
}

func TestProposeAllKeepsTheOrderAndLeavesNoGap(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, 1, func(gc *GroupConfig) { gc.Core.WindowSlotsMax = 16 })
		g := c.leader(1)
		term := g.Status().Ballot
		const batches, each = 20, 50 // each more than the window holds
		next := uint64(0)
		for b := range batches {
			var payloads [][]byte
			for i := range each {
				payloads = append(payloads, fmt.Append(nil, b*each+i))
			}
			n, number, err := g.ProposeAll(t.Context(), term, payloads)
			if err != nil || n != each {
				t.Fatalf("%d of %d proposed: %v", n, each, err)
			}
			if b > 0 && number != next+each {
				t.Fatalf("batch %d ends at number %d, the one before at %d", b, number, next)
			}
			next = number
		}
		c.awaitEqual(1, batches*each)

		// In a term that is not in force none is proposed.
		other := paxosgroup.Ballot{Counter: term.Counter + 1, Replica: term.Replica}
		if n, _, err := g.ProposeAll(t.Context(), other, [][]byte{{1}, {2}}); n != 0 || !errors.Is(err, paxosgroup.ErrNotLeader) {
			t.Errorf("in another term: %d proposed, %v", n, err)
		}

		// Without a quorum the window fills. When clients give up, the proposals that
		// remain are a prefix.
		for i, n := range c.nodes {
			if n.runner.Group(1) != g {
				c.stop(i)
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		n, number, err := g.ProposeAll(ctx, term, slices.Repeat([][]byte{{1}}, each))
		if n > 16 || err == nil || n > 0 && number != next+uint64(n) {
			t.Errorf("without a quorum %d of %d were proposed, the last as number %d after %d: %v", n, each, number, next, err)
		}
	})
}
