package peer

import (
	"testing"
	"time"

	"quorate/paxosgroup"
)

// chosenLog is a replica's chosen entries, of which one read returns a single one.
type chosenLog []paxosgroup.SlotEntry

func (l *chosenLog) Chosen(from, _ paxosgroup.Slot, _ int) ([]paxosgroup.SlotEntry, error) {
	return (*l)[from-1 : from], nil
}

// trio is three replicas on a simulated clock. The third is in doubt, and no member at first.
type trio struct {
	t        *testing.T
	now      paxosgroup.Instant
	replicas [3]*paxosgroup.Replica
	logs     [3]chosenLog
	doubt    *Doubt
}

var trioMembers = []paxosgroup.Member{
	{ID: 1, Region: "r1", Kind: paxosgroup.Voter}, {ID: 2, Region: "r2", Kind: paxosgroup.Voter}, {ID: 3, Region: "r3", Kind: paxosgroup.Learner},
}

func newTrio(t *testing.T) *trio {
	g := &trio{t: t, doubt: NewDoubt(3)}
	first := paxosgroup.Restored{Base: paxosgroup.Base{Membership: paxosgroup.Membership{Members: trioMembers[:2], NextID: 3}}}
	for i, m := range trioMembers {
		r, err := paxosgroup.New(paxosgroup.Config{ID: m.ID, Region: m.Region, Seed: 1}, first, &g.logs[i], g.now)
		if err != nil {
			t.Fatal(err)
		}
		r.SetElectable(g.now, i == 0)
		g.replicas[i] = r
	}
	return g
}

// run lets time pass. A message takes no time.
func (g *trio) run(d time.Duration) {
	for end := g.now.Add(d); g.now < end; g.now = g.now.Add(time.Millisecond) {
		for i, r := range g.replicas {
			r.Tick(g.now)
			for ready, ok := r.Ready(); ok; ready, ok = r.Ready() {
				for _, d := range ready.Delivered {
					g.logs[i] = append(g.logs[i], paxosgroup.SlotEntry{Slot: d.Slot, Entry: d.Entry})
				}
				g.deliver(i, append(ready.Send, ready.AfterSync...))
				r.Persisted(g.now, ready.Seq)
			}
		}
	}
}

func (g *trio) deliver(from int, msgs []paxosgroup.Message) {
	if from == 2 {
		msgs = g.doubt.Pass(msgs)
	}
	for _, m := range msgs {
		if err := g.replicas[m.To-1].Step(g.now, m); err != nil {
			g.t.Fatal(err)
		}
	}
}

// A replica that replaces a lost one may be in doubt until it has read the newest membership from the log.
func TestAReplicaInDoubtCatchesUpWithoutWaiting(t *testing.T) {
	g := newTrio(t)
	g.run(10 * time.Second)
	propose := func(entries int) {
		for range entries {
			if _, _, err := g.replicas[0].Propose(g.now, make([]byte, 256<<10)); err != nil {
				t.Fatal(err)
			}
			g.run(50 * time.Millisecond)
		}
	}
	propose(20)
	if err := g.replicas[0].ProposeMembership(g.now, paxosgroup.Membership{Members: trioMembers, NextID: 4}); err != nil {
		t.Fatal(err)
	}
	g.run(10 * time.Millisecond)
	propose(1)
	g.run(3 * time.Second)
	if has, all := len(g.logs[2]), len(g.logs[0]); has != all || all < 20 {
		t.Fatalf("it has %d of %d entries", has, all)
	}
}
