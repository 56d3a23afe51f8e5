package succession

import (
	"testing"
	"time"

	"quorate/paxosgroup"
)

const lookEvery = 500 * time.Millisecond

// follow looks at a promotion for an hour, and returns when it is given up; 0: never.
func follow(givenUp int, at func(after time.Duration) (Progress, []Region)) (time.Duration, *Withdrawal) {
	var begun time.Time
	p := NewPromotion(begun, givenUp)
	for after := lookEvery; after < time.Hour; after += lookEvery {
		progress, others := at(after)
		if w := p.Look(begun.Add(after), progress, 0, func() []Region { return others }); w != nil {
			return after, w
		}
	}
	return 0, &Withdrawal{}
}

func TestPromotionIsGivenUpOnlyToASoonerRegion(t *testing.T) {
	region := func(name string, applied paxosgroup.Slot, h Handicaps) Region {
		return Region{Name: name, Applied: applied, Preferred: name == "r2", Handicaps: h}
	}
	through, lagging := []Region{region("r3", 70, 0)}, []Region{region("r3", 69, 0)}
	unable := []Region{region("r2", 70, Unable), region("r3", 70, Silent)}
	behind, done := Progress{Applied: 65, Chosen: 70}, Progress{Applied: 70, Chosen: 70}
	for name, tc := range map[string]struct {
		at     Progress
		others []Region
		after  time.Duration // the region gives up; 0: not within an hour
		to     string
	}{
		"all apply the same":                  {behind, []Region{region("r2", 65, 0), region("r3", 69, 0)}, 0, ""},
		"another one is through":              {behind, []Region{region("r2", 65, 0), region("r3", 70, 0)}, aheadFor, "r3"},
		"two are, and one is preferred":       {behind, []Region{region("r3", 71, 0), region("r2", 70, 0)}, aheadFor, "r2"},
		"two are, and one is at risk":         {behind, []Region{region("r3", 70, 0), region("r2", 70, AtRisk)}, aheadFor, "r3"},
		"those that are could not lead":       {behind, unable, 0, ""},
		"the one that is may admit no client": {behind, []Region{region("r2", 70, AtRisk)}, 0, ""},
		"the one that is differs":             {behind, []Region{region("r2", 70, Differs)}, 0, ""},
		"its replay has stopped":              {Progress{Applied: 65, Chosen: 70, Stopped: true}, lagging, StepWithin, ""},
		"its database refuses an entry":       {Progress{Applied: 65, Chosen: 70, Conflict: true}, nil, lookEvery, ""},
		"it waits for another shard":          {Progress{Applied: 70, Chosen: 70, Waits: true}, through, 0, ""},
		"inherited entries cross a link":      {Progress{Applied: 70, Chosen: 70, Inherits: true, Sends: true}, through, 0, ""},
		"they have stopped arriving":          {Progress{Applied: 70, Chosen: 70, Inherits: true}, through, StepWithin, "r3"},
		"only other entries cross it":         {Progress{Applied: 70, Chosen: 70, Sends: true}, through, StepWithin, "r3"},
		"a step hangs":                        {done, through, StepWithin, "r3"},
		"and no other region could lead":      {done, unable, 0, ""},
		"and the other region has a backlog":  {done, lagging, 0, ""},
		"and the other region is slow too":    {done, []Region{region("r3", 70, Slow)}, 0, ""},
	} {
		after, w := follow(0, func(time.Duration) (Progress, []Region) { return tc.at, tc.others })
		if after < tc.after || after > tc.after+lookEvery || tc.after == 0 && after != 0 || w.To.Name != tc.to {
			t.Errorf("%s: gives up after %v for region %q: %s; want %v and %q", name, after, w.To.Name, w.Why, tc.after, tc.to)
		}
	}
}

// On slow disks a promotion takes long, in whichever region.
func TestSlowStepsEndInTheEnd(t *testing.T) {
	for _, tc := range []struct {
		step    time.Duration
		givenUp int
		goesOn  bool
	}{{9 * time.Second, 0, true}, {15 * time.Second, 0, false}, {15 * time.Second, 1, true}, {70 * time.Second, 100, true}, {90 * time.Second, 100, false}} {
		after, _ := follow(tc.givenUp, func(after time.Duration) (Progress, []Region) {
			return Progress{Steps: int64(after / tc.step)}, []Region{{Name: "r3"}}
		})
		if (after == 0) != tc.goesOn {
			t.Errorf("with steps of %v, and %d promotions given up before, it gives up after %v", tc.step, tc.givenUp, after)
		}
	}
}

// A region that lags for a moment now and then has not been through all the time.
func TestAheadWithoutABreak(t *testing.T) {
	after, w := follow(0, func(after time.Duration) (Progress, []Region) {
		r := Region{Name: "r3", Applied: 70}
		if after%(3*lookEvery) == 0 {
			r.Applied--
		}
		return Progress{Applied: 65, Chosen: 70}, []Region{r}
	})
	if after != 0 {
		t.Errorf("gives up after %v: %s", after, w.Why)
	}
}

// Regions that are alike are through at nearly the same time, and a hand-over would only delay the first write.
func TestNearlyThroughIsNotLate(t *testing.T) {
	after, _ := follow(0, func(after time.Duration) (Progress, []Region) {
		r := Region{Name: "r3", Applied: 65}
		if after >= time.Minute {
			r.Applied = 70
		}
		return Progress{Applied: 65, Chosen: 70}, []Region{r}
	})
	if after < 66*time.Second || after > 68*time.Second {
		t.Errorf("gives up %v after the election, want a tenth of that after the other region was through", after)
	}
}
