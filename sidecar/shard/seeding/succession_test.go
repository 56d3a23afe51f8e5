package seeding

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/replaystop"
)

// stoppingRegion is a simulated region. Replay stops soon after each of its images.
type stoppingRegion struct {
	admin.RegionStatus
	heals      bool
	succession Succession
	stops      []replaystop.Stop
	until      time.Time // of its seeding or its replay
	images     int
}

// TestOneFollowerIsSeededAtOnce lets a statement recur for two hours, among followers of which some are down or
// never load an image.
func TestOneFollowerIsSeededAtOnce(t *testing.T) {
	const recent = 7 // so many images within an hour cause the longest wait
	for seed := range uint64(30) {
		rng := rand.New(rand.NewPCG(seed, 0))
		now := time.Unix(1e9, 0)
		followers := make([]*stoppingRegion, 2+rng.IntN(3))
		sound := rng.IntN(len(followers))
		for i := range followers {
			f := &stoppingRegion{heals: i == sound || rng.IntN(4) > 0}
			f.RegionStatus = admin.RegionStatus{Name: fmt.Sprint("r", i), Kind: config.KindVoter, State: admin.StateStopped, Reachable: i == sound || rng.IntN(4) > 0}
			for range recent {
				f.stops = append(f.stops, replaystop.Stop{How: replaystop.EndedByImage, Ended: now})
			}
			followers[i] = f
		}
		allowed, first := replaystop.UrgentPause, -1
		for i, f := range followers {
			switch {
			case first >= 0 || !f.Reachable:
			case f.heals:
				first = i
			default:
				allowed += turnEvery
			}
		}
		for covered, end := now, now.Add(2*time.Hour); now.Before(end); now = now.Add(time.Second) {
			v := admin.ClusterStatus{Regions: []admin.RegionStatus{{Name: "leader", Kind: config.KindVoter, Reachable: true, State: admin.StateLeading}}}
			for _, f := range followers {
				if v.Regions = append(v.Regions, f.RegionStatus); f.State != admin.StateStopped {
					covered = now
				}
			}
			if idle := now.Sub(covered); idle > allowed+time.Second {
				t.Fatalf("seed %d: no region could take over for %v, and none is being seeded", seed, idle)
			}
			for _, f := range followers {
				urgent := f.succession.Urgent(v, f.Name, "leader", now)
				switch {
				case !f.Reachable || !f.heals || now.Before(f.until):
				case f.State == admin.StateSeeding:
					f.stops = append(f.stops[1:], replaystop.Stop{How: replaystop.EndedByImage, Ended: now})
					f.State, f.until = admin.StateFollowing, now.Add(time.Duration(rng.IntN(5))*time.Second)
				case f.State == admin.StateFollowing:
					f.State = admin.StateStopped
				case !now.Before(replaystop.NextImage(f.stops, now, urgent)):
					if pause := now.Sub(f.stops[len(f.stops)-1].Ended); pause < replaystop.UrgentPause {
						t.Fatalf("seed %d: %s takes an image %v after its last", seed, f.Name, pause)
					}
					f.State, f.until = admin.StateSeeding, now.Add(time.Duration(1+rng.IntN(40))*time.Second)
					f.images++
				}
			}
		}
		for i, f := range followers {
			if i != first && f.images > 2*recent {
				t.Errorf("seed %d: %s has taken %d images, although %s is seeded at once", seed, f.Name, f.images, followers[first].Name)
			}
		}
	}
}

// A voter that misses a question keeps its turn, and one that stays silent loses it.
func TestTurnOfASilentVoter(t *testing.T) {
	begun := time.Unix(1e9, 0)
	v := admin.ClusterStatus{Regions: []admin.RegionStatus{{Name: "r1", Kind: config.KindVoter, State: admin.StateStopped, SilentSince: begun}}}
	var s Succession
	for _, silent := range []time.Duration{0, goneAfter - time.Second, goneAfter} {
		if urgent := s.Urgent(v, "r2", "leader", begun.Add(silent)); urgent != (silent == goneAfter) {
			t.Errorf("after %v of silence, the next voter's seeding is urgent: %v", silent, urgent)
		}
	}
}
