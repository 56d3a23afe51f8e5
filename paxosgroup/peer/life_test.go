package peer

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"quorate/paxosgroup"
	"quorate/test/eventually"
	"quorate/test/memnet"
)

// again is the life of the next start of l's disk, with so much flushed.
func (l Life) again(nonce, flushed uint64, disks ...Disk) Life {
	return Life{Start: l.Start + 1, Nonces: append([]uint64{nonce}, l.Nonces...), Began: append([]uint64{flushed}, l.Began...), BeganOn: append([][]Disk{disks}, l.BeganOn...)}
}

func TestLifeFollows(t *testing.T) {
	first := Life{}.again(11, 0)
	second := first.again(12, 100)
	third := second.again(13, 250)
	long := third
	for n := range uint64(NoncesMax) {
		long = long.again(100+n, 300)
	}
	long.Nonces, long.Began = long.Nonces[:NoncesMax], long.Began[:NoncesMax]
	for _, c := range []struct {
		name string
		life Life
		of   Point
		want bool
	}{
		{"the same start", second, Point{2, 12, 100, nil}, true},
		{"the same start, heard of since", second, Point{2, 12, 170, nil}, true},
		{"a restart that has all that was heard of", third, Point{2, 12, 250, nil}, true},
		{"two restarts", third, Point{1, 11, 100, nil}, true},
		{"a copy made since the last start", third, Point{2, 12, 251, nil}, false},
		{"one that was restarted once more", third.again(14, 400), Point{2, 12, 251, nil}, false},
		{"a copy made before the last start", second.again(99, 500), Point{3, 13, 250, nil}, false},
		{"that as it was", second, Point{3, 13, 250, nil}, false},
		{"another disk", Life{}.again(77, 0), Point{1, 11, 0, nil}, false},
		{"so many starts later that nothing is known of them", long, Point{2, 12, 299, nil}, true},
		{"that, with less than was known", long, Point{2, 12, 301, nil}, false},
		{"one of a version that did not tell", Life{Start: 3, Nonces: third.Nonces}, Point{2, 12, 500, nil}, true},
		{"one that tells nothing, of which something is known", Life{}, Point{1, 11, 0, nil}, false},
		{"a further directory as it was", third.again(14, 250, Disk{2, 70}), Point{3, 13, 250, []Disk{{2, 70}}}, true},
		{"one that was put back by itself", third.again(14, 250, Disk{2, 69}), Point{3, 13, 250, []Disk{{2, 70}}}, false},
		{"that, written and restarted since", third.again(14, 250, Disk{2, 69}).again(15, 250, Disk{2, 90}), Point{3, 13, 250, []Disk{{2, 70}}}, false},
		{"one that was away when the next start began", third.again(14, 250).again(15, 250, Disk{2, 70}), Point{3, 13, 250, []Disk{{2, 70}}}, true},
		{"one that was put back while it was away", third.again(14, 250).again(15, 250, Disk{2, 69}), Point{3, 13, 250, []Disk{{2, 70}}}, false},
		{"one that is gone, and a new one", third.again(14, 250, Disk{3, 0}), Point{3, 13, 250, []Disk{{2, 70}}}, true},
	} {
		if got := c.life.Follows(c.of); got != c.want {
			t.Errorf("%s: %v", c.name, got)
		}
	}
}

