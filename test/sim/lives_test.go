package sim

import (
	"maps"
	"math/rand/v2"
	"testing"
	"time"

	"quorate/paxosgroup"
	"quorate/paxosgroup/peer"
	"quorate/paxosgroup/slotlog/simdisk"
	"quorate/test/skip"
)

// standing is what the sidecar records about a host's own life and those of the others,
// in runs in which disks are restored to an earlier state. It replaces streams and
// their hellos: a host accepts nothing from a process that it has not met, and each
// host greets all others repeatedly.
type standing struct {
	past     peer.Life                    // on the disk
	kept     peer.Points                  // on the disk
	points   peer.Points                  // in memory
	sessions map[paxosgroup.ReplicaID]int // which life of theirs its process has met
	doubt    *peer.Doubt
	forgot   bool // its disk was restored to an earlier state
}

const (
	greetEvery  = 200 * time.Millisecond
	pointsEvery = 2 * time.Second // time until reports from peers are on the disk
)

// next is the life of the disk's next start.
func next(past peer.Life, nonce, flushed uint64) peer.Life {
	return peer.Life{
		Start: past.Start + 1, Nonces: append([]uint64{nonce}, past.Nonces...), Began: append([]uint64{flushed}, past.Began...),
	}
}

// beginLife runs the steps that a process takes before it sends anything.
func (h *host) beginLife(flushed uint64) {
	s := h.standing
	if s == nil {
		s = &standing{kept: peer.Points{}}
		h.standing = s
	}
	s.past = next(s.past, h.w.rng.Uint64(), flushed)
	s.points, s.sessions, s.doubt = maps.Clone(s.kept), map[paxosgroup.ReplicaID]int{}, peer.NewDoubt(h.id)
	life := h.life
	h.w.after(0, func() { h.greet(life, h.w.now+pointsEvery) })
}

// greet reports the host's identity and the length of its log to all others, as long as
// the process lives.
func (h *host) greet(life int, keepAt time.Duration) {
	w := h.w
	if h.life != life || h.engine == nil {
		return
	}
	if w.now >= keepAt {
		h.standing.kept, keepAt = maps.Clone(h.standing.points), w.now+pointsEvery
	}
	if w.now >= h.pausedUntil {
		past, flushed := h.standing.past, h.log.Flushed(0)
		for _, o := range w.hosts {
			if o != h && !w.cut[link{h.id, o.id}] && w.rng.Float64() >= w.loss {
				w.after(w.delayMin+w.random(w.delayMax-w.delayMin), func() { o.meet(h, life, past, flushed) })
			}
		}
	}
	w.after(greetEvery/2+w.random(greetEvery), func() { h.greet(life, keepAt) })
}

// meet is the sidecar's answer to a hello.
func (o *host) meet(h *host, life int, past peer.Life, flushed uint64) {
	w, s := o.w, o.standing
	if !o.up() {
		return
	}
	answer := func(do func()) {
		if !w.cut[link{o.id, h.id}] && w.rng.Float64() >= w.loss {
			w.after(w.delayMin+w.random(w.delayMax-w.delayMin), func() {
				if h.life == life && h.engine != nil {
					do()
				}
			})
		}
	}
	if met, ok := s.sessions[h.id]; !ok || met != life {
		if err := s.points.Check(h.id, past); err != nil {
			answer(h.supersede)
			return
		}
		if s.points[h.id].Start != past.Start {
			s.points[h.id] = past.Point()
			s.kept[h.id] = past.Point()
		}
		s.sessions[h.id] = life
	}
	s.points.Heard(h.id, flushed, nil)
	answer(func() {
		h.standing.doubt.Confirm(o.id)
		if h.up() {
			h.turn(func(paxosgroup.Instant) {})
		}
	})
}

// supersede ends a host for good.
func (h *host) supersede() {
	if !h.standing.forgot {
		h.w.fail("host %d was not restored to an earlier state, but is suspected of it", h.id)
	}
	h.end()
	h.gone = true
}

// takes reports whether a host accepts messages of a process that had flushed this
// much.
func (o *host) takes(from paxosgroup.ReplicaID, life int, flushed uint64) bool {
	s := o.standing
	if met, ok := s.sessions[from]; !ok || met < life {
		return false
	}
	s.points.Heard(from, flushed, nil)
	return true
}

// says checks that a host whose disk was restored sends nothing that another replica
// could count.
func (s *standing) says(w *world, m paxosgroup.Message) {
	if !s.forgot {
		return
	}
	switch m.Kind {
	case paxosgroup.MsgPromise, paxosgroup.MsgAccepted, paxosgroup.MsgPrepare, paxosgroup.MsgAccept, paxosgroup.MsgHeartbeatAck, paxosgroup.MsgBeatAck:
		w.fail("host %d was restored to an earlier state, but sends a message of kind %d", m.From, m.Kind)
	}
}

