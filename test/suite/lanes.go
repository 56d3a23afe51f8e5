package suite

import (
	"context"
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// lanesMax bounds the jobs that run at once, because each cluster needs memory and a share of the disk.
const lanesMax = 4

// Lane is a set of processors on which one job runs at a time. The job's servers and sidecars inherit the set, so a job with
// forty busy sessions takes no time from its neighbour's single one.
type Lane []int

// Pin returns a command that runs the given one on the lane's processors only.
func (l Lane) Pin(command ...string) []string {
	var numbers []string
	for _, processor := range l {
		numbers = append(numbers, strconv.Itoa(processor))
	}
	return append([]string{"taskset", "--cpu-list", strings.Join(numbers, ",")}, command...)
}

// Lanes divides the processors of this process into lanes. With whole, there is one lane that has them all.
func Lanes(whole bool) ([]Lane, error) {
	var allowed unix.CPUSet
	if err := unix.SchedGetaffinity(0, &allowed); err != nil {
		return nil, fmt.Errorf("read the processors of this process: %w", err)
	}
	count := min(lanesMax, allowed.Count(), runtime.GOMAXPROCS(0)) // GOMAXPROCS knows a container's quota.
	if whole {
		count = 1
	}
	lanes := make([]Lane, count)
	for processor, found := 0, 0; found < allowed.Count(); processor++ {
		if allowed.IsSet(processor) {
			lanes[found%count] = append(lanes[found%count], processor)
			found++
		}
	}
	return lanes, nil
}

// Run starts the jobs in their order, each in the next free lane, and waits for them. It starts none after ctx has ended, and
// returns the jobs that it has not started.
func Run(ctx context.Context, lanes []Lane, jobs []Job, run func(Lane, Job)) (left []Job) {
	free := make(chan Lane, len(lanes))
	for _, lane := range lanes {
		free <- lane
	}
	var running sync.WaitGroup
	defer running.Wait()
	for index, job := range jobs {
		lane := <-free
		if ctx.Err() != nil {
			return jobs[index:]
		}
		running.Go(func() {
			run(lane, job)
			free <- lane
		})
	}
	return nil
}
