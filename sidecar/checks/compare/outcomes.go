package compare

import (
	"context"
	"slices"
	"sync"

	"github.com/jackc/pgx/v5"

	"quorate/replication/verify"
	"quorate/sidecar/checks/compare/verifypb"
)

// Outcomes are the outcomes of the latest runs in this region. Several at once are usual: a
// run for a shard begins before a region that was left out has replayed main's.
type Outcomes struct {
	mu   sync.Mutex
	runs []*ownOutcomes // the one that was used last is the last
}

// runsMax bounds the runs whose outcomes are kept.
const runsMax = 16

// ownOutcomes are those of one run.
type ownOutcomes struct {
	run     string
	done    int
	unequal []verify.Outcome
}

// of returns the outcomes of a run; nil: there are none. Called with mu held.
func (c *Outcomes) of(run string) *ownOutcomes {
	for _, own := range c.runs {
		if own.run == run {
			return own
		}
	}
	return nil
}

// Compare is called by replay for each part; see package verify.
func (c *Outcomes) Compare(ctx context.Context, conn *pgx.Conn, content []byte) error {
	o, err := verify.Compare(ctx, conn, content)
	if err != nil {
		return err
	}
	c.add(o)
	return nil
}

func (c *Outcomes) add(o verify.Outcome) {
	c.mu.Lock()
	defer c.mu.Unlock()
	own := c.of(o.Run)
	if own == nil {
		own = &ownOutcomes{run: o.Run}
	}
	// A long run must outlast the short ones that begin meanwhile.
	others := slices.DeleteFunc(c.runs, func(other *ownOutcomes) bool { return other == own })
	c.runs = append(others[max(0, len(others)-runsMax+1):], own)
	if o.Number <= own.done {
		return // the batch is being applied again after a failed attempt
	}
	own.done = o.Number
	if (!o.Equal || o.Repaired > 0 || len(o.Differences) > 0) && len(own.unequal) < unequalMax {
		own.unequal = append(own.unequal, o)
	}
}

// report answers the leader's question about a run.
func (c *Outcomes) report(_ context.Context, r *verifypb.OutcomesRequest) (*verifypb.OutcomesReply, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	reply := &verifypb.OutcomesReply{}
	own := c.of(r.Run)
	if own == nil {
		return reply, nil
	}
	reply.Done = uint32(own.done)
	// The leader has these, and a long repair must not reach unequalMax.
	own.unequal = slices.DeleteFunc(own.unequal, func(o verify.Outcome) bool { return o.Number <= int(r.After) })
	for _, o := range own.unequal {
		reply.Unequal = append(reply.Unequal, &verifypb.Outcome{Number: uint32(o.Number), Problem: o.Problem, Repaired: uint64(o.Repaired), Differences: differencesOf(o.Differences)})
	}
	return reply, nil
}

func differencesOf(ds []verify.Difference) []*verifypb.Difference {
	out := make([]*verifypb.Difference, len(ds))
	for i, d := range ds {
		out[i] = &verifypb.Difference{Key: d.Key, What: d.What}
	}
	return out
}
