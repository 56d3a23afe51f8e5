package queue

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"quorate/test/checkout"
)

func suite(t *testing.T, text string) Suite {
	t.Helper()
	s, err := ParseSuite(text)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestBadSuitesAreRefused(t *testing.T) {
	for _, text := range []string{"", "A=1 -class=long", "-rum=x ./a", "-one=x ./a", "./a make"} {
		if s, err := ParseSuite(text); err == nil {
			t.Errorf("%q is taken for %+v", text, s)
		}
	}
	packages := map[string]Package{"./a": {Tests: []Test{{Name: "TestOne"}}}}
	if jobs, err := Plan([]Suite{suite(t, "-class=lnog ./a")}, packages, nil, nil); err == nil {
		t.Errorf("a suite without tests gives %v", jobs)
	}
}

func TestOrder(t *testing.T) {
	long := []string{"long"}
	packages := map[string]Package{
		"./clusters": {Cluster: true, Classes: long, Tests: []Test{
			{"TestShort", "clusters/a_test.go", ""}, {"TestLong", "clusters/a_test.go", ""}, {"TestNew", "clusters/a_test.go", ""},
			{"TestHeavy", "clusters/a_test.go", "heavy"}, {"TestUnit", "clusters/a_test.go", ""}, {"TestOtherUnit", "clusters/a_test.go", ""}}},
		"./edited":   {Classes: long, Tests: []Test{{"TestOld", "edited/old_test.go", ""}, {"TestEdited", "edited/new_test.go", ""}}},
		"./embedded": {Classes: long, Tests: []Test{{"TestSQL", "embedded/a_test.go", ""}}},
		"./parts":    {Tests: []Test{{"TestUnit", "parts/a_test.go", ""}, {"TestOther", "parts/a_test.go", "heavy"}, {"TestParts", "parts/a_test.go", "heavy"}}},
	}
	durations, err := ParseDurations("# seconds\n10 ./clusters TestShort\n90 ./clusters TestLong\n0 ./clusters TestUnit\n0 ./clusters TestOtherUnit\n" +
		"5 ./edited TestOld\n30 make cost\n")
	if err != nil {
		t.Fatal(err)
	}
	suites := []Suite{suite(t, "-class=long ./clusters ./edited ./embedded"), suite(t, "-cluster make cost"), suite(t, "-class=heavy -one=5 ./clusters ./parts")}
	jobs, err := Plan(suites, packages, durations, []string{"edited/new_test.go", "edited/code.go", "embedded/objects/a.sql", "parts/b_test.go", "clusters/README.md", "clusters/below/a.go"})
	const want = "[./edited TestEdited make cost ./edited TestOld ./embedded TestSQL ./clusters TestLong ./clusters TestNew ./clusters TestShort " +
		"./clusters TestUnit and 1 more ./parts TestParts]"
	if got := fmt.Sprint(jobs); err != nil || got != want {
		t.Errorf("got %s, %v\nwant %s", got, err, want)
	}
}

// Whatever the packages are, each test runs once or is among those that are left, and the limits hold.
func TestEveryTestRunsOnceOrIsNamed(t *testing.T) {
	for seed := range uint64(100) {
		random := rand.New(rand.NewPCG(seed, 0))
		packages, durations, want := map[string]Package{}, Durations{}, map[string]int{}
		var changed []string
		for i := range 1 + random.IntN(5) {
			name, p := fmt.Sprint("./p", i), Package{Cluster: random.IntN(2) == 0}
			for j := range 1 + random.IntN(30) {
				test := Test{Name: fmt.Sprint("Test", j), File: fmt.Sprintf("p%d/%d_test.go", i, j/3)}
				p.Tests, want[Key(name, test.Name)] = append(p.Tests, test), 1
				if random.IntN(4) > 0 {
					durations[Key(name, test.Name)] = time.Duration(random.ExpFloat64()*20) * time.Second
				}
				if random.IntN(20) == 0 {
					changed = append(changed, test.File)
				}
			}
			packages[name] = p
		}
		jobs, err := Plan([]Suite{{Packages: slices.Sorted(maps.Keys(packages))}}, packages, durations, changed)
		if err != nil {
			t.Fatal(err)
		}
		limits := Limits{Jobs: 4, Clusters: 3, Within: time.Duration(random.IntN(3)) * 4 * time.Minute}
		synctest.Test(t, func(t *testing.T) {
			var mu sync.Mutex
			var running load
			got, begun := map[string]int{}, time.Now()
			count := func(job Job, n int) {
				mu.Lock()
				defer mu.Unlock()
				if running.add(job, n); running.clusters > limits.Clusters || running.clusters+running.others > limits.Jobs {
					t.Errorf("seed %d: %+v run at once", seed, running)
				}
				for _, test := range job.Tests {
					got[Key(job.Package, test)] += max(n, 0)
				}
			}
			left := Run(t.Context(), jobs, limits, func(job Job) {
				count(job, 1)
				time.Sleep(job.Expected)
				count(job, -1)
			})
			if took := time.Since(begun); limits.Within == 0 && left != nil || limits.Within != 0 && took > limits.Within {
				t.Errorf("seed %d: with a limit of %v, the queue took %v and left %v", seed, limits.Within, took, left)
			}
			for _, job := range left {
				count(job, 1)
				count(job, -1)
			}
			if !maps.Equal(got, want) {
				t.Errorf("seed %d: tests have run or were left %v times", seed, got)
			}
		})
	}
}

func TestEveryJobHasItsTurnAtTheFront(t *testing.T) {
	jobs := []Job{{Package: "./edited", Tests: []string{"TestEdited"}, change: inItsFile}}
	for i := range 200 {
		jobs = append(jobs, Job{Package: "./a", Tests: []string{fmt.Sprint("Test", i)}, change: elsewhere})
	}
	early := map[string]bool{}
	for turn := range uint(lots) {
		order := slices.Clone(jobs)
		if Rotate(order, turn); order[0].change != inItsFile {
			t.Errorf("in turn %d, %v starts before the changed test", turn, order[0])
		}
		for _, job := range order[:len(order)/2] {
			early[job.String()] = true
		}
	}
	if len(early) != len(jobs) {
		t.Errorf("only %d of %d jobs were ever in the first half", len(early), len(jobs))
	}
}

func TestPlacesAreKeptForClusters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		other, cluster := Job{Expected: 2 * time.Minute}, Job{Cluster: true, Expected: time.Minute}
		begun := time.Now()
		Run(t.Context(), []Job{other, other, other, other, cluster, cluster, cluster}, Limits{Jobs: 4, Clusters: 3}, func(job Job) {
			if job.Cluster && time.Since(begun) > 0 {
				t.Errorf("a cluster has waited for %v", time.Since(begun))
			}
			time.Sleep(job.Expected)
		})
		if took := time.Since(begun); took != 3*time.Minute {
			t.Errorf("the queue took %v: the other jobs should get the places that no cluster needs any more", took)
		}
	})
}

