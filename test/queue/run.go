package queue

import (
	"context"
	"slices"
	"time"
)

// Limits bound what Run starts.
type Limits struct {
	Jobs     int           // Jobs is how many run at once.
	Clusters int           // Clusters is how many of those may start clusters. It is less than Jobs.
	Within   time.Duration // A job does not start if it is expected to end later than this. 0 means no limit.
	TakeRoom func() bool   // A job starts beside others only when this returns true. nil means that it always does.
}

// askEvery is how often a job that waits for room asks again.
const askEvery = 100 * time.Millisecond

// Run calls run for the jobs in their order, each in a goroutine of its own, and waits for these calls. It returns the
// jobs that it has not started, because there was no time for them or because ctx had ended.
func Run(ctx context.Context, jobs []Job, limits Limits, run func(Job)) (left []Job) {
	waiting, begun := slices.Clone(jobs), time.Now()
	ended := make(chan Job)
	var running load
	for len(waiting) > 0 || running != (load{}) {
		at := limits.next(waiting, running)
		if at < 0 {
			running.add(<-ended, -1)
			continue
		}
		job := waiting[at]
		if ctx.Err() != nil || limits.Within != 0 && time.Since(begun)+job.Expected > limits.Within {
			waiting, left = slices.Delete(waiting, at, at+1), append(left, job)
			continue
		}
		if running != (load{}) && limits.TakeRoom != nil && !limits.TakeRoom() {
			select {
			case job := <-ended:
				running.add(job, -1)
			case <-time.After(askEvery):
			}
			continue
		}
		waiting = slices.Delete(waiting, at, at+1)
		running.add(job, 1)
		go func() {
			run(job)
			ended <- job
		}()
	}
	return left
}

// load counts the jobs that are running.
type load struct {
	clusters, others int
	demanding        int // of these
}

func (l *load) add(job Job, n int) {
	if job.demanding() {
		l.demanding += n
	}
	if job.Cluster {
		l.clusters += n
	} else {
		l.others += n
	}
}

// next returns the index of the first waiting job that may start, or -1. While clusters wait, their places are kept for
// them. Otherwise the jobs that keep a processor busy would end early, and the clusters would leave the machine idle.
func (l Limits) next(waiting []Job, running load) int {
	if running.clusters+running.others >= l.Jobs {
		return -1
	}
	clustersWait := slices.ContainsFunc(waiting, func(j Job) bool { return j.Cluster })
	return slices.IndexFunc(waiting, func(j Job) bool {
		if j.demanding() && running.demanding > 0 {
			return false
		}
		if j.Cluster {
			return running.clusters < l.Clusters
		}
		return !clustersWait || running.others < l.Jobs-l.Clusters
	})
}
