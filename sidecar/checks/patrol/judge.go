package patrol

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"quorate/replication/verify"
	"quorate/sidecar/checks/compare/verifypb"
	"quorate/tick"
)

const (
	// roundsMax is how often a difference must be read before the log decides.
	roundsMax = 4
	// roundsApart lets an early commit, which is visible here, reach the other regions.
	roundsApart = 200 * time.Millisecond
	// A difference in something that was not locked must outlast further rounds. In their time, changes that fire
	// no event trigger are sent, and a region sets back what was done to its roles alone.
	confirmations      = 5
	confirmationsApart = 2 * time.Second
	// namesMax bounds the objects that are followed up at once.
	namesMax = 50
	// lockedMax is the number of rows up to which a table without a key is locked. It is compared as a whole.
	lockedMax = 5 * verify.RowsMax
)

// databases are those of all regions, as the region that leads main reaches them.
type databases interface {
	// Further returns the names of the further databases. The first database has the empty name here.
	Further() []string
	// Tables and Next are those of a verify.Reader in this region.
	Tables(ctx context.Context, further string) ([]verify.Table, error)
	Next(ctx context.Context, t verify.Table, after []string, rowsMax int) (verify.Part, error)
	// Look returns a Reading for each part, which shows all commits that were acknowledged before the call.
	// There is at least one part, and all are of one database.
	Look(ctx context.Context, region string, parts ...verify.Part) ([]verify.Reading, error)
	// Decide is that of compare.Comparer, in the log that the part belongs to.
	Decide(ctx context.Context, p verify.Part) (leader string, regions []*verifypb.RegionResult, err error)
	// SchemaChanges rises with each one that this region has captured or replayed, and with some other commits.
	SchemaChanges() uint64
	// Spent returns the processor time of the work since the last call, in the region where that is longest.
	Spent() time.Duration
}

var (
	errBusy       = errors.New("it changes too fast")
	errOtherMajor = errors.New("the regions run different major versions of PostgreSQL, and some definitions read differently")
)

// judge finds out whether regions differ. Its methods return a finding, or nil for equal regions. An error
// says that neither is known.
type judge struct {
	self string
	all  databases
}

func (j *judge) read(ctx context.Context, region string, p verify.Part) (verify.Reading, error) {
	seen, err := j.all.Look(ctx, region, p)
	if err != nil {
		return verify.Reading{}, fmt.Errorf("%s: %w", region, err)
	}
	return seen[0], problemOf(region, seen[0])
}

func problemOf(region string, seen verify.Reading) error {
	if seen.Problem != "" {
		return fmt.Errorf("%s: %s", region, seen.Problem)
	}
	return nil
}

// suspicions are by region. A region in which nothing is open has none.
type suspicions map[string]*suspicion

func (all suspicions) prune() {
	maps.DeleteFunc(all, func(_ string, s *suspicion) bool { return len(s.open) == 0 })
}

// regions returns those with suspects.
func (all suspicions) regions() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(region string) bool { return len(all[region].suspects()) == 0 })
}

// round reads a part once more in the regions that are suspected.
func (j *judge) round(ctx context.Context, p verify.Part, all suspicions) error {
	before, err := j.read(ctx, j.self, p)
	if err != nil {
		return err
	}
	theirs := map[string]verify.Reading{}
	for region := range all {
		if theirs[region], err = j.read(ctx, region, p); err != nil {
			return err
		}
	}
	after, err := j.read(ctx, j.self, p)
	if err != nil {
		return err
	}
	for region, s := range all {
		s.round(before, theirs[region], after)
		// A row that is written all the time would have its table locked in every pass.
		if p.Table != nil && len(p.Table.Key) > 0 {
			s.dropMoving()
		}
	}
	all.prune()
	return nil
}

// rounds returns errBusy if something is still open that was written during the rounds, and nothing else is.
func (j *judge) rounds(ctx context.Context, p verify.Part, all suspicions) error {
	for n := 0; n < roundsMax && len(all) > 0; n++ {
		if err := tick.Sleep(ctx, time.Duration(n)*roundsApart); err != nil {
			return err
		}
		if err := j.round(ctx, p, all); err != nil {
			return err
		}
	}
	if len(all) > 0 && len(all.regions()) == 0 {
		return errBusy
	}
	return nil
}

// confirm reads the suspects of a part for some time more, because no lock has kept a commit from coming between the
// leader's digest and its place in the log.
func (j *judge) confirm(ctx context.Context, p verify.Part, all suspicions) error {
	for n := 0; n < confirmations && len(all.regions()) > 0; n++ {
		if err := tick.Sleep(ctx, confirmationsApart); err != nil {
			return err
		}
		if err := j.round(ctx, p, all); err != nil {
			return err
		}
	}
	return nil
}

// summary says who has suspected whom of what. While it stays the same, the log is not asked again.
func (j *judge) summary(all suspicions) string {
	return j.self + ": " + strings.Join(all.regions(), ", ")
}

func (j *judge) summaryOfObjects(all suspicions) string {
	parts := []string{j.summary(all)}
	for _, region := range all.regions() {
		for _, key := range all[region].suspects() {
			parts = append(parts, fmt.Sprint(key, all[region].onlyPrinted(key)))
		}
	}
	return strings.Join(parts, ", ")
}

