package mutants

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"quorate/test/overlay"
	"quorate/test/skip"
)

var (
	all   = flag.Bool("mutants.all", false, "look for each bug from the first seed on, in up to -mutants.seeds, and print the table")
	seeds = flag.Int("mutants.seeds", 2000, "with -mutants.all: seeds after which a bug counts as not caught")
	fresh = flag.Bool("mutants.fresh", false, "with -mutants.all: only bugs that no seed is recorded for")
	write = flag.Bool("mutants.record", false, "with -mutants.all: write the seeds into the tables, and the results into "+overlay.ResultsFile)
	only  = flag.String("mutants.only", "", "only bugs whose name contains this")
)

const (
	root = "../../../paxosgroup"
	// The suite runs window seeds, beginning with the recorded one, because any change
	// of the code makes a seed produce another run. If these do not catch a bug, it
	// tries the first again seeds.
	window = 60
	again  = 300
)

var tables = []string{"table_test.go", "shards_test.go", "databases_test.go", "pieces_test.go", "recovery_test.go", "outages_test.go"}

// mutations applies every bug of the table, each behind its switch.
func mutations(t *testing.T) *overlay.Mutants {
	t.Helper()
	var all []overlay.Mutant
	for _, m := range table {
		all = append(all, overlay.Mutant{Name: m.name, Edits: overlay.Edits(m.edits)})
	}
	return overlay.WithMutants(t, root, all)
}

// buildSimulator returns the simulator with all these bugs in it.
func buildSimulator(t *testing.T) string {
	t.Helper()
	return mutations(t).Build("sim.test", "test", "-c", "quorate/test/sim")
}

// verdict is the simulator's result for a mutant.
type verdict struct {
	caught bool
	seed   uint64
	why    string
}

var failedSeed = regexp.MustCompile(`(?m)seed (\d+): (.*)$`)

func run(binary string, m mutant, from uint64, n int) (verdict, error) {
	test := m.test
	if test == "" {
		test = "TestSafetyUnderFaults"
	}
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Minute)
	defer cancel()
	c := exec.CommandContext(ctx, binary, "-test.run", "^"+test+"$", "-test.timeout", "19m",
		fmt.Sprintf("-sim.from=%d", from), fmt.Sprintf("-sim.seeds=%d", n), "-sim.first", "-sim.shrink=false", "-sim.coverage=false")
	c.Env = append(os.Environ(), overlay.MutantVariable+"="+m.name, "GOMAXPROCS=1")
	out, err := c.CombinedOutput()
	if err == nil {
		return verdict{}, nil
	}
	if failed := failedSeed.FindStringSubmatch(string(out)); failed != nil {
		seed, _ := strconv.ParseUint(failed[1], 10, 64)
		return verdict{caught: true, seed: seed, why: failed[2]}, nil
	}
	return verdict{}, fmt.Errorf("%w\n%.2000s", err, out)
}

// TestMutantsApply checks that every bug of the table still fits the sources and, unless the run
// is brief, that the result compiles.
func TestMutantsApply(t *testing.T) {
	if skip.Brief() {
		mutations(t)
		return
	}
	buildSimulator(t)
}

// TestMutants checks that the simulator catches every bug of the table.
func TestMutants(t *testing.T) {
	skip.Unless(t, skip.Release)
	skip.Needs(t, "a second simulator")
	binary := buildSimulator(t)
	verdicts := make([]verdict, len(table))
	var waiting sync.WaitGroup
	room := make(chan struct{}, runtime.GOMAXPROCS(0))
	for i, m := range table {
		if !strings.Contains(m.name, *only) || m.seed != 0 && *fresh {
			continue
		}
		if m.seed == 0 && !*all {
			t.Errorf("%s: no seed that catches it is recorded (make mutants)", m.name)
			continue
		}
		waiting.Go(func() {
			room <- struct{}{}
			defer func() { <-room }()
			from, n := uint64(1), *seeds
			if !*all {
				from, n = m.seed, window
			}
			v, err := run(binary, m, from, n)
			if err == nil && !v.caught && !*all {
				t.Logf("%s: no longer caught by seeds %d to %d; make mutants records new ones", m.name, from, from+uint64(n)-1)
				from, n = 1, again
				v, err = run(binary, m, from, n)
			}
			verdicts[i] = v
			switch {
			case err != nil:
				t.Errorf("%s: %v", m.name, err)
			case !v.caught && *all:
				t.Errorf("%s: not caught by %d seeds: the simulator is blind to what it breaks: %s", m.name, n, m.breaks)
			case !v.caught:
				t.Errorf("%s: not caught by seeds %d to %d. If the code has changed since they were recorded: make mutants records new seeds, or shows that the simulator no longer notices what this breaks: %s", m.name, from, from+uint64(n)-1, m.breaks)
			case *all:
				t.Log(strings.TrimSpace(row(m, v)))
			}
		})
	}
	waiting.Wait()
	caught := 0
	for _, v := range verdicts {
		if v.caught {
			caught++
		}
	}
	t.Logf("mutants: %d of %d caught", caught, len(table))
	if *all && *write {
		record(t, verdicts)
	}
}

// record writes the seeds that caught bugs into the tables, and records what they reported.
func record(t *testing.T, verdicts []verdict) {
	files := map[string]string{}
	for _, name := range tables {
		files[name] = readFile(t, name)
	}
	var names []string
	rows := map[string]string{}
	for i, m := range table {
		names = append(names, m.name)
		if !verdicts[i].caught {
			continue
		}
		entry := regexp.MustCompile(`(\{name: ` + regexp.QuoteMeta(strconv.Quote(m.name)) + `,)(?: seed: \d+,)?`)
		for _, name := range tables {
			files[name] = entry.ReplaceAllString(files[name], fmt.Sprintf("${1} seed: %d,", verdicts[i].seed))
		}
		rows[m.name] = row(m, verdicts[i])
	}
	if err := overlay.Record(names, rows); err != nil {
		t.Fatal(err)
	}
	for name, text := range files {
		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// row is a bug's line in the results.
func row(m mutant, v verdict) string {
	return overlay.Row(m.name, fmt.Sprint(v.seed), shorten(v.why))
}

// TestResultsAreRecorded checks that each bug has a result for the seed that the table names.
func TestResultsAreRecorded(t *testing.T) {
	results, err := overlay.ReadResults()
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range table {
		if !results.Has(m.name, fmt.Sprint(m.seed)) {
			t.Errorf("%s: %s has no result of seed %d (make mutants)", m.name, overlay.ResultsFile, m.seed)
		}
	}
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	b, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// shorten removes the parts of the simulator's report that differ between runs.
func shorten(why string) string {
	_, why, _ = strings.Cut(why, ": ")
	why = regexp.MustCompile(`group \d+: |paxosgroup: |panic: `).ReplaceAllString(why, "")
	why, _, _ = strings.Cut(why, ", before it was")
	return why
}