// TestPeersTellWhatTheyHaveFlushed checks that the receiver of a message learns, before
// the message is delivered, how much its sender had flushed when the message was
// queued, also from a sender that has no messages. A peer learns it when it connects,
// too.
func TestPeersTellWhatTheyHaveFlushed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := &memnet.Network{}
		var mu sync.Mutex
		var flushed, heard, heardBeside, delivered uint64
		var met []paxosgroup.ReplicaID
		a := startNodeOn(t, memory, "c", 1, "127.0.0.1:0", func(c *Config) {
			c.Flushed = func(disks []Disk) (uint64, []Disk) {
				mu.Lock()
				defer mu.Unlock()
				return min(flushed, 500), append(disks, Disk{2, 0}, Disk{3, flushed})
			}
			c.Met = func(by paxosgroup.ReplicaID) {
				mu.Lock()
				defer mu.Unlock()
				met = append(met, by)
			}
		})
		b := startNodeOn(t, memory, "c", 2, "127.0.0.1:0", func(c *Config) {
			c.Heard = func(from paxosgroup.ReplicaID, n uint64, disks []Disk) {
				mu.Lock()
				defer mu.Unlock()
				if from == 1 {
					heard, heardBeside = max(heard, n), max(heardBeside, disks[1].Flushed)
				}
			}
			c.Deliver = func(_ paxosgroup.ReplicaID, batch []GroupMessage) {
				mu.Lock()
				defer mu.Unlock()
				for _, m := range batch {
					delivered = uint64(m.Message.Slot)
					if heard < min(delivered, 500) || heardBeside < delivered {
						t.Errorf("delivered what rests on %d, heard of %d and %d", delivered, heard, heardBeside)
					}
				}
			}
		})
		a.SetPeers(map[paxosgroup.ReplicaID]string{2: b.address})
		eventually.True(t, time.Minute, "connect", a.connected)
		for n := uint64(1); n <= 1000; n++ {
			mu.Lock()
			flushed = n
			mu.Unlock()
			a.Send(1, []paxosgroup.Message{message(1, 2, paxosgroup.Slot(n), nil)})
		}
		eventually.True(t, time.Minute, "arrive", func() bool { mu.Lock(); defer mu.Unlock(); return delivered == 1000 })
		mu.Lock()
		flushed = 2000
		mu.Unlock()
		eventually.True(t, 2*pingInterval, "a link at rest to tell", func() bool { mu.Lock(); defer mu.Unlock(); return heardBeside == 2000 })
		mu.Lock()
		defer mu.Unlock()
		if len(met) == 0 || met[0] != 2 {
			t.Errorf("met by %v", met)
		}
	})
}

// TestWhoIsRefusedIsNotMet: a peer does not confirm a replica if it knows more of that
// replica than the replica itself reports.
func TestWhoIsRefusedIsNotMet(t *testing.T) {
	life := Life{}.again(1, 0).again(2, 100)
	told, met := make(chan string, 100), make(chan paxosgroup.ReplicaID, 100)
	a := startNode(t, "c", 1, "127.0.0.1:0", func(c *Config) {
		c.Life = life
		c.Met = func(by paxosgroup.ReplicaID) { met <- by }
		c.Superseded = func(_ paxosgroup.ReplicaID, why string) { told <- why }
	})
	known := Points{1: {Start: 1, Nonce: 1, Flushed: 101}}
	b := startNode(t, "c", 2, "127.0.0.1:0", func(c *Config) {
		c.Meet = func(from paxosgroup.ReplicaID, life Life) error { return known.Check(from, life) }
	})
	a.SetPeers(map[paxosgroup.ReplicaID]string{2: b.address})
	select {
	case why := <-told:
		t.Log(why)
	case <-time.After(time.Minute):
		t.Error("it is not told")
	}
	if len(met) > 0 {
		t.Error("it is met")
	}
	if err := known.Check(1, life); !errors.Is(err, ErrSuperseded) {
		t.Error(err)
	}
}

// TestAMachinePutBackWithItsMemoryIsTold restores a virtual machine with its memory.
// The process has not ended, so it reports the life that its peers know; they recognise
// it only because it has flushed less than it had reported before. It does not matter
// which side connects.
func TestAMachinePutBackWithItsMemoryIsTold(t *testing.T) {
	for _, tc := range []struct {
		calls, of string
		less      func(flushed, beside *atomic.Uint64)
	}{
		{"it calls", "its first disk", func(flushed, _ *atomic.Uint64) { flushed.Store(6) }},
		{"it is called", "its first disk", func(flushed, _ *atomic.Uint64) { flushed.Store(6) }},
		{"it is called", "a further disk", func(_, beside *atomic.Uint64) { beside.Store(6) }},
	} {
		t.Run(tc.calls+" after a copy of "+tc.of, func(t *testing.T) {
			var flushed, beside atomic.Uint64
			flushed.Store(7)
			beside.Store(7)
			told := make(chan string, 100)
			a := startNode(t, "c", 1, "127.0.0.1:0", func(c *Config) {
				c.Life = Life{}.again(1, 0)
				c.Flushed = func(disks []Disk) (uint64, []Disk) { return flushed.Load(), append(disks, Disk{4, beside.Load()}) }
				c.Superseded = func(_ paxosgroup.ReplicaID, why string) { told <- why }
			})
			b := startNode(t, "c", 2, "127.0.0.1:0", func(c *Config) {
				c.HeardOf = func(paxosgroup.ReplicaID) (uint64, []Disk) { return 7, []Disk{{3, 9}, {4, 7}} } // 3 is away
				c.Superseded = func(paxosgroup.ReplicaID, string) { t.Error("the other is superseded") }
			})
			connect := func() {
				if tc.calls == "it calls" {
					a.SetPeers(map[paxosgroup.ReplicaID]string{2: b.address})
				} else {
					b.SetPeers(map[paxosgroup.ReplicaID]string{1: a.address})
				}
			}
			connect()
			eventually.True(t, time.Minute, "connect", func() bool { return a.connected() && b.connected() })
			tc.less(&flushed, &beside)
			a.SetPeers(nil)
			b.SetPeers(nil)
			connect()
			select {
			case why := <-told:
				t.Log(why)
			case <-time.After(time.Minute):
				t.Error("it is not told")
			}
		})
	}
}

