package suite

import (
	"context"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestJobsKeepTheirOrderAndNoneStartsAfterAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, fail := context.WithCancel(t.Context())
		defer fail()
		takes := map[string]time.Duration{"long": 10 * time.Second, "short": time.Second, "fails": 2 * time.Second}
		jobs := []Job{{Folder: "long"}, {Folder: "short"}, {Folder: "fails"}, {Folder: "late"}}
		begun, ended := time.Now(), make(chan string, len(jobs))
		left := Run(ctx, []Lane{{0}, {1}}, jobs, func(lane Lane, job Job) {
			if time.Sleep(takes[job.Folder]); job.Folder == "fails" {
				fail()
			}
			ended <- fmt.Sprint(job.Folder, " ", lane, " ", time.Since(begun))
		})
		close(ended)
		var got []string
		for e := range ended {
			got = append(got, e)
		}
		if want := []string{"short [1] 1s", "fails [1] 3s", "long [0] 10s"}; !slices.Equal(got, want) || len(left) != 1 || left[0].Folder != "late" {
			t.Errorf("the jobs ended as %q, want %q; %d did not start, want 1", got, want, len(left))
		}
	})
}

func TestChildrenOfAJobHaveOnlyItsProcessors(t *testing.T) {
	lanes, err := Lanes(false)
	if err != nil || len(lanes) == 0 {
		t.Fatalf("the lanes are %v: %v", lanes, err)
	}
	if all := slices.Sorted(slices.Values(slices.Concat(lanes...))); len(slices.Compact(slices.Clone(all))) != len(all) {
		t.Errorf("the lanes %v share a processor", lanes)
	}
	lane := lanes[len(lanes)-1][:1]
	command := lane.Pin("sh", "-c", "setsid --wait grep Cpus_allowed_list /proc/self/status")
	out, err := exec.Command(command[0], command[1:]...).Output()
	if got := strings.Fields(string(out)); err != nil || !slices.Equal(got, []string{"Cpus_allowed_list:", fmt.Sprint(lane[0])}) {
		t.Errorf("a child in the lane %v says %q: %v", lane, out, err)
	}
}
