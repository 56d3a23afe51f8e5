package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"quorate/test/queue"
)

const durationsFile = "test/queue/durations.txt"

// runQueue runs suites as one queue, and prints a line for each job when that ends.
func runQueue(out io.Writer, args []string) error {
	flags := flag.NewFlagSet("report queue", flag.ContinueOnError)
	results := flags.String("results", "bin/results", "the directory for the events of the tests")
	since := flags.String("since", "HEAD", "the tests that have changed since this commit run first")
	record := flags.Bool("record", false, "write the durations into "+durationsFile)
	turn := flags.Uint("turn", 0, "with -within: a number that decides which jobs start first")
	list := flags.Bool("list", false, "only print the tests, in the order of their jobs")
	var limits queue.Limits
	flags.IntVar(&limits.Clusters, "clusters", 3, "the most clusters that run at once, beside one other job")
	flags.DurationVar(&limits.Within, "within", 0, "start no job that would end later than this; 0: no limit")
	if err := flags.Parse(args); err != nil {
		return err
	}
	limits.Jobs = limits.Clusters + 1
	limits.TakeRoom = (&queue.IdleGauge{Idle: queue.MachineIdle}).TakeRoom
	text, err := os.ReadFile(durationsFile)
	if err != nil {
		return err
	}
	durations, err := queue.ParseDurations(string(text))
	if err != nil {
		return fmt.Errorf("%s: %w", durationsFile, err)
	}
	jobs, err := plan(flags.Args(), durations, *since)
	if err != nil {
		return err
	}
	if limits.Within != 0 {
		queue.Rotate(jobs, *turn)
	}
	if *list {
		printTests(out, jobs)
		return nil
	}
	runner, err := newJobRunner(*results)
	if err != nil {
		return err
	}
	defer runner.close()

	// The terminal interrupts the running jobs itself.
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGQUIT)
	defer stop()
	var printing sync.Mutex
	var outcomes []outcome
	left := queue.Run(ctx, jobs, limits, func(job queue.Job) {
		o := runner.run(job)
		printing.Lock()
		defer printing.Unlock()
		outcomes = append(outcomes, o)
		o.print(out)
	})
	if ctx.Err() != nil {
		return fmt.Errorf("interrupted: %d jobs have not started", len(left))
	}
	printCosts(out, outcomes)
	if len(left) > 0 {
		fmt.Fprintf(out, "%s %d jobs%s; report summary names their tests\n", notRun, len(left), noTime)
	}
	err = writeMissing(filepath.Join(*results, "queue.json"), left, outcomes)
	if *record {
		err = errors.Join(err, recordDurations(durations, outcomes))
	}
	for _, o := range outcomes {
		if o.err != nil {
			err = errors.Join(err, fmt.Errorf("%s: %v", o.job, o.err))
		}
	}
	return err
}

func printTests(out io.Writer, jobs []queue.Job) {
	for _, job := range jobs {
		for _, e := range eventsOf(job, "") {
			fmt.Fprintln(out, strings.TrimSpace(e.Package+" "+e.Test))
		}
	}
}

func printChanged(out io.Writer, since string) error {
	files, err := queue.ChangedFiles(since)
	for _, file := range files {
		fmt.Fprintln(out, file)
	}
	return err
}

// writeMissing writes the events that no test program has written, so that the summary names and counts all tests. Those of a job
// that has not started are skipped. Those that a failed job has not ended have failed, as when their package does not compile.
func writeMissing(path string, left []queue.Job, outcomes []outcome) error {
	var missing []event
	for _, job := range left {
		for _, e := range eventsOf(job, "skip") {
			missing = append(missing, event{Action: "output", Package: e.Package, Test: e.Test, Output: notRun + noTime}, e)
		}
	}
	for _, o := range outcomes {
		for _, e := range eventsOf(o.job, "fail") {
			if _, ended := o.tests[e.Test]; o.err != nil && !ended {
				missing = append(missing, e)
			}
		}
	}
	var text bytes.Buffer
	for _, e := range missing {
		if err := json.NewEncoder(&text).Encode(e); err != nil {
			return err
		}
	}
	return os.WriteFile(path, text.Bytes(), 0o644)
}

// eventsOf returns an event for each test of a job. A command counts as one test.
func eventsOf(job queue.Job, action string) (events []event) {
	if job.Package == "" {
		return []event{{Action: action, Test: job.String()}}
	}
	for _, test := range job.Tests {
		events = append(events, event{Action: action, Package: queue.ImportPath(job.Package), Test: test})
	}
	return events
}

func plan(texts []string, durations queue.Durations, since string) ([]queue.Job, error) {
	var suites []queue.Suite
	for _, text := range texts {
		s, err := queue.ParseSuite(text)
		if err != nil {
			return nil, err
		}
		suites = append(suites, s)
	}
	packages, err := queue.ReadPackages()
	if err != nil {
		return nil, err
	}
	changed, err := queue.ChangedFiles(since)
	if err != nil { // A shallow clone or an archive lacks the commit. That changes only the order.
		fmt.Fprintln(os.Stderr, "report: changed tests do not run first:", err)
	}
	return queue.Plan(suites, packages, durations, changed)
}

// printCosts prints the processor time of each package and command, and of the most expensive jobs.
func printCosts(out io.Writer, outcomes []outcome) {
	const listed = 20
	spent := map[string]time.Duration{}
	var total time.Duration
	for _, o := range outcomes {
		spent[cmp.Or(o.job.Package, o.job.String())] += o.processor
		total += o.processor
	}
	fmt.Fprintf(out, "processor time, %.0f s in all:\n", total.Seconds())
	for _, name := range slices.SortedFunc(maps.Keys(spent), func(a, b string) int { return cmp.Compare(spent[b], spent[a]) }) {
		fmt.Fprintf(out, "%8.1fs  %s\n", spent[name].Seconds(), name)
	}
	alone := slices.DeleteFunc(slices.Clone(outcomes), func(o outcome) bool { return len(o.job.Tests) != 1 })
	slices.SortFunc(alone, func(a, b outcome) int { return cmp.Compare(b.processor, a.processor) })
	fmt.Fprintln(out, "processor time of the most expensive tests that have a process of their own:")
	for _, o := range alone[:min(listed, len(alone))] {
		fmt.Fprintf(out, "%8.1fs  %s\n", o.processor.Seconds(), o.job)
	}
}

// recordDurations leaves out the many units that take no time, because the queue expects that of a test that it does not know.
func recordDurations(durations queue.Durations, outcomes []outcome) error {
	for _, o := range outcomes {
		if o.err != nil {
			continue
		}
		if o.job.Package == "" {
			durations[o.job.String()] = o.took
		}
		for test, took := range o.tests {
			key := queue.Key(o.job.Package, test)
			if len(o.tests) == 1 { // A test's own time lacks that of its parallel subtests.
				took = o.took
			}
			if delete(durations, key); o.job.Cluster || took >= time.Second {
				durations[key] = took
			}
		}
	}
	return os.WriteFile(durationsFile, []byte(durations.String()), 0o644)
}
