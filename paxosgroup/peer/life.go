package peer

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"quorate/paxosgroup"
	"quorate/paxosgroup/paxospb"
)

// Life is one start of a replica. With it peers distinguish a disk that continued from
// one that was restored to an earlier state. The states of a disk form a line, which
// forks where an earlier state is restored: each start draws a random number, and
// begins at the amount of log that was flushed. (PostgreSQL distinguishes the histories
// of a restored cluster by timelines in the same way.) A peer remembers the last point
// that it has heard of, and checks that it is on the line that it is shown.
type Life struct {
	Start  uint64   // number of the start, counted on disk from 1; 0: not reported
	Nonces []uint64 // random numbers of this start and earlier ones, newest first; at most NoncesMax
	Began  []uint64 // amount of log flushed when each of them began; may be shorter
	// BeganOn is the same for each further directory that the log had. One that is away
	// when a start begins is missing there.
	BeganOn [][]Disk
}

// Disk is how much a replica has flushed in a further directory of its log, on a disk of
// its own perhaps. Each directory has a number, which no other one is given later.
type Disk struct {
	Number  uint32 `json:"number"`
	Flushed uint64 `json:"flushed"`
}

// DisksMax limits how many of them a replica has.
const DisksMax = 63

// NoncesMax limits how many starts back a life can be compared with an earlier one.
const NoncesMax = 64

// Point is the last known state of a replica's log.
type Point struct {
	Start   uint64 `json:"start"`
	Nonce   uint64 `json:"nonce"`             // of that start
	Flushed uint64 `json:"flushed,omitempty"` // amount of log flushed, in that start or earlier
	Disks   []Disk `json:"disks,omitempty"`   // the same for each further directory, in order of number
}

// Follows reports whether l is the life of p, or a later one of a disk that has all
// that p's had. One that is NoncesMax or more starts later is believed to be of its
// line.
//
// Of p's own life nothing is compared: its process has not ended, and what it says
// on one stream may be older than what it said on another. That process compares:
// see Config.HeardOf.
func (l Life) Follows(p Point) bool {
	if l.Start < p.Start {
		return false
	}
	since := l.Start - p.Start
	if since < uint64(len(l.Nonces)) {
		if l.Nonces[since] != p.Nonce {
			return false
		}
	} else if since < NoncesMax {
		return false
	}
	// The first start after p, or the earliest known one.
	if next := min(since, uint64(len(l.Began))); next > 0 && l.Began[next-1] < p.Flushed {
		return false
	}
	for _, d := range p.Disks {
		if began, ok := l.beganWith(d.Number, since); ok && began < d.Flushed {
			return false
		}
	}
	return true
}

// beganWith returns how much a directory had when the first of the last starts began in
// which it was there.
func (l Life) beganWith(number uint32, starts uint64) (flushed uint64, ok bool) {
	for _, disks := range slices.Backward(l.BeganOn[:min(starts, uint64(len(l.BeganOn)))]) {
		if i := slices.IndexFunc(disks, func(d Disk) bool { return d.Number == number }); i >= 0 {
			return disks[i].Flushed, true
		}
	}
	return 0, false
}

// Point returns the beginning of l.
func (l Life) Point() Point {
	p := Point{Start: l.Start}
	if len(l.Nonces) > 0 {
		p.Nonce = l.Nonces[0]
	}
	if len(l.Began) > 0 {
		p.Flushed = l.Began[0]
	}
	if len(l.BeganOn) > 0 {
		p.Disks, _ = joined(nil, l.BeganOn[0])
	}
	return p
}

// joined returns the higher amount of each directory, in order of number, and whether b adds
// anything to a. It changes neither.
func joined(a, b []Disk) (all []Disk, news bool) {
	all = a
	for _, d := range b {
		i, known := slices.BinarySearchFunc(all, d, func(x, y Disk) int { return cmp.Compare(x.Number, y.Number) })
		if known && all[i].Flushed >= d.Flushed || !known && len(all) == disksKnownMax {
			continue
		}
		if !news {
			all, news = slices.Clone(all), true
		}
		if known {
			all[i] = d
		} else {
			all = slices.Insert(all, i, d)
		}
	}
	return all, news
}

// disksKnownMax limits how many directories of a replica are remembered, including those
// that it no longer has.
const disksKnownMax = 1024

// Points are the newest known points of all replicas. Not safe for concurrent use.
type Points map[paxosgroup.ReplicaID]Point

// Check returns an ErrSuperseded if a replica's life does not follow the last known
// point.
func (ps Points) Check(from paxosgroup.ReplicaID, life Life) error {
	p, known := ps[from]
	if !known || life.Follows(p) {
		return nil
	}
	now := life.Point()
	return fmt.Errorf("%w (replica %d reports start %d, with %s in its log at that time; this region knows of its start %d, with %s, and the report is older or contradicts that)",
		ErrSuperseded, from, life.Start, batches(now.Flushed, now.Disks), p.Start, batches(p.Flushed, p.Disks))
}

