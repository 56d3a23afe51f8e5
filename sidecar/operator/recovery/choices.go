package recovery

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc/status"
)

// The database that led last need not be the best one. If all servers were restored from their backups, a follower replays
// all that it lacks, and the former leader does not replay its own commits. So a plan examines every database.

// Choice says what the adoption of one region's database would lose. The field names are stable.
type Choice struct {
	Region string `json:"region"`
	// Unusable says why it cannot be adopted; empty: it can.
	Unusable string   `json:"unusable,omitempty"`
	Risks    []string `json:"risks,omitempty"` // as in Summary
	// Skipped counts the acknowledged commits in the region's log that the database may lack, and would not replay.
	Skipped uint64 `json:"skipped_commits"`
	// Unapplied is as in Summary.
	Unapplied uint64 `json:"unapplied,omitempty"`

	harm harm
}

// harm orders the risks of an adoption, from the mildest to the gravest.
type harm int

const (
	harmless      harm = iota
	keepsVoid          // it may keep commits of which clients were told that they had failed
	skipsCommits       // it may lack commits that the plan has counted
	lacksAnything      // it may lack commits that nobody can count
	unusable
)

func (c Choice) compare(other Choice) int {
	return cmp.Or(cmp.Compare(c.harm, other.harm), cmp.Compare(c.Skipped, other.Skipped), cmp.Compare(c.Unapplied, other.Unapplied))
}

func (c Choice) String() string {
	switch c.harm {
	case unusable:
		return c.Region + " cannot be adopted: " + strings.Join(strings.Fields(c.Unusable), " ")
	case lacksAnything:
		return c.Region + " is not the database that the log knows, and may lack any number of acknowledged commits"
	case skipsCommits:
		return fmt.Sprintf("%s may lack acknowledged commits that it would not replay: %d of those in its log", c.Region, c.Skipped)
	case keepsVoid:
		return c.Region + " loses 0 acknowledged commits of the log, but may keep some that have failed"
	}
	return c.Region + " loses 0 acknowledged commits of the log"
}

// choices plans with the database of each region in reports, and returns the best one first. Among equals that is the one of o.
func (c *Coordinator) choices(ctx context.Context, o Options, reports []*report) []Choice {
	having := slices.DeleteFunc(slices.Clone(reports), func(r *report) bool { return r.Witness })
	all := make([]Choice, len(having))
	_ = inEach(ctx, namesOf(having), func(ctx context.Context, i int) error { // each choice has its own error
		all[i] = c.choice(ctx, o, having[i], reports)
		return nil
	})
	if i := slices.Index(namesOf(having), o.FromDatabase); i > 0 {
		all[0], all[i] = all[i], all[0]
	}
	slices.SortStableFunc(all, Choice.compare)
	return all
}

// choice plans with the database of one region. Only the region that a survey names describes its database.
func (c *Coordinator) choice(ctx context.Context, o Options, of *report, reports []*report) Choice {
	asking := *c
	if asking.from = of.Name; of.Name != o.FromDatabase {
		var err error
		if of, err = asking.await(ctx, of.Name, answerPatience, true, nil, nil); err != nil {
			return Choice{Region: asking.from, Unusable: status.Convert(err).Message(), harm: unusable}
		}
	}
	seen := make([]*report, len(reports))
	for i, r := range reports {
		if seen[i] = of; r.Name != of.Name {
			replaced := *r
			replaced.Database, replaced.Applied, replaced.Candidate = false, nil, nil
			seen[i] = &replaced
		}
	}
	o.FromDatabase, o.unattended = of.Name, false
	p, err := asking.plan(ctx, o, seen)
	if err != nil {
		return Choice{Region: of.Name, Unusable: err.Error(), harm: unusable}
	}
	return Choice{Region: of.Name, Risks: p.summary.Risks, Skipped: p.skipped, Unapplied: p.summary.Unapplied, harm: p.harm}
}

// best returns the region whose database loses least; empty if none can be adopted.
func best(choices []Choice) string {
	if len(choices) == 0 || choices[0].Unusable != "" {
		return ""
	}
	return choices[0].Region
}

// bestDatabase asks all regions that answer, and returns best of their databases. final says that no region
// which starts later can have a better one.
func (c *Coordinator) bestDatabase(ctx context.Context, own string) (region string, final bool, _ error) {
	o := Options{FromDatabase: own}
	reports, err := c.gatherFor(ctx, o, nil)
	if err != nil {
		return "", false, err
	}
	choices := c.choices(ctx, o, reports)
	if region = best(choices); region == "" {
		return "", false, nil
	}
	examinedAll := len(reports) == len(memberRegions(reports)) && choices[len(choices)-1].harm != unusable
	return region, choices[0].harm == harmless || examinedAll, nil
}
