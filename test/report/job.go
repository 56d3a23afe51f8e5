package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"quorate/test/skip"
	"quorate/test/suite"
)

// jobRunner runs jobs, and keeps each job's events in a file.
type jobRunner struct {
	results   string
	programs  *programs
	test2json string
	flags     []string // flags are given to every test program, before those of its job.
	wear      string   // wear is the value of QUORATE_WORN for the jobs that ask for worn servers.
	started   atomic.Int32
}

// outcome is how a job has ended.
type outcome struct {
	err             error
	took, processor time.Duration // processor includes servers and sidecars, but not the backends of a server that was killed.
	output          []byte        // output is what a person needs to see.
}

func (r *jobRunner) run(lane suite.Lane, job suite.Job) outcome {
	if job.Command != nil {
		return r.execute(job, lane.Pin(expand(job.Command)...))
	}
	program, done, err := r.programs.get(lane, job)
	if err != nil {
		return outcome{err: err}
	}
	defer done()
	o := r.execute(job, slices.Concat([]string{r.test2json, "-t", "-p", job.Folder},
		lane.Pin(program, "-test.v=test2json", "-test.paniconexit0", "-test.run=^("+strings.Join(job.Tests, "|")+")$"), r.flags, expand(job.Flags)))
	events := o.output
	if o.err == nil {
		o.err = checkAllRan(job, events)
	}
	file := fmt.Sprintf("%s-%d.json", strings.ReplaceAll(job.Folder, "/", "-"), r.started.Add(1))
	o.err = errors.Join(o.err, os.WriteFile(filepath.Join(r.results, file), events, 0o644))
	var shown bytes.Buffer
	if job.Verbose {
		o.err = errors.Join(o.err, readEvents(bytes.NewReader(events), func(e event) { shown.WriteString(e.Output) }))
	} else if o.err != nil {
		o.err = errors.Join(o.err, printProgress(&shown, bytes.NewReader(events)))
	}
	o.output = shown.Bytes()
	return o
}

func (r *jobRunner) execute(job suite.Job, command []string) outcome {
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Dir, cmd.Env = job.Folder, os.Environ()
	if job.Worn {
		cmd.Env = append(cmd.Env, "QUORATE_WORN="+r.wear)
	}
	for _, setting := range expand(job.Env) {
		cmd.Env = append(cmd.Env, setting)
		if bin, found := strings.CutPrefix(setting, "QUORATE_POSTGRES_BIN="); found { // Tests call psql and pg_dump by name.
			cmd.Env = append(cmd.Env, "PATH="+bin+":"+os.Getenv("PATH"))
		}
	}
	begun := time.Now()
	output, err := cmd.CombinedOutput()
	o := outcome{err: err, took: time.Since(begun), output: output}
	if state := cmd.ProcessState; state != nil {
		o.processor = state.UserTime() + state.SystemTime()
	}
	return o
}

func expand(words []string) (expanded []string) {
	for _, word := range words {
		expanded = append(expanded, os.ExpandEnv(word))
	}
	return expanded
}

// checkAllRan fails for a test that its job has not run, although the machine could have. A test program succeeds even if a
// name matches nothing, or if a test skips itself for its class or for a flag that it lacks.
func checkAllRan(job suite.Job, events []byte) error {
	endings, said := map[string]string{}, map[string]string{}
	err := readEvents(bytes.NewReader(events), func(e event) {
		if weights[e.Action] > 0 {
			endings[e.Test] = e.Action
		} else if !isFraming(e.Output) && e.Output != "" {
			said[e.Test] = e.Output // The last line of a skipped test is its reason.
		}
	})
	for _, test := range job.Tests {
		excused := job.Again || strings.Contains(said[test], notRun) && !strings.Contains(said[test], string(skip.NotAsked))
		if endings[test] == "" {
			err = errors.Join(err, fmt.Errorf("%s has not run to its end", test))
		} else if endings[test] == "skip" && !excused {
			err = errors.Join(err, fmt.Errorf("the line of %s in test/suite/plans does not make it run: %s", test, strings.TrimSpace(said[test])))
		}
	}
	return err
}
