package succession

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"quorate/paxosgroup"
)

var handicaps = []Handicaps{Resting, Slow, Behind, AtRisk, Newer, Drained, Unable, Differs, Silent}

func names(regions []Region) string {
	var all []string
	for _, r := range regions {
		all = append(all, r.Name)
	}
	return strings.Join(all, " ")
}

// Each cell says what becomes of a region with one handicap, although it is preferred and has applied most:
//
//	first  the handicap does not count
//	last   it follows a region with a lighter handicap, and the leader gives way to it if there is none
//	only   it is a successor only if no other region could lead
//	stay   it is no successor, and without another the leader stays
//	none   it is no successor, and the leader gives way all the same
var outcomes = [causes]string{
	//              Resting Slow Behind AtRisk Newer Drained Unable Differs Silent
	Failure:       "last    last last   last   last  last    last   last    none",
	LostServer:    "last    last last   last   last  last    last   last    none",
	Stop:          "last    last last   last   last  last    first  last    none",
	Departure:     "last    last last   last   last  last    first  last    stay",
	FullDisk:      "last    last last   last   last  last    first  last    stay",
	Stall:         "last    stay last   last   last  last    stay   only    stay",
	Drain:         "last    last last   last   last  stay    first  stay    stay",
	StandIn:       "stay    last last   last   last  stay    first  stay    stay",
	HandBack:      "stay    last last   stay   stay  stay    first  stay    stay",
	Backlog:       "last    last stay   stay   stay  last    stay   stay    stay",
	SlowPromotion: "last    stay stay   stay   stay  last    stay   stay    stay",
	Request:       "last    last last   last   last  stay    first  last    stay",
}

// Each of two regions has one handicap or none. The table says what becomes of both.
func TestEveryCauseAgainstEveryPairOfHandicaps(t *testing.T) {
	for cause, row := range outcomes {
		cells, all := strings.Fields("first "+row), append([]Handicaps{0}, handicaps...)
		if len(cells) != len(predicates)+1 || len(cells) != len(all) {
			t.Fatalf("cause %d has %d cells for %d handicaps", cause, len(cells)-1, len(predicates))
		}
		succeeds := func(i int, beside Handicaps) bool {
			return cells[i] == "first" || cells[i] == "last" || cells[i] == "only" && beside >= Unable
		}
		weight := func(i int) Handicaps { return all[i].If(cells[i] != "first") }
		for i, h2 := range all {
			r2 := Region{Name: "r2", Applied: 11, Preferred: true, Handicaps: h2}
			if d := Decide(Cause(cause), 0, []Region{r2}); (len(d.Successors) == 1) != succeeds(i, Silent) || d.GivesWay != (cells[i] != "stay") {
				t.Errorf("cause %d, and r2 %s: got %+v, want %q", cause, h2, d, cells[i])
			}
			for j, h3 := range all {
				var want []Region
				r3 := Region{Name: "r3", Applied: 10, Handicaps: h3}
				if succeeds(i, h3) {
					want = append(want, r2)
				}
				if succeeds(j, h2) {
					want = append(want, r3)
				}
				if weight(j) < weight(i) {
					slices.Reverse(want)
				}
				d := Decide(Cause(cause), 0, []Region{r2, r3})
				if names(d.Successors) != names(want) || d.GivesWay != (len(want) > 0 || cells[i] == "none") {
					t.Errorf("cause %d, r2 %s, and r3 %s: got %+v, want %q", cause, h2, h3, d, names(want))
				}
			}
		}
	}
}

func TestARegionThatDiffersCampaignsAfterAllOthers(t *testing.T) {
	for sound := range Differs {
		for other := range Differs {
			if (Differs | other).Turn() <= sound.Turn() {
				t.Fatalf("handicaps %b do not campaign after %b", Differs|other, sound)
			}
		}
	}
}