// settleDoubt lets a host vote when enough of the others have met it.
func (h *host) settleDoubt(g paxosgroup.GroupID) {
	s := h.standing
	if !s.doubt.Over() && s.doubt.Settle(h.group(g).Status().Membership) && s.forgot {
		h.w.fail("host %d was restored to an earlier state, but votes", h.id)
	}
}

// rollBack copies a host's disk while the host runs, and restores it later.
func (c *chaos) rollBack(f fault, h *host) bool {
	image, past, kept, flushed := h.disks[0].Image(), h.standing.past, maps.Clone(h.standing.kept), h.log.Flushed(0)
	c.w.after(f.lasts/4, func() {
		if c.over || h.gone || !c.mayLose() || !c.recognised(h, past.Start, flushed) {
			return
		}
		c.putBack(h, image, past, kept)
		c.done["put back"]++
	})
	return true
}

func (c *chaos) putBack(h *host, image simdisk.Image, past peer.Life, kept peer.Points) {
	for _, o := range c.w.hosts {
		if o != h && o.up() {
			o.standing.kept = maps.Clone(o.standing.points) // as if that were due
		}
	}
	h.end()
	h.disks[0].Restore(image)
	h.standing.past, h.standing.kept, h.standing.forgot = past, kept, true
	for i := range h.views { // messages that it has sent still count, but not later ones
		h.views[i].vouched, h.views[i].held = paxosgroup.Ballot{}, nil
	}
	c.lost = dying{h, -1}
	h.start()
}

// recognised reports whether every set of other hosts that could end a host's doubt
// contains one that has heard from it since the restored state, which is that of a
// start with the given amount flushed.
func (c *chaos) recognised(h *host, start, flushed uint64) bool {
	g := c.w.groups[0]
	takes := func(id paxosgroup.ReplicaID) bool {
		o := c.w.host(id)
		if id == h.id || o == nil {
			return true
		}
		points := o.standing.kept
		if o.engine != nil && c.w.now >= o.pausedUntil {
			points = o.standing.points
		}
		p := points[h.id]
		return !o.gone && p.Start <= start && p.Flushed <= flushed
	}
	enough := func(m paxosgroup.Membership) bool { return m.HasPhase1(takes) && m.HasPhase2(takes) }
	return isMember(g.membership, h.id) && !enough(g.membership)
}

// TestRolledBackDisk restores disks to an earlier state if the other hosts know enough
// to recognise that. They must recognise it, and must not suspect any other host.
func TestRolledBackDisk(t *testing.T) {
	n := 120
	if skip.Brief() {
		n = 10
	}
	n = min(n, *simSeeds)
	back := 0
	for seed := *simFrom; seed < *simFrom+uint64(n); seed++ {
		if *simSeed != 0 {
			seed = *simSeed
		}
		r := runPlan(drawRollBacks(seed))
		back += r.did["put back"]
		if r.err != nil {
			t.Fatalf("seed %d: %v\nreplay: go test ./test/sim -run '^%s$' -sim.seed=%d", seed, r.err, t.Name(), seed)
		}
		if *simSeed != 0 {
			return
		}
	}
	if n >= 40 && back < n/4 {
		t.Errorf("%d disks were restored in %d worlds: the simulator does not exercise it", back, n)
	}
	t.Logf("%d disks were restored in %d worlds", back, n)
}

// drawRollBacks draws a run of one group in which disks are restored to an earlier
// state, with all other faults except lost disks.
func drawRollBacks(seed uint64) plan {
	p := drawPlan(seed)
	p.rollBacks, p.groups, p.disks, p.resting = true, 1, 1, false
	if p.first.Voters() < 3 {
		p.first = voters(3)
	}
	rng := rand.New(rand.NewPCG(seed, 0xbac))
	var faults []fault
	for _, f := range p.faults {
		if f.kind != "lose" && f.kind != "losedisk" && f.kind != "rot" && rng.IntN(2) == 0 { // otherwise there is rarely a disk that may be lost
			faults = append(faults, f)
		}
	}
	p.faults = faults
	for at := time.Duration(0); at < p.chaos; at += time.Duration(rng.Int64N(int64(time.Second))) {
		p.faults = append(p.faults, fault{at, "rollback", rng.Uint64() >> 32, rng.Uint64() >> 32, rng.Uint64() >> 32, time.Duration(rng.Int64N(int64(6 * time.Second)))})
	}
	p.sortFaults()
	return p
}
