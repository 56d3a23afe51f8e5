package chaos

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/cluster"
	"quorate/test/overlay"
	"quorate/test/skip"
)

var (
	directed   = flag.Bool("chaos.directed", false, "play the directed scenarios")
	within     = flag.Duration("chaos.within", 90*time.Second, "how long to wait for the cluster to take writes, or to become equal, after the faults")
	release    = flag.Bool("chaos.release", false, "also run the directed scenarios, and the tests that build a second sidecar")
	withPoints = flag.Bool("chaos.points", false, "faults at chosen moments too, with a daemon built for it")
	all        = flag.Bool("chaos.mutants", false, "switch off each safeguard of the table and want it noticed")
	onlyMutant = flag.String("chaos.mutant", "", "with -chaos.mutants: only those whose name matches this expression")
	record     = flag.Bool("chaos.record", false, "with -chaos.mutants: write what was noticed into "+overlay.ResultsFile+", row by row")
)

var (
	broken = regexp.MustCompile(`promises broken:\s+(?:[\d.a-zµ]+)\s+(.*)`)
	fatal  = regexp.MustCompile(`(?m)^\s+(\w+\.go):(\d+): (.*)$`)
	figure = regexp.MustCompile(`\b\d[\w.]*`)
)

// attemptsForFaults is how often a run is begun whose faults do not come about, as on a busy machine.
const attemptsForFaults = 3

// TestMutants builds a daemon with every bug of the table. With each bug switched on,
// its scenario or its faults must report something; with none, they must report
// nothing.
func TestMutants(t *testing.T) {
	if !*all {
		skip.Because(t, skip.NotAsked, "make chaos-mutants")
	}
	wanted, err := regexp.Compile(*onlyMutant)
	if err != nil {
		t.Fatal(err)
	}
	changed := mutations(t)
	binary := changed.BuildSidecar()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	tests := map[string]string{} // binaries by their package's directory
	command := func(ctx context.Context, w way, length time.Duration) *exec.Cmd {
		own := []string{"-test.v", "-test.timeout=9m", "-chaos.quorate=" + binary, "-chaos.directed", "-chaos.within=" + withinForMutants().String()}
		switch {
		case w.scenario != "":
			return exec.CommandContext(ctx, self, append(own, "-test.run=^TestScenarios$/^"+w.scenario+"$")...)
		case w.faults != "":
			return exec.CommandContext(ctx, self, append(own, "-test.run=^TestChaos$", "-chaos.seed=1", "-chaos.only="+w.faults, "-chaos.duration="+length.String(),
				"-chaos.features="+cmp.Or(w.features, featuresOfRows(w.shards).String()), fmt.Sprint("-chaos.shards=", cmp.Or(w.shards, 2)))...)
		}
		directory, name, _ := strings.Cut(w.test, " ")
		if tests[directory] == "" {
			tests[directory] = changed.Build(filepath.Base(directory)+".test", "test", "-c", "quorate/"+directory)
		}
		// Only the first failure is reported, and each further subtest might wait for a timeout of its own.
		cmd := exec.CommandContext(ctx, tests[directory], "-test.v", "-test.failfast", "-test.timeout=9m", "-test.run=^"+strings.ReplaceAll(name, "/", "$/^")+"$")
		if directory == "test/upgrade" { // it would skip most releases
			cmd.Args = append(cmd.Args, "-upgrade.release")
		}
		cmd.Dir = filepath.Join(root, directory)
		return cmd
	}
	// What tests say without a bug too, save for its figures, is no failure. The line that a
	// message names does not always tell, because it may be that of a helper's caller.
	usual := map[way]map[string]bool{}
	playOnce := func(mutant string, w way) (noticed string, took time.Duration) {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
		defer cancel()
		length := 70 * time.Second
		if mutant == "" {
			length = cmp.Or(*duration, length)
		}
		cmd := command(ctx, w, length)
		cmd.Env = append(os.Environ(), overlay.MutantVariable+"="+mutant, cluster.DaemonVariable+"="+binary)
		begun := time.Now()
		out, err := cmd.CombinedOutput()
		took = time.Since(begun).Round(time.Second)
		if err == nil {
			if strings.Contains(string(out), "no tests to run") {
				t.Fatalf("there is no test %s", w.test)
			}
			usual[w] = map[string]bool{}
			for _, said := range fatal.FindAllStringSubmatch(string(out), -1) {
				usual[w][figure.ReplaceAllString(said[3], "N")] = true
			}
			return "", took
		}
		if *keep || mutant == "" {
			t.Logf("%s:\n%s", w, out)
		} else {
			overlay.RemoveKeptLogs(out)
		}
		if m := broken.FindStringSubmatch(string(out)); m != nil {
			return m[1], took
		}
		for _, said := range fatal.FindAllStringSubmatch(string(out), -1) {
			if !usual[w][figure.ReplaceAllString(said[3], "N")] && !logs(filepath.Join(cmd.Dir, said[1]), said[2]) {
				return said[3], took
			}
		}
		return fmt.Sprintf("%v: %.300s", err, out), took
	}
	// A run whose faults did not come about has shown nothing, with a bug or without.
	play := func(mutant string, w way) (noticed string, took time.Duration) {
		for range attemptsForFaults {
			if noticed, took = playOnce(mutant, w); !strings.HasPrefix(noticed, noFault) {
				break
			}
		}
		return noticed, took
	}
	clean := map[way]bool{} // whether nothing is noticed without a bug
	caught, played := 0, 0
	for _, m := range mutants {
		if !wanted.MatchString(m.name) || !m.fitsServer(t) {
			continue
		}
		rows, ways := "", m.ways()
		for _, w := range ways {
			if _, tried := clean[w]; !tried {
				noticed, took := play("", w)
				if clean[w] = noticed == ""; clean[w] {
					t.Logf("%s: nothing without a bug (%v)", w, took)
				} else {
					t.Errorf("%s: without a bug: %s", w, noticed)
				}
			}
			if !clean[w] {
				continue
			}
			played++
			noticed, took := play(m.name, w)
			if noticed == "" || strings.HasPrefix(noticed, noFault) {
				t.Errorf("%s: not noticed by %s within %v: %s", m.name, w, took, cmp.Or(noticed, m.breaks))
				continue
			}
			caught++
			t.Logf("%s: noticed by %s (%v): %.200s", m.name, w, took, noticed)
			rows += overlay.Row(m.name, w.String(), noticed)
		}
		if *record && strings.Count(rows, "\n") == len(ways) {
			writeRows(t, m.name, rows)
		}
	}
	t.Logf("safeguards switched off: %d, noticed: %d", played, caught)
}

