package succession

import (
	"cmp"
	"slices"
	"strings"

	"quorate/paxosgroup"
)

// Cause is why a leader would give way.
type Cause uint8

// The causes.
const (
	Failure       Cause = iota // it cannot go on: its log's disk has failed or is full, its database is defective, or its lease is in doubt
	LostServer                 // its PostgreSQL is gone
	Stop                       // its sidecar is shutting down
	Departure                  // it is about to lose its vote or its database
	FullDisk                   // its server's disk is full, or that of its log nearly so
	Stall                      // a proof is overdue; package liveness decides when it gives way
	Drain                      // an operator has taken it out of service
	StandIn                    // it was drained already when it took over from another leader
	HandBack                   // the preferred region has caught up
	Backlog                    // it was elected, and still applies the log
	SlowPromotion              // it was elected, and a step of its promotion does not end
	Request                    // an operator has named the successor
	causes                     // their number
)

// policy is how one cause chooses a successor.
type policy struct {
	barred Handicaps // a region with one of these is no successor
	worse  Handicaps // nor is one with one of these, unless the leader has that too
	// lastResort rules a region out while one without these handicaps could lead, however slowly. A stalled leader takes
	// a steady successor before a resting one, and waits for one that is slow, but neither is worth wrong values.
	lastResort Handicaps
	// planned says that the leader takes writes until the successor is ready, and asks each region before it hands over.
	// So an earlier answer that a region cannot lead does not count.
	planned bool
	prefers bool // a small lag costs nothing, so the preferred region goes first if it is nearly as far as the others
	resigns resignation
}

// resignation says when a leader gives way although it has no successor. Zero means never.
type resignation uint8

const (
	// unlessAlone lets the only database keep its term while its server is away: an election could only choose it again.
	unlessAlone resignation = iota + 1
	always
)

// policies has no bar against Unable where the leader acts on earlier answers, because they may be out of date.
var policies = [causes]policy{
	Failure:       {barred: Silent, resigns: always},
	LostServer:    {barred: Silent, resigns: unlessAlone},
	Stop:          {barred: Silent, planned: true, prefers: true, resigns: always},
	Departure:     {barred: Silent, planned: true, prefers: true},
	FullDisk:      {barred: Silent, planned: true, prefers: true},
	Stall:         {barred: Silent | Unable | Slow, lastResort: Differs},
	Drain:         {barred: Silent | Drained, worse: Differs, planned: true, prefers: true},
	StandIn:       {barred: Silent | Drained | Resting, worse: Differs, planned: true, prefers: true},
	HandBack:      {barred: Silent | Differs | Drained | Newer | Resting, worse: AtRisk, planned: true, prefers: true},
	Backlog:       {barred: Silent | Unable | Behind, worse: Differs | Newer | AtRisk, prefers: true},
	SlowPromotion: {barred: Silent | Unable | Behind | Slow, worse: Differs | Newer | AtRisk, prefers: true},
	Request:       {barred: Silent | Drained, planned: true},
}

// Decision says whether a leader gives way, and to whom.
type Decision struct {
	GivesWay   bool
	Successors []Region // the best first; there may be none although the leader gives way
	PassedOver []Region // the other regions, each with only the handicaps that rule it out
}

// Objections says in words why regions were passed over.
func (d Decision) Objections() string {
	var all []string
	for _, r := range d.PassedOver {
		all = append(all, r.Name+" "+r.Handicaps.String())
	}
	return strings.Join(all, ", ")
}

// Decide returns the decision of a leader with the handicaps own. others are all other voters with a database. Those that
// are equally good keep their order.
func Decide(cause Cause, own Handicaps, others []Region) Decision {
	var d Decision
	p := policies[cause]
	p.barred |= p.lastResort.If(slices.ContainsFunc(others, func(r Region) bool { return r.Handicaps&(Silent|Unable|p.lastResort) == 0 }))
	for _, r := range others {
		if p.planned {
			r.Handicaps &^= Unable
		}
		if bars := r.Handicaps & (p.barred | p.worse&^own); bars != 0 {
			r.Handicaps = bars
			d.PassedOver = append(d.PassedOver, r)
		} else {
			d.Successors = append(d.Successors, r)
		}
	}
	rank(d.Successors, p.prefers)
	d.GivesWay = len(d.Successors) > 0 || p.resigns == always || p.resigns == unlessAlone && len(others) > 0
	return d
}

// appliedNear is the lag, in slots, that does not keep the preferred region from going first.
const appliedNear = 1000

// rank sorts regions by their handicaps, and then by how much they have applied. With prefers, the preferred region comes
// before its equals if it is nearly as far. Then leadership moves at most twice while the regions restart one after the other.
func rank(regions []Region, prefers bool) {
	var foremost paxosgroup.Slot
	for _, r := range regions {
		foremost = max(foremost, r.Applied)
	}
	progress := func(r Region) paxosgroup.Slot {
		if prefers && r.Preferred && r.Applied+appliedNear >= foremost {
			return foremost + 1
		}
		return r.Applied
	}
	slices.SortStableFunc(regions, func(a, b Region) int {
		return cmp.Or(cmp.Compare(a.Handicaps, b.Handicaps), cmp.Compare(progress(b), progress(a)))
	})
}