func TestDemandingJobsTakeTurns(t *testing.T) {
	limits := Limits{Jobs: 4, Clusters: 3}
	waiting := []Job{{Cluster: true, Tests: demandingTests[1:2]}, {Cluster: true, Tests: []string{"TestOther"}}}
	first := Job{Cluster: true, Tests: demandingTests[:1]}
	var running load
	if running.add(first, 1); limits.next(waiting, running) != 1 {
		t.Error("the ordinary job does not start in place of a second demanding one")
	}
	if running.add(first, -1); limits.next(waiting, running) != 0 {
		t.Error("a demanding job does not start after the first has ended")
	}
}

func TestNothingStartsAfterAnInterruption(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	if left := Run(ctx, make([]Job, 3), Limits{Jobs: 1}, func(Job) { interrupt() }); len(left) != 2 {
		t.Errorf("%d jobs are left, want 2", len(left))
	}
}

func TestReadPackages(t *testing.T) {
	root, err := checkout.Root()
	if err != nil {
		t.Fatal(err)
	}
	t.Chdir(root)
	packages, err := ReadPackages()
	if err != nil {
		t.Fatal(err)
	}
	own, network := packages["./test/queue"], packages["./test/network"]
	if own.Cluster || !slices.Contains(own.Tests, Test{t.Name(), "test/queue/queue_test.go", ""}) || own.Classes != nil {
		t.Errorf("this package is read as %+v", own)
	}
	if !network.Cluster || slices.ContainsFunc(network.Tests, func(test Test) bool { return test.Name == "TestMain" }) {
		t.Errorf("test/network is read as %+v", network)
	}
	for _, c := range []struct{ class, pkg, runs, leaves string }{
		{"long", "./replication/catalog", "TestDDL", "TestFence"},
		{"long", "./sidecar/gateway", "TestCrowdWaitsForLeader", "TestGateway"},
		{"long", "./test/cluster", "TestOperations", "TestRunbooks"},
		{"heavy", "./test/cluster", "TestRunbooks", "TestOperations"},
		{"generated", "./test/decoding", "TestDecoding", "TestReusedCatalogRows"},
	} {
		chosen := suite(t, "-class="+c.class+" "+c.pkg).chosen(packages)[c.pkg]
		has := func(name string) bool {
			return slices.ContainsFunc(chosen, func(test Test) bool { return test.Name == name })
		}
		if !has(c.runs) || has(c.leaves) {
			t.Errorf("the class %s should have %s of %s, and not %s", c.class, c.runs, c.pkg, c.leaves)
		}
	}
	text, err := os.ReadFile(filepath.Join("test", "queue", "durations.txt"))
	if err != nil {
		t.Fatal(err)
	}
	if d, err := ParseDurations(string(text)); err != nil || strings.Count(d.String(), "\n") != strings.Count(string(text), "\n") {
		t.Errorf("durations.txt does not read as it was written: %v", err)
	}
}