// fitsServer reports whether this PostgreSQL is new enough for the mutant. Otherwise a subtest says that it was not run.
func (m mutant) fitsServer(t *testing.T) (fits bool) {
	if m.since == 0 {
		return true
	}
	t.Run(m.name, func(t *testing.T) {
		postgrestest.Since(t, postgrestest.Start(t, nil), m.since)
		fits = true
	})
	return fits
}

// withinForMutants is how long the runs of mutants wait for the cluster. Many mutants are noticed only when that time is over,
// so it is short unless -chaos.within is given.
func withinForMutants() time.Duration {
	d := 25 * time.Second
	flag.Visit(func(f *flag.Flag) {
		if f.Name == "chaos.within" {
			d = *within
		}
	})
	return d
}

// featuresOfRows are those of the rounds for a mutant that names none: the workloads that write rows.
func featuresOfRows(shards int) features {
	on := features{withEarlyCommits, withReads, withSequences, withOutcomes, withFragments, withSubscriber, withBackups, withAwkward}
	if shards > 1 {
		return append(on, withShards)
	}
	return append(on, withFiveRegions, withShapes, withPgbench)
}

// way is one way to search for a mutant; the other fields are empty.
type way struct {
	scenario, faults, test string
	shards                 int    // with faults
	features               string // with faults; empty: featuresOfRows
}

func (w way) String() string {
	if w.features != "" {
		return "faults: " + w.faults + "; features: " + strings.ReplaceAll(w.features, ",", ", ")
	}
	if w.faults != "" {
		return "faults: " + w.faults
	}
	return w.scenario + w.test
}

func (m mutant) ways() []way {
	var ways []way
	if m.scenario != "" || m.faults != "" {
		w := way{scenario: m.scenario, faults: m.faults, shards: m.shards}
		if m.features != nil {
			w.features = m.features.String()
		}
		ways = append(ways, w)
	}
	for _, test := range m.tests {
		ways = append(ways, way{test: test})
	}
	return ways
}

// logs reports whether the message that a test wrote at a line of its source was only
// logged.
func logs(file, line string) bool {
	text, err := os.ReadFile(file)
	number, _ := strconv.Atoi(line)
	lines := strings.Split(string(text), "\n")
	return err == nil && number > 0 && number <= len(lines) && strings.Contains(lines[number-1], ".Logf(")
}

// writeRows replaces a mutant's recorded results.
func writeRows(t *testing.T, name, rows string) {
	var names []string
	for _, m := range mutants {
		names = append(names, m.name)
	}
	if err := overlay.Record(names, map[string]string{name: rows}); err != nil {
		t.Fatal(err)
	}
}

// TestResultsAreRecorded checks that each safeguard has a result for every run that the table names.
func TestResultsAreRecorded(t *testing.T) {
	results, err := overlay.ReadResults()
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range mutants {
		for _, w := range m.ways() {
			if !results.Has(m.name, w.String()) {
				t.Errorf("%s: %s has no result of %s (make chaos-mutants CHAOS='-chaos.mutant=%[1]s')", m.name, overlay.ResultsFile, w)
			}
		}
	}
}

// needRelease skips a test that only `make test-release` and the runs of mutants have time for.
func needRelease(t *testing.T, why string) {
	t.Helper()
	if !*release && !*all {
		skip.Because(t, skip.NotAsked, "%s; give -chaos.release", why)
	}
}

// TestOverlay checks that every change of the table still fits the sources.
func TestOverlay(t *testing.T) { mutations(t) }

// TestOverlayCompiles builds a sidecar with these changes.
func TestOverlayCompiles(t *testing.T) {
	needRelease(t, "builds a second sidecar")
	mutations(t).BuildSidecar()
}
