package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"

	"quorate/test/skip"
	"quorate/test/suite"
)

// runSuites runs the plans with the given names as one list of jobs, and prints a line for each job when that ends.
func runSuites(out io.Writer, args []string) error {
	flags := flag.NewFlagSet("report suites", flag.ContinueOnError)
	results := flags.String("results", "bin/results", "the directory for the events of the tests")
	keepGoing := flags.Bool("keep-going", false, "start further jobs after a failure")
	if err := flags.Parse(args); err != nil {
		return err
	}
	chosen, err := choose(flags.Args())
	if err != nil {
		return err
	}
	// The jobs of a release measure times, or keep several processors busy. So each gets the whole machine.
	release := slices.ContainsFunc(flags.Args(), suite.IsRelease)
	lanes, err := suite.Lanes(release)
	if err != nil {
		return err
	}
	scratch, err := os.MkdirTemp("", "quorate-suite-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(scratch)
	runner, err := newJobRunner(*results, release, *keepGoing)
	if err != nil {
		return err
	}
	failedFile := filepath.Join(scratch, "failed")
	if err := errors.Join(os.Setenv(skip.FailedVariable, failedFile), setUp(chosen.Setup)); err != nil {
		return err
	}
	runner.programs = newPrograms(scratch, chosen.Jobs)

	// The terminal interrupts the running jobs itself.
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM, syscall.SIGHUP)
	ctx, cancel := context.WithCancel(ctx)
	var building sync.WaitGroup
	defer func() { cancel(); building.Wait(); stop() }()
	if !release {
		building.Go(func() { runner.programs.buildAhead(ctx) })
	}
	var printing sync.Mutex
	var failures error
	left := suite.Run(ctx, lanes, chosen.Jobs, func(lane suite.Lane, job suite.Job) {
		o := runner.run(lane, job)
		printing.Lock()
		defer printing.Unlock()
		verdict := "ok  "
		if o.err != nil {
			verdict, failures = "FAIL", errors.Join(failures, fmt.Errorf("%s: %v", job, o.err))
		}
		if o.err != nil && !*keepGoing {
			cancel()
			failures = errors.Join(failures, os.WriteFile(failedFile, nil, 0o644))
		}
		fmt.Fprintf(out, "%s%s\t%s\t%.1fs\t%.1fs of processor time\n", o.output, verdict, job, o.took.Seconds(), o.processor.Seconds())
	})
	if len(left) > 0 {
		failures = errors.Join(failures, fmt.Errorf("%d jobs have not started", len(left)))
	}
	return failures
}

// choose joins the suites with the given names.
func choose(names []string) (chosen suite.Suite, err error) {
	all, err := suite.Load(os.DirFS("."))
	if err != nil {
		return chosen, err
	}
	for _, name := range names {
		index := slices.IndexFunc(all, func(s suite.Suite) bool { return s.Name == name })
		if index < 0 {
			var parts []string
			for _, s := range all {
				if filepath.Dir(s.Name) == filepath.Dir(name) {
					parts = append(parts, filepath.Base(s.Name))
				}
			}
			return chosen, fmt.Errorf("there is no part %s; the parts are: %s", filepath.Base(name), strings.Join(parts, " "))
		}
		chosen.Setup, chosen.Jobs = append(chosen.Setup, all[index].Setup...), append(chosen.Jobs, all[index].Jobs...)
	}
	if len(chosen.Jobs) == 0 {
		return chosen, errors.New("no part is chosen")
	}
	return chosen, nil
}

// newJobRunner also sets the variables that all jobs get.
func newJobRunner(results string, release, keepGoing bool) (*jobRunner, error) {
	test2json, err := exec.Command("go", "tool", "-n", "test2json").Output()
	if err != nil {
		return nil, fmt.Errorf("find test2json: %v", err)
	}
	_, version, err := serverVersion()
	if err != nil {
		return nil, err
	}
	// The timeouts only end a test that hangs. Tests that wait for their turn keep their clusters from starving each other.
	r := &jobRunner{results: results, test2json: strings.TrimSpace(string(test2json)), flags: []string{"-test.timeout=25m", "-test.parallel=1"}}
	classes := "quick,long,generated,heavy"
	if release {
		r.flags, classes = []string{"-test.timeout=2h"}, "all"
	}
	if !keepGoing {
		r.flags = append(r.flags, "-test.failfast")
	}
	if strings.Contains(version, ") 15.") {
		r.wear = cmp.Or(os.Getenv("WEAR"), "1")
	}
	return r, errors.Join(os.MkdirAll(results, 0o755), os.Setenv(skip.ClassesVariable, classes), os.Setenv("RESULTS", results))
}

// setUp runs the commands that precede all jobs, and sets their variables.
func setUp(commands []suite.Job) error {
	for _, c := range commands {
		words := expand(c.Command)
		cmd := exec.Command(words[0], words[1:]...)
		var output strings.Builder
		if cmd.Stdout, cmd.Stderr = os.Stderr, os.Stderr; len(c.Env) > 0 {
			cmd.Stdout = &output
		}
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("%s: %v", c, err)
		}
		for _, name := range c.Env {
			if err := os.Setenv(strings.TrimSuffix(name, "="), strings.TrimSpace(output.String())); err != nil {
				return err
			}
		}
	}
	return nil
}
