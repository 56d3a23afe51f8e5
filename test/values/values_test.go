package values

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/test/cluster"
)

var (
	duration = flag.Duration("values.duration", 0, "begin tries for so long")
	seeds    = flag.Int("values.seeds", shortSeeds, "how many seeds to try, unless a duration is given")
	first    = flag.Uint64("values.seed", 0, "the first seed (default: 1, or a random one if a duration is given)")
	round    = flag.Int("values.round", 10, "how many tries come before each restore and change of leader")
	honest   = flag.Bool("values.honest", false, "use only built-in functions")
	programs = flag.String("values.programs", "", "run the sidecar of this `directory`, such as that of a release")
	newer    = flag.String("values.newer", "", "give one region the PostgreSQL of this `directory`, which is of a newer major version")
	leads    = flag.String("values.leader", "r1", "the region that leads in the first round; with -values.newer, r2 has that version")
)

// shortSeeds is the number of seeds that take about a minute.
const shortSeeds = 10

// TestValues checks the property. A failure prints its statements, and the flags that repeat it. The run then
// goes on, with a fresh cluster if a follower has stopped.
func TestValues(t *testing.T) {
	cluster.Binaries(t) // The build does not count towards the duration.
	if *programs != "" {
		t.Setenv(cluster.DaemonVariable, filepath.Join(*programs, "quorate"))
	}
	seed := *first
	if seed == 0 && *duration > 0 {
		seed = 1 + rand.Uint64N(1e9)
	}
	seed = max(seed, 1)
	begin, end, totals := seed, time.Now().Add(*duration), &tally{errors: map[string]int{}}
	more := func() bool {
		if *duration > 0 {
			return time.Now().Before(end)
		}
		return seed-begin < uint64(*seeds)
	}
	for more() {
		from := seed
		t.Run(fmt.Sprint("from seed ", seed), func(t *testing.T) {
			w := start(t, totals)
			for more() && w.Objections() == nil {
				seed++
				w.play(seed - 1)
				if (len(w.passed) >= *round || !more()) && w.Objections() == nil {
					if w.restore(); more() {
						w.nextRound()
					}
				}
			}
		})
		if seed == from {
			break // Nothing was tried, and another cluster would not change that.
		}
	}
	t.Logf("seeds %d to %d: %s", begin, seed-1, totals)
	if totals.accepted*2 <= totals.statements {
		t.Error("most statements have failed, so that little was tested")
	}
}

// tally counts what a run has done.
type tally struct {
	statements, accepted, schemaChanges int
	comparisons, indexes, restores      int
	unknown                             int // commands that only the leader's version might accept
	failures                            []string
	errors                              map[string]int // Quorate's refusals, by their text
}

func (t *tally) String() string {
	lines := []string{fmt.Sprintf("%d of %d statements accepted, of which %d change the schema; %d comparisons, %d checks of an index, %d restores; %d failures",
		t.accepted, t.statements, t.schemaChanges, t.comparisons, t.indexes, t.restores, len(t.failures))}
	if t.unknown > 0 {
		lines = append(lines, fmt.Sprintf("%d schema changes were not run, because a plain server of the other version refuses them", t.unknown))
	}
	for _, text := range slices.Sorted(maps.Keys(t.errors)) {
		lines = append(lines, fmt.Sprintf("refused %d times: %s", t.errors[text], text))
	}
	return strings.Join(append(lines, t.failures...), "\n")
}
