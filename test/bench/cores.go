package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres"
)

// cores measures throughput with the leader alone on one core, and the other regions, the
// relays and the clients on the others: in production regions do not share cores.
func (b *bench) cores(ctx context.Context) (err error) {
	split, err := splitCores()
	if err != nil {
		return err
	}
	both, ours, peer, err := b.startBoth(ctx, filepath.Join(b.dir, "cores"), "cores", sandbox.WANNone, 0)
	if err != nil {
		return err
	}
	defer peer.stop()
	defer ours.stop()
	defer func() { err = errors.Join(err, pin(os.Getpid(), &split.all)) }()
	if err := ours.pinRegions(ctx, &split.one, &split.rest); err != nil {
		return err
	}
	for i, s := range peer.servers() {
		set := &split.rest
		if i == 0 {
			set = &split.one
		}
		if pid, ok := s.Running(); ok {
			if err := pin(pid, set); err != nil {
				return err
			}
		}
	}
	return b.scaling(ctx, "cores", both)
}

// coreSplit divides the cores that this process may use.
type coreSplit struct{ all, one, rest unix.CPUSet }

func splitCores() (s coreSplit, _ error) {
	if err := unix.SchedGetaffinity(0, &s.all); err != nil {
		return s, fmt.Errorf("read on which cores this process runs: %w", err)
	}
	if s.all.Count() < 2 {
		return s, errors.New("this needs two cores")
	}
	s.rest = s.all
	for cpu := 0; s.one.Count() == 0; cpu++ {
		if s.all.IsSet(cpu) {
			s.one.Set(cpu)
			s.rest.Clear(cpu)
		}
	}
	return s, nil
}

// pinRegions gives the first region some cores, and others to all other regions and to this process, with its relays and clients.
func (c *quorateCluster) pinRegions(ctx context.Context, ofFirst, ofOthers *unix.CPUSet) error {
	if err := pin(os.Getpid(), ofOthers); err != nil {
		return err
	}
	for _, r := range c.Status(ctx).Regions {
		set := ofOthers
		if r.Region == first {
			set = ofFirst
		}
		for _, pid := range []int{r.SidecarPID, r.PostgresPID} {
			if pid == 0 { // it was killed
				continue
			}
			if err := pin(pid, set); err != nil {
				return err
			}
		}
	}
	return nil
}

// pin has a process, its children and all that they start run on some cores only.
func pin(pid int, set *unix.CPUSet) error {
	for _, process := range append([]int{pid}, postgres.Children(pid)...) {
		threads, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", process))
		if err != nil && process == pid {
			return fmt.Errorf("list the threads of process %d: %w", process, err)
		}
		for _, thread := range threads {
			tid, err := strconv.Atoi(thread.Name())
			if err != nil {
				continue
			}
			if err := unix.SchedSetaffinity(tid, set); err != nil && !errors.Is(err, unix.ESRCH) {
				return fmt.Errorf("choose the cores of process %d: %w", process, err)
			}
		}
	}
	return nil
}