// batches says how much is in a log.
func batches(flushed uint64, disks []Disk) string {
	var s strings.Builder
	fmt.Fprintf(&s, "%d batches", flushed)
	for _, d := range disks {
		fmt.Fprintf(&s, " and %d in directory %d", d.Flushed, d.Number)
	}
	return s.String()
}

// Heard records how much log a known replica has flushed, and reports whether that is
// new.
func (ps Points) Heard(from paxosgroup.ReplicaID, flushed uint64, disks []Disk) bool {
	p, known := ps[from]
	if !known {
		return false
	}
	all, news := joined(p.Disks, disks)
	if p.Flushed >= flushed && !news {
		return false
	}
	p.Flushed, p.Disks = max(p.Flushed, flushed), all
	ps[from] = p
	return true
}

// ErrSuperseded is what Config.Meet returns for a life that is not the newest of its
// replica. The peer is told, and calls its Config.Superseded.
var ErrSuperseded = errors.New("this replica's disk was restored to an earlier state: other replicas know more of its log than it has")

// hello returns the first message of a stream to or from a peer.
func (t *Transport) hello(to paxosgroup.ReplicaID) *paxospb.Hello {
	h := &paxospb.Hello{
		ClusterId: t.cfg.ClusterID, Sender: uint32(t.cfg.Self), Receiver: uint32(to), Version: ProtocolVersion,
		Start: t.cfg.Life.Start, Nonces: t.cfg.Life.Nonces, Began: t.cfg.Life.Began, LeaseDurationNs: int64(t.cfg.LeaseDuration),
		LogLevelMax: t.cfg.LogLevelMax,
	}
	for _, disks := range t.cfg.Life.BeganOn {
		h.BeganOn = append(h.BeganOn, &paxospb.Disks{Disks: encodeDisks(disks)})
	}
	if t.cfg.HeardOf != nil {
		heard, disks := t.cfg.HeardOf(to)
		h.Heard, h.HeardOn = heard, encodeDisks(disks)
	}
	return h
}

func encodeDisks(disks []Disk) (out []*paxospb.Disk) {
	for _, d := range disks {
		out = append(out, &paxospb.Disk{Number: d.Number, Flushed: d.Flushed})
	}
	return out
}

func decodeDisks(disks []*paxospb.Disk) (out []Disk) {
	for _, d := range disks[:min(len(disks), disksKnownMax)] {
		out = append(out, Disk{Number: d.GetNumber(), Flushed: d.GetFlushed()})
	}
	return out
}

// flushed returns how much is on the disk, with the further directories appended to disks.
func (t *Transport) flushed(disks []Disk) (uint64, []Disk) {
	if t.cfg.Flushed == nil {
		return 0, disks
	}
	return t.cfg.Flushed(disks)
}

// lacks reports whether a log has less than was heard of it. A directory that it does not
// have at the moment lacks nothing: its groups do not run.
func lacks(flushed uint64, disks []Disk, heard uint64, heardOn []Disk) bool {
	return heard > flushed || slices.ContainsFunc(disks, func(d Disk) bool {
		return slices.ContainsFunc(heardOn, func(h Disk) bool { return h.Number == d.Number && h.Flushed > d.Flushed })
	})
}

// admit checks what a peer's hello says about its program.
func (t *Transport) admit(h *paxospb.Hello) error {
	if t.cfg.Admit == nil {
		return nil
	}
	return t.cfg.Admit(paxosgroup.ReplicaID(h.GetSender()), h.GetLogLevelMax())
}

// meet checks what a peer's hello says about its state.
func (t *Transport) meet(h *paxospb.Hello) error {
	from := paxosgroup.ReplicaID(h.GetSender())
	heard, heardOn := h.GetHeard(), decodeDisks(h.GetHeardOn())
	if flushed, disks := t.flushed(nil); t.cfg.Flushed != nil && lacks(flushed, disks, heard, heardOn) {
		err := fmt.Errorf("%w (replica %d has %s in its log, and replica %d has heard of %s)", ErrSuperseded, t.cfg.Self, batches(flushed, disks), from, batches(heard, heardOn))
		if t.cfg.Superseded != nil {
			t.cfg.Superseded(from, err.Error())
		}
		// The peer itself is fine, so it need not be told.
		return fmt.Errorf("replica %d does not count: %v", t.cfg.Self, err)
	}
	if t.cfg.Meet == nil {
		return nil
	}
	nonces, began, beganOn := h.GetNonces(), h.GetBegan(), h.GetBeganOn()
	life := Life{Start: h.GetStart(), Nonces: nonces[:min(len(nonces), NoncesMax)], Began: began[:min(len(began), NoncesMax)]}
	for _, disks := range beganOn[:min(len(beganOn), NoncesMax)] {
		life.BeganOn = append(life.BeganOn, decodeDisks(disks.GetDisks()))
	}
	return t.cfg.Meet(from, life)
}