// TestDoubtEndsWithAQuorum: the quorum is one of both phases, includes the replica
// itself and, during a change, consists of both sides.
func TestDoubtEndsWithAQuorum(t *testing.T) {
	voters := func(ids ...paxosgroup.ReplicaID) (ms []paxosgroup.Member) {
		for _, id := range ids {
			ms = append(ms, paxosgroup.Member{ID: id, Kind: paxosgroup.Voter})
		}
		return ms
	}
	joint := paxosgroup.Membership{Members: voters(1, 6, 7), Outgoing: &paxosgroup.Configuration{Members: voters(1, 2, 3)}}
	for _, c := range []struct {
		name string
		m    paxosgroup.Membership
		by   []paxosgroup.ReplicaID
		want bool
	}{
		{"none of five", paxosgroup.Membership{Members: voters(1, 2, 3, 4, 5)}, nil, false},
		{"one of five", paxosgroup.Membership{Members: voters(1, 2, 3, 4, 5)}, []paxosgroup.ReplicaID{2, 2}, false},
		{"two of five", paxosgroup.Membership{Members: voters(1, 2, 3, 4, 5)}, []paxosgroup.ReplicaID{2, 3}, true},
		{"strangers", paxosgroup.Membership{Members: voters(1, 2, 3)}, []paxosgroup.ReplicaID{6, 7}, false},
		{"a large phase 1", paxosgroup.Membership{Members: voters(1, 2, 3, 4, 5), Phase1: 4, Phase2: 2}, []paxosgroup.ReplicaID{2, 3}, false},
		{"a large phase 2", paxosgroup.Membership{Members: voters(1, 2, 3, 4, 5), Phase1: 2, Phase2: 4}, []paxosgroup.ReplicaID{2, 3}, false},
		{"one side of a change", joint, []paxosgroup.ReplicaID{6, 7}, false},
		{"both sides", joint, []paxosgroup.ReplicaID{2, 7}, true},
		{"nobody else is there", paxosgroup.Membership{Members: voters(1)}, nil, true},
		{"members are not known yet", paxosgroup.Membership{}, []paxosgroup.ReplicaID{2, 3}, false},
	} {
		d := NewDoubt(1)
		for _, id := range c.by {
			d.Confirm(id)
		}
		if got := d.Settle(c.m); got != c.want || d.Over() != c.want {
			t.Errorf("%s: %v", c.name, got)
		}
	}
}

// TestDoubtSaysNothingThatCounts: of every kind of message there is.
func TestDoubtSaysNothingThatCounts(t *testing.T) {
	var all []paxosgroup.Message
	for k := paxosgroup.MsgPreVote; k <= paxosgroup.MsgHandOver; k++ {
		all = append(all, paxosgroup.Message{Kind: k})
	}
	d := NewDoubt(1)
	passed := map[paxosgroup.MessageKind]bool{}
	for _, m := range d.Pass(all) {
		passed[m.Kind] = true
	}
	for _, k := range []paxosgroup.MessageKind{paxosgroup.MsgPreVoteReply, paxosgroup.MsgPrepare, paxosgroup.MsgPromise, paxosgroup.MsgAccept, paxosgroup.MsgAccepted,
		paxosgroup.MsgHeartbeat, paxosgroup.MsgHeartbeatAck, paxosgroup.MsgBeat, paxosgroup.MsgBeatAck, paxosgroup.MsgTimeoutNow, paxosgroup.MsgReadIndexReply, paxosgroup.MsgHandOver} {
		if passed[k] {
			t.Errorf("kind %d passes", k)
		}
	}
	if !passed[paxosgroup.MsgFetch] || !passed[paxosgroup.MsgPreVote] {
		t.Error("it cannot learn of a newer membership")
	}
	d.Settle(paxosgroup.Membership{Members: []paxosgroup.Member{{ID: 1, Kind: paxosgroup.Voter}}})
	if n := len(d.Pass(all)); n != len(all) {
		t.Errorf("afterwards %d of %d messages pass", n, len(all))
	}
}
