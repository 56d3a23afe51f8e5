package chaos

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// role says which region a fault is for. The region is determined when the fault is
// due.
type role string

const (
	leader   role = "leader"
	follower role = "follower" // the n-th of those that do not lead
	anybody  role = ""
)

// fault is one of a plan.
type fault struct {
	kind string
	role role
	n    int           // chooses among followers, and among other options of the kind
	at   time.Duration // from the beginning of the round
	hold time.Duration // until it is mended

	region string // if set, it is for this region whatever its role
}

func (f fault) String() string {
	return fmt.Sprintf("%v for %v: %s %s %d", f.at, f.hold, f.kind, f.role, f.n)
}

// kind is a kind of fault.
type kind struct {
	name   string
	weight int
	roles  []role
	inject injection
}

// plan is the faults of one round.
type plan []fault

func (p plan) String() string {
	var b strings.Builder
	for _, f := range p {
		fmt.Fprintf(&b, "\n    %v", f)
	}
	return b.String()
}

// draw plans a round of about the given length. Faults follow each other, or the next
// one begins before the last has ended, and most of them hit the leader. If none of the
// drawn faults is certain to come about, the plan ends with one that is, unless the given
// kinds have none.
func draw(rng *rand.Rand, length time.Duration, kinds []kind) plan {
	total := 0
	for _, k := range kinds {
		total += k.weight
	}
	var p plan
	millis := func(low, high int) time.Duration {
		return time.Duration(low+rng.IntN(high-low)) * time.Millisecond
	}
	for at := millis(500, 1500); at < length; {
		pick := rng.IntN(total)
		var k kind
		for _, k = range kinds {
			if pick -= k.weight; pick < 0 {
				break
			}
		}
		f := fault{kind: k.name, role: k.roles[rng.IntN(len(k.roles))], n: rng.IntN(1 << 16), at: at, hold: millis(300, 4500)}
		p = append(p, f)
		switch rng.IntN(3) {
		case 0: // together with the next
			at += millis(50, 1200)
		default:
			at += f.hold + millis(200, 3500)
		}
	}
	last := p[len(p)-1]
	certain := slices.IndexFunc(kinds, func(k kind) bool { return isCertain(k.name) })
	if certain >= 0 && !slices.ContainsFunc(p, func(f fault) bool { return isCertain(f.kind) }) {
		k := kinds[certain]
		p = append(p, fault{kind: k.name, role: k.roles[0], n: last.n, at: last.at + last.hold, hold: last.hold})
	}
	return p
}

// certainKinds come about in any state of the cluster, because they act from outside and need
// no region's answer. Other kinds need, for example, a leader or a COMMIT that waits.
var certainKinds = []string{
	"kill sidecar", "kill PostgreSQL", "kill both", "kill two regions", "kill all",
	"partition one", "partition two", "one-way", "one-way to one", "slow links", "lossy links",
}

func isCertain(kind string) bool { return slices.Contains(certainKinds, kind) }
