package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"quorate/test/queue"
)

// jobTimeout only ends a test that hangs.
const jobTimeout = 25 * time.Minute

// jobRunner runs the jobs of a queue. It links each package's test program once, and keeps each job's events in a file.
type jobRunner struct {
	results   string
	programs  string // programs is a temporary directory for the test programs.
	self      string
	test2json string
	started   atomic.Int32
	links     sync.Map // links has, by package, the function that links its test program once.
	unshared  sync.Once
}

func newJobRunner(results string) (*jobRunner, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	test2json, err := exec.Command("go", "tool", "-n", "test2json").Output()
	if err != nil {
		return nil, fmt.Errorf("find test2json: %w", err)
	}
	if err := os.MkdirAll(results, 0o755); err != nil {
		return nil, err
	}
	programs, err := os.MkdirTemp("", "quorate-queue-")
	return &jobRunner{results: results, programs: programs, self: self, test2json: strings.TrimSpace(string(test2json))}, err
}

func (r *jobRunner) close() {
	_ = os.RemoveAll(r.programs) // What stays behind is in a temporary directory.
}

// outcome is how a job has ended.
type outcome struct {
	job             queue.Job
	err             error
	took, processor time.Duration
	tests           map[string]time.Duration // tests has the duration of each test that has ended.
	output          []byte                   // output is what a person needs to see.
}

func (o outcome) print(out io.Writer) {
	verdict := "ok  "
	if o.err != nil {
		verdict = "FAIL"
	}
	fmt.Fprintf(out, "%s%s\t%s\t%.1fs\t%.1fs of processor time\n", o.output, verdict, o.job, o.took.Seconds(), o.processor.Seconds())
}

func (r *jobRunner) run(job queue.Job) outcome {
	share, err := queue.NewShare(job)
	if err != nil {
		r.unshared.Do(func() { fmt.Fprintln(os.Stderr, "report: a job with many processes can starve the others:", err) })
	}
	defer func() { _ = share.Remove() }() // The group of a job that has left a process behind does no harm.
	if job.Package == "" {
		return r.runCommand(job, share)
	}
	program, err := r.link(job.Package)
	if err != nil {
		return outcome{job: job, err: err}
	}
	return r.runTests(job, program, share)
}

func (r *jobRunner) runCommand(job queue.Job, share queue.Share) outcome {
	cmd := exec.Command(r.self, append([]string{"measure"}, share.Within(job.Suite.Command...)...)...)
	cmd.Env = append(os.Environ(), job.Suite.Env...)
	begun := time.Now()
	printed, err := cmd.CombinedOutput()
	o := outcome{job: job, err: err, took: time.Since(begun)}
	for line := range bytes.Lines(printed) {
		if seconds, ok := processorSeconds(string(line)); ok {
			o.processor = duration(seconds)
		} else {
			o.output = append(o.output, line...)
		}
	}
	return o
}

func (r *jobRunner) link(pkg string) (string, error) {
	once, _ := r.links.LoadOrStore(pkg, sync.OnceValues(func() (string, error) {
		program := filepath.Join(r.programs, fileName(pkg)+".test")
		if out, err := exec.Command("go", "test", "-c", "-vet=off", "-o", program, pkg).CombinedOutput(); err != nil {
			return "", fmt.Errorf("go test -c: %w\n%s", err, out)
		}
		return program, nil
	}))
	return once.(func() (string, error))()
}

func (r *jobRunner) runTests(job queue.Job, program string, share queue.Share) outcome {
	cmd := exec.Command(r.test2json, "-t", "-p", queue.ImportPath(job.Package), r.self, "measure")
	cmd.Args = append(cmd.Args, share.Within(program, "-test.v=test2json", "-test.paniconexit0", "-test.timeout="+jobTimeout.String(),
		"-test.run=^("+strings.Join(job.Tests, "|")+")$")...)
	if job.Cluster {
		cmd.Args = append(cmd.Args, "-test.parallel=1") // The queue counts the job as one cluster.
	}
	cmd.Dir, cmd.Env = job.Package, append(os.Environ(), job.Suite.Env...)
	file := filepath.Join(r.results, fmt.Sprintf("%s-%d.json", fileName(job.Package), r.started.Add(1)))
	begun := time.Now()
	events, err := cmd.CombinedOutput()
	o := outcome{job: job, err: err, took: time.Since(begun), tests: map[string]time.Duration{}}
	o.err = errors.Join(o.err, os.WriteFile(file, events, 0o644), o.read(events))
	return o
}

// read takes the durations and the output from a job's events. A test program also succeeds if a name matches nothing, so
// read demands an end of each test. Only an example may lack one, because it does not run unless it states its output.
func (o *outcome) read(events []byte) error {
	var output bytes.Buffer
	err := errors.Join(printProgress(&output, bytes.NewReader(events)), readEvents(bytes.NewReader(events), func(e event) {
		if seconds, ok := processorSeconds(e.Output); ok {
			o.processor = duration(seconds)
		}
		if e.Test != "" && !strings.Contains(e.Test, "/") && weights[e.Action] > 0 {
			o.tests[e.Test] = duration(e.Elapsed)
		}
	}))
	o.output = output.Bytes()
	for _, test := range o.job.Tests {
		if _, ended := o.tests[test]; !ended && !strings.HasPrefix(test, "Example") {
			return errors.Join(err, fmt.Errorf("%s has not run to its end", test))
		}
	}
	return err
}

func fileName(pkg string) string { return strings.ReplaceAll(filepath.Clean(pkg), "/", "-") }

func duration(seconds float64) time.Duration { return time.Duration(seconds * float64(time.Second)) }
