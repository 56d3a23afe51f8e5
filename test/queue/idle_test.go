package queue

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// Each job wants a part of two simulated processors. The slower these are, the larger is that part.
func TestJobsStartWhileProcessorsAreIdle(t *testing.T) {
	for wanted, together := range map[float64]int{0.2: 4, 0.7: 3, 1: 2, 2: 1} {
		synctest.Test(t, func(t *testing.T) {
			var mu sync.Mutex
			var running, most int
			var idle time.Duration
			since := time.Now()
			advance := func(started int) time.Duration {
				mu.Lock()
				defer mu.Unlock()
				idle += time.Duration(max(2-wanted*float64(running), 0) * float64(time.Since(since)))
				running, since = running+started, time.Now()
				most = max(most, running)
				return idle
			}
			gauge := &IdleGauge{Idle: func() (time.Duration, error) { return advance(0), nil }}
			jobs, begun := slices.Repeat([]Job{{Expected: time.Minute}}, 12), time.Now()
			left := Run(t.Context(), jobs, Limits{Jobs: 4, TakeRoom: gauge.TakeRoom}, func(job Job) {
				advance(1)
				time.Sleep(job.Expected)
				advance(-1)
			})
			least := time.Duration(len(jobs)/together) * time.Minute
			if took := time.Since(begun); most != together || left != nil || took > least+least/20 {
				t.Errorf("of jobs that want %v processors, %d ran at once and %d were left after %v; want %d at once", wanted, most, len(left), took, together)
			}
		})
	}
}

func TestIdleTimeOfThisMachine(t *testing.T) {
	if idle, err := MachineIdle(); idle <= 0 || err != nil {
		t.Errorf("got %v, %v", idle, err)
	}
}
