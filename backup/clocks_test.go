package backup

import (
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/paxosgroup"
)

const day = 24 * time.Hour

func TestWriterRefusesWhatReadersWould(t *testing.T) {
	f := newFixture(t)
	f.log(0, 3)
	before := must(f.store.List(t.Context(), clusterID))
	f.clock = f.clock.Add(2000 * time.Hour) // the certificate has expired
	_, logErr := f.WriteLog(t.Context(), r1, f.clock, []Run{runOf(MainGroup, 3, 5)})
	_, imageErr := f.WriteImage(t.Context(), r1, &source{slot: 5}, nil)
	for _, err := range []error{logErr, imageErr, f.RecordBreak(t.Context(), r1, Break{Kind: Hole})} {
		if err == nil || !strings.Contains(err.Error(), "renew its certificate") || !strings.Contains(err.Error(), "expired") {
			t.Errorf("with an expired certificate: %v", err)
		}
	}
	f.clock = time.Now()
	if _, err := f.WriteLog(t.Context(), r1, f.clock, []Run{runOf(MainGroup, 3, 5), runOf(MainGroup, 5, 6)}); err == nil {
		t.Error("two pieces of one log were stored")
	}
	if after := must(f.store.List(t.Context(), clusterID)); !slices.Equal(before, after) {
		t.Errorf("the store had %v, and has %v", before, after)
	}
}

// daily is an archive that gets an object every two hours, and an image a day.
type daily struct {
	*fixture
	end paxosgroup.Slot
	ids []string
}

func newDaily(t *testing.T) *daily {
	f := newFixture(t)
	f.Archive = f.with(Keys{Unsigned: true})
	return &daily{fixture: f}
}

func (d *daily) run(days int) {
	for range days {
		d.ids = append(d.ids, d.image(d.end).ID)
		for range 12 {
			d.clock = d.clock.Add(2 * time.Hour)
			d.log(d.end, d.end+1)
			d.end++
		}
	}
}

// misdate stores a commit and an image while the clock is wrong.
func (d *daily) misdate(by time.Duration) {
	d.clock = d.clock.Add(by)
	d.log(d.end, d.end+1)
	d.end++
	d.ids = append(d.ids, d.image(d.end).ID)
	d.clock = d.clock.Add(-by)
	d.log(d.end, d.end+1)
	d.end++
}

func TestNoClockExpiresImages(t *testing.T) {
	const keep = 2*day + 12*time.Hour
	for name, tc := range map[string]struct {
		history func(*daily) Uptime
		expired int // the first images
		spared  bool
	}{
		"a right clock":      {history: func(d *daily) (none Uptime) { d.run(4); return none }, expired: 1},
		"a jump by a month":  {history: func(d *daily) (none Uptime) { d.run(4); d.clock = d.clock.Add(30 * day); return none }, expired: 1, spared: true},
		"a day after a jump": {history: func(d *daily) (none Uptime) { d.run(3); d.clock = d.clock.Add(30 * day); d.run(1); return none }, expired: 1, spared: true},
		"a jump of a running process": {history: func(d *daily) Uptime {
			uptime := Uptime{d.clock, 4 * day}
			d.run(4)
			d.clock = d.clock.Add(30 * day)
			return uptime
		}, expired: 1, spared: true},
		"a store that was full for a day": {history: func(d *daily) Uptime {
			uptime := Uptime{d.clock, 5 * day}
			d.run(4)
			d.clock = d.clock.Add(day)
			return uptime
		}, expired: 2},
		"a start before the clock was set": {history: func(d *daily) Uptime { d.run(4); return Uptime{time.Unix(0, 0), 4 * day} }, expired: 1},
		"an image from a month ago":        {history: func(d *daily) (none Uptime) { d.run(2); d.misdate(-30 * day); return none }},
		"an image from next month":         {history: func(d *daily) (none Uptime) { d.misdate(30 * day); d.run(4); return none }, expired: 2},
	} {
		t.Run(name, func(t *testing.T) {
			d := newDaily(t)
			uptime := tc.history(d)
			plan := must(d.PlanExpiry(t.Context(), keep, uptime))
			if got, want := slices.Sorted(slices.Values(plan.Images)), slices.Sorted(slices.Values(d.ids[:tc.expired])); !slices.Equal(got, want) || (plan.Spared > 0) != tc.spared {
				t.Errorf("%v expire and %d are spared, want %v", got, plan.Spared, want)
			}
			if err := d.Expire(t.Context(), plan); err != nil {
				t.Fatal(err)
			}
			if r := must(d.Check(t.Context())); len(r.Breaks)+len(r.Problems) > 0 {
				t.Errorf("left: %+v", r)
			}
		})
	}
}

func TestTimesThatContradictTheOrder(t *testing.T) {
	d := newDaily(t)
	d.run(1)
	d.misdate(30 * day)
	d.run(1)
	images, _, _ := d.Images(t.Context())
	if !slices.EqualFunc(images, d.ids, func(img Image, id string) bool { return img.ID == id }) {
		t.Errorf("the images are not in the order of their positions: %v", images)
	}
	end := d.clock
	for _, later := range []time.Duration{0, 40 * day} {
		d.clock = end.Add(later)
		r := must(d.Check(t.Context()))
		if len(r.Misdated) != 1 || !strings.HasPrefix(r.Misdated[0], "image "+d.ids[1]) {
			t.Errorf("%v later the check says %q", later, r.Misdated)
		}
		if len(r.Ranges) != 1 || !r.Ranges[0].To.Equal(end) {
			t.Errorf("%v later it calls %v restorable, and the archive ends at %v", later, r.Ranges, end)
		}
	}
	piece := func(slot paxosgroup.Slot, at time.Time) LogObject {
		return LogObject{Pieces: []Piece{{Group: MainGroup, Shard: "main", After: slot - 1, Last: slot, Earliest: at, Latest: at}}}
	}
	got := misdatedCommits([]LogObject{piece(1, end), piece(2, end.Add(day)), piece(3, end.Add(time.Second)), piece(4, end)})
	if len(got) != 1 || !strings.Contains(got[0], "slots 2 and 3") {
		t.Errorf("of the commits it says %q", got)
	}
}
