package queue

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
)

// Share is a control group that gives one job its part of the processors. Without it Linux
// divides them by processes, and a job with forty busy sessions slows a neighbour's single one down twentyfold.
// The zero value leaves a command where it is.
type Share struct{ dir string }

// cpuGroup finds the group of the controller cpu in /proc/PID/cgroup. Only version 1 of control groups has such a line.
// Version 2 lets no group have both processes and children with shares.
var cpuGroup = regexp.MustCompile(`(?m)^\d+:(?:[^:]*,)?cpu(?:,[^:]*)?:(.*)$`)

// demandingTests need more than the half of a processor that is one of four equal shares, so they get three shares. Only one
// of them runs at a time, or their neighbours would starve.
var demandingTests = []string{
	"TestChaos",              // It keeps twice as many regions busy as the others.
	"TestStalls",             // Its repairs run beside the fault suite's clients.
	"TestNothingHappens",     // Its load is paced, and its followers must keep up.
	"Test_existing_database", // Two regions load a thousand tables at once.
}

func (j Job) demanding() bool {
	return slices.ContainsFunc(j.Tests, func(test string) bool { return slices.Contains(demandingTests, test) })
}

// NewShare creates a group below that of this process, whose limits therefore hold for the job too.
func NewShare(job Job) (Share, error) {
	groups, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return Share{}, err
	}
	own := cpuGroup.FindSubmatch(groups)
	if own == nil {
		return Share{}, errors.New("the controller cpu is not mounted as version 1 of control groups")
	}
	dir, err := os.MkdirTemp(filepath.Join("/sys/fs/cgroup/cpu", string(own[1])), "quorate-job-")
	if err == nil && job.demanding() {
		err = os.WriteFile(filepath.Join(dir, "cpu.shares"), []byte("3072"), 0o644) // a group begins with 1024
	}
	return Share{dir}, err
}

// Within returns a command that enters the group before it starts any other process.
func (s Share) Within(command ...string) []string {
	if s.dir == "" {
		return command
	}
	return append([]string{"sh", "-c", `echo $$ >"$0" && exec "$@"`, filepath.Join(s.dir, "cgroup.procs")}, command...)
}

// Remove deletes the group. It fails while a process of the job is left.
func (s Share) Remove() error {
	if s.dir == "" {
		return nil
	}
	return os.Remove(s.dir)
}
