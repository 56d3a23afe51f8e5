package main

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis/diagnosispb"
)

func TestMemberAwaitJudges(t *testing.T) {
	type world struct {
		awaited
		own    admin.RegionStatus
		report *diagnosispb.Report
	}
	starting := func(w *world) { w.own = admin.RegionStatus{Name: "r1", State: admin.StateStarting, Health: "waiting"} }
	for _, tc := range []struct {
		name   string
		change func(*world)
		works  bool
		want   string
	}{
		{"a follower", func(*world) {}, true, "works"},
		{"a witness", func(w *world) { w.own.State = admin.StateWitness }, true, "works"},
		{"any revision", func(w *world) { w.revision = "" }, true, "works"},
		{"the first region of a new cluster", func(w *world) { starting(w); w.report.AwaitsOthers = true }, true, "the cluster begins"},
		{"a start that waits for its own server", starting, false, "it is starting: waiting"},
		{"the sidecar from before the upgrade", func(w *world) { w.report.Revision = "old" }, false, "not been replaced"},
		{"a sidecar that knows no revision", func(w *world) { w.report.Revision = "" }, false, "not been replaced"},
		{"another region", func(w *world) { w.region = "r2" }, false, "region r1"},
		{"a fault", func(w *world) { w.own.Healthy, w.own.Health = false, "disk full" }, false, "disk full"},
		{"a copy is being loaded", func(w *world) { w.own.State = admin.StateSeeding }, false, "it is seeding"},
		{"no leader", func(w *world) { w.own.Leader = "" }, false, "no leader"},
		{"behind", func(w *world) { w.own.CaughtUp = false }, false, "catching up"},
	} {
		w := world{awaited{region: "r1", revision: "new"},
			admin.RegionStatus{Name: "r1", State: admin.StateFollowing, Leader: "r2", Healthy: true, Health: "ok", CaughtUp: true},
			&diagnosispb.Report{Revision: "new"}}
		tc.change(&w)
		got, err := w.judge(admin.ClusterStatus{Region: "r1", Regions: []admin.RegionStatus{w.own}}, w.report)
		if err != nil {
			got = err.Error()
		}
		if (err == nil) != tc.works || !strings.Contains(got, tc.want) {
			t.Errorf("%s: got %q, %v", tc.name, got, err)
		}
	}
}

// Each letter is one look: an upper-case one finds the region well, and a lower-case one is a reason to wait.
func TestMemberAwaitNeedsASteadyOutcome(t *testing.T) {
	for _, tc := range []struct{ looks, outcome, told string }{
		{"aabWWW", "W", "ab"},
		{"WWaWWbWWb", "", "ab"},
		{"RRWWW", "W", ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			looks, told := strings.Split(tc.looks, ""), ""
			outcome, err := steadily(t.Context(), time.Duration(len(looks)-1)*awaitEvery, func() (string, error) {
				look := looks[0]
				looks = slices.Delete(looks, 0, 1)
				if look != strings.ToUpper(look) {
					return "", errors.New(look)
				}
				return look, nil
			}, func(reason error) { told += reason.Error() })
			if outcome != tc.outcome || (err == nil) != (outcome != "") || told != tc.told || len(looks) > 0 {
				t.Errorf("%s: got %q, %v, after telling %q, with %v left", tc.looks, outcome, err, told, looks)
			}
		})
	}
}