func TestOrder(t *testing.T) {
	for _, tc := range []struct {
		name   string
		cause  Cause
		own    Handicaps
		others []Region
		want   string
	}{
		{"who has applied most", Stop, 0, []Region{{Name: "a", Applied: 5000}, {Name: "b", Applied: 5002}, {Name: "c", Applied: 5001}}, "b c a"},
		{"the preferred one if it is near", Stop, 0, []Region{{Name: "a", Applied: 5002}, {Name: "b", Applied: 5000, Preferred: true}}, "b a"},
		{"not if it is far behind", Stop, 0, []Region{{Name: "a", Applied: 5002}, {Name: "b", Applied: 4001, Preferred: true}}, "a b"},
		{"nor if writes wait for each slot", LostServer, 0, []Region{{Name: "a", Applied: 5002}, {Name: "b", Applied: 5001, Preferred: true}}, "a b"},
		{"equals keep their order", Failure, 0, []Region{{Name: "b"}, {Name: "a"}}, "b a"},
		{"a difference outweighs all else", Failure, 0, []Region{{Name: "a", Handicaps: Differs}, {Name: "b", Handicaps: Differs - 1}}, "b a"},
		{"a stalled leader waits for a resting region", Stall, 0, []Region{{Name: "a", Handicaps: Differs}, {Name: "b", Handicaps: Resting}}, "b"},
		{"and for a slow one", Stall, 0, []Region{{Name: "a", Handicaps: Differs}, {Name: "b", Handicaps: Slow}}, ""},
		{"a leader that differs loses nothing", Drain, Differs, []Region{{Name: "a", Handicaps: Differs}}, "a"},
		{"nor does one at risk", HandBack, AtRisk, []Region{{Name: "a", Handicaps: AtRisk}}, "a"},
		{"drained regions do not take turns", Drain, Drained, []Region{{Name: "a", Handicaps: Drained}}, ""},
	} {
		if got := names(Decide(tc.cause, tc.own, tc.others).Successors); got != tc.want {
			t.Errorf("%s: got %q, want %q", tc.name, got, tc.want)
		}
	}
}

func TestTheOnlyDatabase(t *testing.T) {
	for cause := range causes {
		if got, want := Decide(cause, 0, nil).GivesWay, cause == Failure || cause == Stop; got != want {
			t.Errorf("cause %d: gives way: %v", cause, got)
		}
	}
}

func TestObjections(t *testing.T) {
	d := Decide(Drain, Drained, []Region{{Name: "r2", Handicaps: Differs | Slow}, {Name: "r3", Handicaps: Drained | Unable}})
	if got, want := d.Objections(), "r2 differs from the leader, r3 is drained"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// TestGeneratedClusters draws regions with several handicaps each.
func TestGeneratedClusters(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	draw := func() (h Handicaps) {
		for _, one := range handicaps {
			h |= one.If(rng.IntN(6) == 0)
		}
		return h
	}
	differs := func(r Region) bool { return r.Handicaps&Differs != 0 }
	for range 20_000 {
		cause, own, others := Cause(rng.IntN(int(causes))), draw(), make([]Region, rng.IntN(5))
		for i := range others {
			others[i] = Region{Name: string(rune('a' + i)), Applied: paxosgroup.Slot(rng.IntN(3000)), Preferred: i == 0, Handicaps: draw()}
		}
		d := Decide(cause, own, others)
		first := slices.IndexFunc(d.Successors, differs)
		couldGoOn := slices.Contains([]Cause{Drain, StandIn, HandBack, Backlog, SlowPromotion}, cause)
		var broken string
		switch {
		case len(d.Successors)+len(d.PassedOver) != len(others):
			broken = "a region is lost or counted twice"
		case first >= 0 && slices.ContainsFunc(d.Successors[first:], func(r Region) bool { return !differs(r) }):
			broken = "a region that differs comes before one that does not"
		case first >= 0 && couldGoOn && own&Differs == 0:
			broken = "a sound leader gives way to a region that differs"
		case d.GivesWay && len(d.Successors) == 0 && !slices.Contains([]Cause{Failure, LostServer, Stop}, cause):
			broken = "a leader that works leaves the cluster without one"
		case slices.ContainsFunc(others, func(r Region) bool { return r.Handicaps == 0 }) && (!d.GivesWay || d.Successors[0].Handicaps != 0):
			broken = "a sound region does not come first"
		}
		if broken != "" {
			t.Fatalf("%s: cause %d, own %b, others %+v: %+v", broken, cause, own, others, d)
		}
	}
}
