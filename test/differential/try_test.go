package differential

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// dimension is a circumstance in which a try runs its statements. See the package's description.
type dimension string

const (
	plain       dimension = "plain" // Every try has this one.
	role        dimension = "role"
	interrupted dimension = "interrupted"
	statistics  dimension = "statistics"
	triggers    dimension = "triggers"
	overlap     dimension = "overlap"
)

var allDimensions = dimensions{plain, role, interrupted, statistics, triggers, overlap}

type dimensions []dimension

func (all dimensions) has(d dimension) bool { return slices.Contains(all, d) }

func (all dimensions) String() string {
	names := make([]string, len(all))
	for i, d := range all {
		names[i] = string(d)
	}
	return strings.Join(names, ",")
}

// dimensionsOf gives consecutive seeds one dimension after the other, and adds each of the rest to every fifth.
func dimensionsOf(seed uint64) (all dimensions) {
	r := rand.New(rand.NewPCG(seed, 1))
	for i, d := range allDimensions {
		if r.IntN(5) == 0 || d == plain || uint64(i) == seed%uint64(len(allDimensions)) {
			all = append(all, d)
		}
	}
	return all
}

// turn is one statement, or several that belong together. All that is random in it is drawn before it is played.
type turn struct {
	number    int
	dimension dimension
	play      func(*player)
}

// try is what runs between two comparisons of the regions.
type try struct {
	seed       uint64
	dimensions dimensions
	database   string
	owner      string   // The sessions log in as this role.
	objects    []string // These statements make the objects that the turns begin with.
	turns      []turn
	reduced    bool // Some turns are left out.
}

// draw returns the same try whenever it gets the same arguments, for one major version of PostgreSQL.
func draw(seed uint64, with dimensions) try {
	r := rand.New(rand.NewPCG(seed, 2))
	drawn := try{seed: seed, dimensions: with, database: databaseOf(seed), owner: superuser, objects: append(slices.Clone(common), family(0).create(r))}
	// Each list keeps its order, and the lists are shuffled into each other.
	lists := map[dimension][]func(*player){}
	for range 30 + r.IntN(50) {
		lists[plain] = append(lists[plain], anything(r))
	}
	if with.has(role) {
		drawn.owner, lists[role] = one(r, owners), asOwner(r)
	}
	if with.has(interrupted) {
		lists[interrupted] = interruptions(r, seed/uint64(len(allDimensions)))
	}
	if with.has(statistics) {
		lists[statistics] = bursts(r, seed/uint64(len(allDimensions)))
	}
	if with.has(overlap) {
		lists[overlap] = overlaps(r)
	}
	var order dimensions
	if with.has(triggers) {
		lists[triggers] = underTriggers(r)
	}
	for _, d := range allDimensions {
		order = append(order, slices.Repeat(dimensions{d}, len(lists[d]))...)
	}
	r.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
	for i, d := range order {
		drawn.turns = append(drawn.turns, turn{i, d, lists[d][0]})
		lists[d] = lists[d][1:]
	}
	drawn.turns = append(drawn.turns, turn{len(order), plain, churn(rand.New(rand.NewPCG(seed, 3)))})
	return drawn
}

func drawFromFlags(seed uint64) (try, error) {
	with := dimensionsOf(seed)
	if *chosen != "" {
		with = dimensions{plain}
		for name := range strings.SplitSeq(*chosen, ",") {
			if d := dimension(name); !allDimensions.has(d) {
				return try{}, fmt.Errorf("-differential.dimensions: %q is none of %s", name, allDimensions)
			} else if !with.has(d) {
				with = append(with, d)
			}
		}
	}
	drawn := draw(seed, with)
	if *kept == "" {
		return drawn, nil
	}
	all := drawn.turns
	drawn.turns, drawn.reduced = nil, true
	for text := range strings.SplitSeq(*kept, ",") {
		n, err := strconv.Atoi(text)
		if err != nil || n < 0 || n >= len(all) {
			return try{}, fmt.Errorf("-differential.turns: %q is no number from 0 to %d", text, len(all)-1)
		}
		drawn.turns = append(drawn.turns, all[n])
	}
	return drawn, nil
}

// without returns the try without up to count turns, from an index on.
func (t try) without(from, count int) try {
	t.turns, t.reduced = slices.Delete(slices.Clone(t.turns), from, min(from+count, len(t.turns))), true
	return t
}

// command repeats the try.
func (t try) command() string {
	command := fmt.Sprintf("go test -count=1 -v ./test/differential -run '^TestDifferential$' -differential.seed=%d -differential.seeds=1 -differential.dimensions=%s -differential.database=%s",
		t.seed, t.dimensions, t.database)
	if *kills {
		command += " -differential.kills"
	}
	if t.reduced {
		numbers := make([]string, len(t.turns))
		for i, turn := range t.turns {
			numbers[i] = strconv.Itoa(turn.number)
		}
		command += " -differential.turns=" + strings.Join(numbers, ",")
	}
	return command
}

// TestShortFormHasEveryDimension keeps a change of the generator from taking a dimension out of the short form.
func TestShortFormHasEveryDimension(t *testing.T) {
	turns := map[dimension]int{}
	for seed := uint64(1); seed <= shortSeeds; seed++ {
		for _, turn := range draw(seed, dimensionsOf(seed)).turns {
			turns[turn.dimension]++
		}
	}
	for _, d := range allDimensions {
		if turns[d] == 0 {
			t.Errorf("no turn has the dimension %s", d)
		}
	}
}
