package queue

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"path"
	"slices"
	"strings"
	"time"
)

// Job is one process: a command, or a test program that runs some tests of its package.
type Job struct {
	Suite    Suite
	Package  string // Package is empty for a command.
	Tests    []string
	Cluster  bool
	Expected time.Duration

	change change
}

func (j Job) String() string {
	switch len(j.Tests) {
	case 0:
		return strings.Join(j.Suite.Command, " ")
	case 1:
		return Key(j.Package, j.Tests[0])
	}
	return fmt.Sprintf("%s %s and %d more", j.Package, j.Tests[0], len(j.Tests)-1)
}

// change says how near to a test the sources have changed. Lower values run first.
type change int

const (
	inItsFile change = iota
	inItsPackage
	elsewhere
)

const (
	// unknown is expected of a command, or of a test that can start clusters, if Durations lacks it.
	unknown = time.Minute
	// quick is less than it takes to start a cluster.
	quick = 2 * time.Second
	// batchMax bounds a job of several tests. Such tests share a server and its installed schema, which each job has to
	// set up again.
	batchMax = 3 * time.Minute
)

// Plan cuts the suites into jobs, and returns these in the order in which they should start. Each test that a suite
// chooses is in exactly one of that suite's jobs. A test that starts a cluster gets a job of its own.
func Plan(suites []Suite, packages map[string]Package, durations Durations, changedFiles []string) ([]Job, error) {
	var jobs []Job
	for _, s := range suites {
		if s.Command != nil {
			job := Job{Suite: s, Cluster: s.Cluster, change: inItsPackage} // It may test any package.
			job.Expected = cmp.Or(durations[job.String()], unknown)
			jobs = append(jobs, job)
			continue
		}
		before, chosen := len(jobs), s.chosen(packages)
		for _, name := range s.Packages {
			jobs = append(jobs, cut(s, name, Package{Cluster: packages[name].Cluster, Tests: chosen[name]}, durations, changedFiles)...)
		}
		if len(jobs) == before {
			return nil, fmt.Errorf("no test of %s has the class %q", strings.Join(s.Packages, " "), s.Class)
		}
	}
	slices.SortStableFunc(jobs, func(a, b Job) int {
		return cmp.Or(cmp.Compare(a.change, b.change), cmp.Compare(b.Expected, a.Expected))
	})
	return jobs, nil
}

// lots is the number of groups into which Rotate divides the jobs.
const lots = 4

// Rotate reorders the jobs of Plan for a queue with a time limit, so that the limit does not always leave out the same ones.
// A job's name puts it into a lot, and turn decides which lot starts first. Changed tests still start before the others.
func Rotate(jobs []Job, turn uint) {
	place := func(j Job) uint { return (uint(crc32.ChecksumIEEE([]byte(j.String()))) + turn) % lots }
	slices.SortStableFunc(jobs, func(a, b Job) int { return cmp.Or(cmp.Compare(a.change, b.change), cmp.Compare(place(a), place(b))) })
}

// cut returns the jobs of one package. The tests keep their order within a job.
func cut(s Suite, name string, p Package, durations Durations, changedFiles []string) []Job {
	var jobs []Job
	filling := map[change]int{} // filling has the index of the job that takes further tests.
	for _, test := range p.Tests {
		expected, known := durations[Key(name, test.Name)]
		if !known && p.Cluster {
			expected = unknown
		}
		near := changeNear(test, changedFiles)
		at, exists := filling[near]
		alone := p.Cluster && expected >= quick
		if alone || !exists || jobs[at].Expected+expected > batchMax {
			at = len(jobs)
			jobs = append(jobs, Job{Suite: s, Package: name, Cluster: p.Cluster, change: near})
			if !alone {
				filling[near] = at
			}
		}
		job := &jobs[at]
		job.Tests, job.Expected = append(job.Tests, test.Name), job.Expected+expected
	}
	return jobs
}

// changeNear counts a file in a folder below a package as the package's, because packages embed and read such files.
// A change of other tests does not count.
func changeNear(test Test, changedFiles []string) change {
	inPackage := func(file string) bool {
		dir := path.Dir(test.File)
		if path.Ext(file) == ".go" {
			return path.Dir(file) == dir && !strings.HasSuffix(file, "_test.go")
		}
		return strings.HasPrefix(file, dir+"/") && path.Ext(file) != ".md"
	}
	switch {
	case slices.Contains(changedFiles, test.File):
		return inItsFile
	case slices.ContainsFunc(changedFiles, inPackage):
		return inItsPackage
	}
	return elsewhere
}
