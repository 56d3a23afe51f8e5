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

// group returns the group of a node that runs.
func (c *cluster) group(i int) *Group { return c.nodes[i].runner.Group(1) }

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

// TestUnknownOutcomeOutlivesLaterErrors: the first attempt may be effective, even if
// its repetition fails.
func TestUnknownOutcomeOutlivesLaterErrors(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, 1, func(gc *GroupConfig) { gc.Core.LeaseDuration = 600 * time.Millisecond })
		g := c.leader(1)
		own := 0
		for i, n := range c.nodes {
			if n.runner.Group(1) == g {
				own = i
			} else {
				c.stop(i)
			}
		}
		answered := make(chan error, 1)
		go func() {
			_, err := g.ProposeOnce(t.Context(), 1, 1, []byte("x"))
			answered <- err
		}()
		for g.Status().Role == paxosgroup.Leader {
			time.Sleep(5 * time.Millisecond)
		}
		c.stop(own)
		select {
		case err := <-answered:
			if !errors.Is(err, ErrUnknownOutcome) || !errors.Is(err, ErrStopped) {
				t.Error(err)
			}
		case <-time.After(time.Minute):
			t.Error("it waits for a runner that has stopped")
		}
	})
}

// TestProposeOnceThroughChangesOfLeadership lets clients repeat proposals whose outcome
// they do not know, at whichever replica leads, while the leader changes.
func TestProposeOnceThroughChangesOfLeadership(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const clients, each = 8, 40
		c := newCluster(t, 1, func(gc *GroupConfig) { gc.Core.LeaseDuration = 600 * time.Millisecond })
		c.memory.Latency = 10 * time.Millisecond // so that proposals are in flight when a leader resigns
		c.startAll(3)
		first := c.leader(1).Status().Ballot
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var clientsDone, resigning sync.WaitGroup
		stop := make(chan struct{})
		resigning.Go(func() {
			for k := 0; ; k++ {
				select {
				case <-stop:
					return
				case <-time.After(150 * time.Millisecond):
					for i := range c.nodes {
						if c.group(i).Status().Role == paxosgroup.Leader {
							c.group(i).Resign("")
						}
					}
				}
			}
		})
		var mu sync.Mutex
		attempts := 0
		for client := range clients {
			clientsDone.Go(func() {
				for sequence := uint64(1); sequence <= each; sequence++ {
					for i := client; ; i++ {
						mu.Lock()
						attempts++
						mu.Unlock()
						_, err := c.group(i%3).ProposeOnce(ctx, uint64(client+1), sequence, fmt.Append(nil, client, sequence))
						if err == nil {
							break
						}
						if ctx.Err() != nil {
							t.Errorf("client %d: %v", client, err)
							return
						}
						time.Sleep(2 * time.Millisecond)
					}
				}
			})
		}
		clientsDone.Wait()
		close(stop)
		resigning.Wait()
		c.awaitEqual(1, clients*each)
		data, all := payloads(t, c.group(0))
		if len(data) != clients*each {
			t.Errorf("%d entries effective, want %d", len(data), clients*each)
		}
		seen := make(map[string]bool)
		for _, p := range data {
			if seen[p] {
				t.Errorf("%q is effective twice", p)
			}
			seen[p] = true
		}
		t.Logf("%d attempts, %d slots, %d of them void", attempts, len(all), c.group(0).Status().Void)

		// A repetition long after is a success.
		leader := c.leader(1)
		if leader.Status().Ballot == first {
			t.Error("leadership never changed: the test tests nothing")
		}
		if _, err := leader.ProposeOnce(ctx, 1, each, []byte("again")); err != nil {
			t.Error(err)
		}
		// And the judge with its sessions is the same however it is made.
		var judge paxosgroup.Judge
		for _, d := range all {
			judge.Judge(d.Entry)
			if base, err := c.group(0).BaseAt(d.Slot); err != nil || !base.Judge.Equal(judge) {
				t.Fatalf("base at slot %d is %+v, want judge %+v (%v)", d.Slot, base, judge, err)
			}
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