// rows judges a range in some regions. known is the finding about that range, or nil.
func (j *judge) rows(ctx context.Context, p verify.Part, regions []string, known *Finding) (*Finding, error) {
	count := p.Count
	p = verify.Part{Kind: verify.Keys, Table: p.Table, After: p.After, Through: p.Through}
	all := suspicions{}
	for _, region := range regions {
		all[region] = &suspicion{}
	}
	if known != nil { // one round is cheap enough for each turn
		if err := j.round(ctx, p, all); err != nil {
			return nil, err
		}
		if known.Suspected == j.summary(all) {
			return known, nil
		}
	}
	if err := j.rounds(ctx, p, all); err != nil || len(all) == 0 {
		return nil, err
	}
	found := &Finding{Table: p.Table, After: p.After, Through: p.Through, Same: []string{j.self}, Differing: all.regions(), Suspected: j.summary(all)}
	if known != nil && known.Suspected == found.Suspected {
		return known, nil
	}
	small := p
	if len(p.Table.Key) > 0 {
		small = all[found.Differing[0]].narrowed(p)
	} else if count > lockedMax {
		found.Unproven = "the table has no primary key, and is too large to be locked unasked"
		return found, nil
	}
	leader, results, err := j.all.Decide(ctx, small)
	if _, skipped := errors.AsType[*verify.SkippedError](err); skipped {
		found.Unproven = "the table could not be locked without keeping writers waiting"
	} else if err != nil {
		return nil, err
	} else {
		found.After, found.Through = small.After, small.Through
		// A table without a key has no list of differences.
		found.Same, found.Differing = sides(leader, results, func(r *verifypb.RegionResult) bool {
			return len(r.Differences) > 0 || len(p.Table.Key) == 0 && r.Problem == ""
		})
	}
	again := j.round // the region may have found its database to be divergent meanwhile
	if !p.Table.Locks || found.Unproven != "" {
		again = j.confirm
	}
	if err := again(ctx, p, all); err != nil || len(all) == 0 {
		return nil, err
	}
	if len(found.Differing) == 0 || len(all.regions()) == 0 {
		return nil, errBusy
	}
	return found, nil
}

// sides divides the regions that the log has compared. differs is asked about those that are not equal.
func sides(leader string, results []*verifypb.RegionResult, differs func(*verifypb.RegionResult) bool) (same, differing []string) {
	same = []string{leader}
	for _, r := range results {
		switch {
		case !r.Compared:
		case r.Equal:
			same = append(same, r.Region)
		case differs(r):
			differing = append(differing, r.Region)
		}
	}
	return same, differing
}

// schema judges the definitions of all objects of one database in some regions. known is the finding about them, or nil.
func (j *judge) schema(ctx context.Context, further string, regions []string, known *Finding) (*Finding, error) {
	all, names, gap, err := j.survey(ctx, further, regions)
	if err != nil {
		return nil, err
	}
	if known != nil && known.Suspected == j.summaryOfObjects(all) {
		return known, nil
	}
	p := verify.Part{Kind: verify.Objects, Database: further, Names: names}
	if err := j.rounds(ctx, p, all); err != nil {
		return nil, err
	}
	if len(all) == 0 {
		return nil, gap
	}
	found := &Finding{Database: further, Suspected: j.summaryOfObjects(all)}
	if known != nil && known.Suspected == found.Suspected {
		return known, nil
	}
	leader, results, err := j.all.Decide(ctx, p)
	if err != nil {
		return nil, err
	}
	if err := j.confirm(ctx, p, all); err != nil {
		return nil, err
	}
	if len(all) == 0 {
		return nil, gap
	}
	certain := false
	found.Same, found.Differing = sides(leader, results, func(r *verifypb.RegionResult) (differs bool) {
		for _, d := range r.Differences {
			if s := all[r.Region]; s != nil && s.has(d.Key) {
				found.Objects, differs = append(found.Objects, strings.Join(d.Key, " ")), true
				certain = certain || !s.onlyPrinted(d.Key)
			}
		}
		return differs
	})
	if len(found.Differing) == 0 {
		return nil, errBusy
	}
	if !certain {
		found.Unproven = "the regions run different releases of PostgreSQL, which may print a definition in different ways"
	}
	slices.Sort(found.Objects)
	found.Objects = slices.Compact(found.Objects)
	return found, nil
}

// survey reads all definitions once in each region. It returns the first objects that differ, with their names. gap
// says why the regions need not be equal even if these objects are.
func (j *judge) survey(ctx context.Context, further string, regions []string) (all suspicions, names []string, gap, err error) {
	own, err := j.read(ctx, j.self, verify.Part{Kind: verify.Objects, Database: further})
	if err != nil {
		return nil, nil, nil, err
	}
	all = suspicions{}
	for _, region := range regions {
		theirs, err := j.read(ctx, region, verify.Part{Kind: verify.Objects, Database: further, Digest: own.Digest})
		if err != nil {
			return nil, nil, nil, err
		}
		if theirs.Digest == own.Digest {
			continue
		}
		if theirs.Server != own.Server && !maps.Equal(portable(own), portable(theirs)) {
			gap = errOtherMajor
		}
		s := &suspicion{}
		s.round(own, theirs, own)
		for _, key := range s.suspects() {
			switch name := key[len(key)-1]; {
			case slices.Contains(names, name):
			case len(names) < namesMax:
				names = append(names, name)
			default:
				gap = errBusy
				delete(s.open, id(key))
			}
		}
		all[region] = s
	}
	all.prune()
	return all, names, gap, nil
}

// portable returns the digests on which major versions usually agree.
func portable(r verify.Reading) map[string]string {
	all := map[string]string{}
	for _, row := range r.Each {
		if row.Portable != "" {
			all[id(row.Key)] = row.Portable
		}
	}
	return all
}
