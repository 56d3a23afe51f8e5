package archiver

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

var noon = time.Date(2026, 12, 25, 12, 0, 0, 0, time.UTC)

// healthy returns the facts of an archive with an image at slot 10, taken an hour ago.
func healthy() facts {
	return facts{
		archiver: "r1", caughtUp: noon.Add(-5 * time.Second), head: &backup.LogObject{Complete: noon.Add(-5 * time.Second)},
		images:  []backup.Image{{Time: noon.Add(-time.Hour), ServerVersion: 170004, Logs: []backup.ImageLog{{Group: 1, Slot: 10}}}},
		regions: map[string]regionFacts{"r1": {major: 17}, "r2": {major: 18}},
	}
}

func holeAt(slot paxosgroup.Slot) backup.Break {
	return backup.Break{Kind: backup.Hole, Group: 1, Shard: "main", After: slot - 1, Last: slot, Time: noon.Add(-time.Minute)}
}

func TestImageDue(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*facts)
		want   string
	}{
		"a follower was upgraded":  {func(*facts) {}, ""},
		"no image":                 {func(f *facts) { f.images = nil }, "no image"},
		"an old image":             {func(f *facts) { f.images[0].Time = noon.Add(-24 * time.Hour) }, "image_every"},
		"a hole within the image":  {func(f *facts) { f.notes.Breaks = []backup.Break{holeAt(10)} }, ""},
		"a hole after it":          {func(f *facts) { f.notes.Breaks = []backup.Break{holeAt(11)} }, "slot 11"},
		"one that was just stored": {func(f *facts) { f.recorded = []backup.Break{holeAt(11)} }, "slot 11"},
		"other recipients":         {func(f *facts) { f.otherKeys = true }, "recipients"},
		"the leader was upgraded":  {func(f *facts) { f.archiver = "r2" }, "major version"},
	} {
		f := healthy()
		tc.change(&f)
		if got := f.imageDue(24*time.Hour, noon); !strings.Contains(got, tc.want) || (got == "") != (tc.want == "") {
			t.Errorf("%s: %q, want %q", name, got, tc.want)
		}
	}
}

func TestProblems(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*facts)
		want   string
	}{
		"all is well":              {func(*facts) {}, ""},
		"one round failed":         {func(f *facts) { f.logErr = errors.New("timed out") }, ""},
		"the store is full":        {func(f *facts) { f.caughtUp, f.logErr = noon.Add(-time.Minute), errors.New("no space") }, "1m0s behind: no space"},
		"another history":          {func(f *facts) { f.logErr = errOtherHistory }, "nothing is backed up"},
		"the store hangs":          {func(f *facts) { f.caughtUp = noon.Add(-time.Minute) }, "does not answer"},
		"an image failed just now": {func(f *facts) { f.imageErr, f.imageFailing = errors.New("x"), noon }, ""},
		"images keep failing":      {func(f *facts) { f.imageErr, f.imageFailing = errors.New("no pg_dump"), noon.Add(-time.Hour) }, "no pg_dump"},
		"a hole without an image":  {func(f *facts) { f.recorded = []backup.Break{holeAt(11)} }, "latest commits cannot be restored"},
		"a manifest that is unfit": {func(f *facts) { f.unusable = []backup.Problem{{Name: "m", Err: backup.ErrForeign}} }, "1 unusable object"},
		"a region has other keys": {func(f *facts) {
			f.regions = map[string]regionFacts{f.archiver: {settings: "a"}, "x": {settings: "b"}, "old": {}}
		}, "region x has b"},
		"the store refuses deletes": {func(f *facts) { f.expiryErr = errors.New("Access Denied") }, "Access Denied"},
	} {
		f := healthy()
		tc.change(&f)
		got := f.describe(config.Default().Backup, noon).Problems
		if tc.want == "" && len(got) > 0 || tc.want != "" && (len(got) != 1 || !strings.Contains(got[0].Problem, tc.want)) {
			t.Errorf("%s: %q, want %q", name, got, tc.want)
		}
	}
}

func TestProblemsNameTheirSections(t *testing.T) {
	for want, change := range map[health.Section]func(*facts){
		"":                  func(f *facts) { f.caughtUp = noon.Add(-time.Minute) },
		health.OtherHistory: func(f *facts) { f.logErr = errOtherHistory },
		health.ImageNeeded:  func(f *facts) { f.recorded = []backup.Break{holeAt(11)} },
		health.StoreProblem: func(f *facts) { f.expiryErr = errors.New("Access Denied") },
	} {
		f := healthy()
		change(&f)
		if got := f.describe(config.Default().Backup, noon).Problems; len(got) != 1 || got[0].Section != want {
			t.Errorf("%q, want one problem with the section %q", got, want)
		}
	}
}

func TestUnverified(t *testing.T) {
	f := healthy()
	for _, tc := range []struct {
		verified *backup.Verification
		now      time.Time
		warns    bool
	}{
		{nil, noon, false}, {nil, noon.AddDate(0, 0, 2), true},
		{&backup.Verification{Time: noon}, noon.AddDate(0, 0, 29), false}, {&backup.Verification{Time: noon}, noon.AddDate(0, 0, 31), true},
	} {
		f.notes.Verified = tc.verified
		if text, _ := unverified(f.describe(config.Default().Backup, noon), tc.now); (text != "") != tc.warns {
			t.Errorf("verified %v, at %v: %q", tc.verified, tc.now, text)
		}
	}
}

func TestImageSources(t *testing.T) {
	follower := func(name, role string) admin.RegionStatus {
		return admin.RegionStatus{Name: name, Role: role, State: admin.StateFollowing, Reachable: true, Healthy: true}
	}
	stopped := follower("stopped", admin.RoleFollower)
	stopped.Healthy = false
	st := admin.ClusterStatus{
		Region: "leader", Members: []admin.Member{{Region: "leader", Kind: "voter"}, {Region: "witness", Kind: "witness"}, {Region: "plain", Kind: "voter"}},
		Regions: []admin.RegionStatus{
			{Name: "leader", Reachable: true, Healthy: true, State: admin.StateLeading}, {Name: "witness", Reachable: true, Healthy: true, State: admin.StateWitness},
			stopped, follower("older", admin.RoleLearner), follower("writer", admin.RoleFollower), follower("plain", admin.RoleFollower), follower("learner", admin.RoleLearner),
		},
	}
	known := map[string]regionFacts{"leader": {major: 17}, "stopped": {major: 17}, "older": {major: 16}, "writer": {major: 17, takesWrites: true}, "plain": {major: 18}, "learner": {major: 17}}
	want := []string{"learner", "plain", "writer"}
	if got := imageSources(st, known, false); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if got := imageSources(st, known, true); !slices.Equal(got, append(want, "leader")) {
		t.Errorf("as a last resort: %v", got)
	}
	st.Members, st.Regions = append(st.Members[:2], admin.Member{Region: "gateway", Kind: "gateway"}), st.Regions[:2]
	if got := imageSources(st, known, false); !slices.Equal(got, []string{"leader"}) {
		t.Errorf("with one database: %v", got)
	}
}
