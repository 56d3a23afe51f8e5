package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/operator/recovery/merge"
	"quorate/sidecar/postgres/pgserver"
)

// An adoption is a recovery that makes one region's database the cluster's, with whatever that has committed.
// The database goes on like an image that has just been loaded, and all others are seeded from it.

// adoption is that part of a decision.
type adoption struct {
	Region       string
	Database     pgserver.Adoption
	AwaitsCopies bool
	At           time.Time `json:",omitzero"`
}

// note puts the adoption into a survivor's next identity.
func (a *adoption) note(next *cluster.Identity) {
	next.Recovered.FromDatabase, next.Recovered.AwaitsCopies, next.Recovered.At = a.Region, a.AwaitsCopies, cmp.Or(a.At, time.Now().UTC())
	if next.Region != a.Region {
		return
	}
	next.Defect, next.Replace, next.Rewind, next.RewindFrom, next.Adoption = role.NoDefect, "", "", 0, &a.Database
	seededAt := func(earlier []cluster.Checkpoint, slot paxosgroup.Slot) []cluster.Checkpoint {
		return cluster.AddCheckpoint(slices.Clone(earlier), cluster.Checkpoint{Incarnation: a.Database.Incarnation, Slot: slot, Seeded: true})
	}
	next.Checkpoints = seededAt(next.Checkpoints, a.Database.First)
	for i := range next.Shards {
		shard := &next.Shards[i]
		shard.Checkpoints = seededAt(shard.Checkpoints, a.Database.Shards[paxosgroup.GroupID(shard.Number)])
	}
}

// gatherPresent asks all members, and leaves out those that do not answer, or have missed an earlier adoption.
func (c *Coordinator) gatherPresent(ctx context.Context) ([]*report, error) {
	own, err := c.await(ctx, "", answerPatience, true, nil, nil)
	if err != nil {
		return nil, fmt.Errorf("ask the sidecar at %s: %s", c.Conn.Target(), status.Convert(err).Message())
	}
	reports, asked := []*report{own}, []string{own.Name}
	for {
		missing := slices.DeleteFunc(memberRegions(reports), func(name string) bool { return slices.Contains(asked, name) })
		if len(missing) == 0 {
			break
		}
		more := make([]*report, len(missing))
		_ = inEach(ctx, missing, func(ctx context.Context, i int) error { // a region that does not answer is absent
			if rep, err := c.await(ctx, missing[i], answerPatience, true, nil, nil); err == nil {
				more[i] = rep
			}
			return nil
		})
		asked, reports = append(asked, missing...), append(reports, slices.DeleteFunc(more, func(r *report) bool { return r == nil })...)
	}
	reports = withoutPredecessors(reports)
	members, clusterID := merge.Newest(merge.Main, holdersOf(reports)).Incoming(), reports[0].ClusterID
	reports = slices.DeleteFunc(reports, func(r *report) bool {
		_, member := members.Member(r.Replica)
		return !member && r.ClusterID == clusterID
	})
	slices.SortFunc(reports, func(a, b *report) int { return strings.Compare(a.Name, b.Name) })
	return reports, ctx.Err()
}

// withoutPredecessors leaves out the regions that have missed an adoption. They join again when a region has led.
// One that has taken part is about to follow it, so it stays, and checkSurvivors refuses the plan.
func withoutPredecessors(reports []*report) []*report {
	return slices.DeleteFunc(slices.Clone(reports), func(r *report) bool {
		return r.Phase == running && slices.ContainsFunc(reports, func(later *report) bool { return later.succeeds(r.ClusterID) && len(later.Recovered.Lost) == 0 })
	})
}

func reportOf(reports []*report, name string) *report {
	if i := slices.IndexFunc(reports, func(r *report) bool { return r.Name == name }); i >= 0 {
		return reports[i]
	}
	return nil
}

// checkAdoption refuses one that is not needed, or that cannot be carried out.
func checkAdoption(o Options, reports []*report) error {
	if o.FromDatabase == "" {
		return nil
	}
	for _, r := range reports {
		if r.Writable && areQuorum(reports) {
			return fmt.Errorf("region %s takes writes, so no recovery is needed: paxosctl replay seed replaces the database of a region", r.Name)
		}
	}
	switch from := reportOf(reports, o.FromDatabase); {
	case from == nil:
		return fmt.Errorf("--from-database names %s, which does not answer or is no member: %s answer", o.FromDatabase, strings.Join(namesOf(reports), ", "))
	case from.Witness:
		return fmt.Errorf("--from-database names %s, which is a %s and has no database", from.Name, from.kindWithoutDatabase())
	case from.Candidate == nil:
		return fmt.Errorf("the database of %s cannot be read: %s", from.Name, from.Unfit)
	case len(o.Lost) == 0 && !areQuorum(reports):
		return fmt.Errorf("only %s answer, which is no quorum: start more regions, or name those that never come back with --lost", strings.Join(namesOf(reports), ", "))
	}
	return nil
}

// adopt completes a plan whose logs are merged. complete says that these have everything that was chosen.
func (p *plan) adopt(reports []*report, complete bool) error {
	s := p.summary
	from := reportOf(reports, s.FromDatabase)
	c := from.Candidate
	standing := role.Standing{Defect: c.Defect, Intact: c.Intact, HoldsAll: true, Waited: true, Unrivalled: len(p.rivals(reports)) == 0}
	p.Adoption = &adoption{Region: from.Name, Database: c.Position, AwaitsCopies: s.unattended, At: time.Now().UTC()}
	at := &p.Adoption.Database
	at.Incarnation = pgserver.NewIncarnation()
	hasWritten := false // after all that it has replayed
	for _, log := range p.Plan.Shards {
		if log.Unmade {
			continue
		}
		if log.Group == merge.Main || slices.Contains(c.Apart, log.Group) {
			holds := log.LedWith == at.Former
			standing.HoldsSome, standing.HoldsAll = standing.HoldsSome || holds, standing.HoldsAll && holds
		}
		// A database that has written to a log had applied all of it before.
		wrote := min(log.Wrote[at.Former], log.Keep)
		replayed := pass(at, log.Group, wrote)
		hasWritten = hasWritten || wrote > replayed
		slot := max(wrote, replayed)
		if c.Unplaced && log.Group == merge.Main && (log.LedWith != at.Former || wrote == 0) {
			return fmt.Errorf("the server of %s has lost its replication origin, so it is not known where its database stands in the log: choose the region that led last", from.Name)
		}
		if own := from.Logs[log.Group]; own != nil && slot < own.Base.Slot {
			return fmt.Errorf("the database of %s is at slot %d of shard %s, and its log begins after slot %d: choose another region, or restore a backup", from.Name, slot, p.Shards[log.Group], own.Base.Slot)
		}
		if log.LedWith != at.Former {
			s.Unapplied += uint64(log.End - min(slot, log.End))
		}
	}
	if !complete {
		s.Risks = append(s.Risks, fmt.Sprintf("commits that only %s have will be lost", strings.Join(s.Lost, ", ")))
	}
	mayKeepVoid := c.Defect == role.Void || c.HasLed && !standing.HoldsAll
	switch {
	case c.Defect == role.Shortfall && !c.Restored:
		p.harm = lacksAnything
		s.Risks = append(s.Risks, fmt.Sprintf("acknowledged commits are lost if the database of %s was exchanged, restored or changed, as its region has found", from.Name))
	case hasWritten && !c.Intact: // a follower replays all that a restore has taken from it
		p.harm, p.skipped = skipsCommits, c.Doubtful
		s.Risks = append(s.Risks, fmt.Sprintf("acknowledged commits are lost if the server of %s was restored to an earlier state, which Quorate cannot rule out", from.Name))
	case mayKeepVoid:
		p.harm = keepsVoid
	}
	if mayKeepVoid {
		s.Risks = append(s.Risks, fmt.Sprintf("%s may have commits of which clients were told that they had failed, and those count twice if the clients have repeated them", from.Name))
	}
	if len(s.Risks) == 0 { // no value of a sequence is unaccounted for
		p.SequenceMargin, s.SequenceMargin = 0, 0
	}
	if last, member := p.Members.Member(p.Plan.Shard(merge.Main).Led); member && last.Region != from.Name {
		s.LedLast = last.Region
	}
	s.Deposed = ""
	s.Absent = slices.DeleteFunc(memberRegions(reports), func(name string) bool { return reportOf(reports, name) != nil || slices.Contains(s.Lost, name) })
	if s.unattended {
		return p.checkUnattended(standing, reports)
	}
	return nil
}

// pass moves the positions in a log up to a slot, and returns where the first database was before.
func pass(at *pgserver.Adoption, log paxosgroup.GroupID, slot paxosgroup.Slot) (before paxosgroup.Slot) {
	if log != merge.Main {
		before = at.Shards[log]
		if at.Shards == nil {
			at.Shards = map[paxosgroup.GroupID]paxosgroup.Slot{}
		}
		at.Shards[log] = max(before, slot)
		return before
	}
	before, at.First = at.First, max(at.First, slot)
	for id := range at.Further {
		at.Further[id] = max(at.Further[id], slot)
	}
	return before
}

// rivals describes the other members whose databases may be sound, because they have not reported the contrary.
func (p *plan) rivals(reports []*report) (rivals []string) {
	from := reportOf(reports, p.summary.FromDatabase)
	for _, name := range memberRegions(reports) {
		switch r := reportOf(reports, name); {
		case r == from || r == nil && slices.Contains(from.WithoutDatabase, name):
		case r == nil:
			rivals = append(rivals, name+" does not answer")
		case !r.Witness && !r.Unsound:
			rivals = append(rivals, name+" has not found its database defective")
		}
	}
	return rivals
}

// checkUnattended refuses what only an operator may decide, and an adoption that could not get its copies.
func (p *plan) checkUnattended(standing role.Standing, reports []*report) error {
	databases := 0
	for _, r := range reports {
		if !r.Witness {
			databases++
		}
	}
	switch {
	case p.summary.LedLast != "":
		return fmt.Errorf("region %s has led since", p.summary.LedLast)
	case len(p.summary.Risks) > 0:
		return errors.New(p.summary.Loss())
	case !standing.Unrivalled:
		return fmt.Errorf("another region may have a sound database: %s. Start its sidecar and its server, and it takes over", strings.Join(p.rivals(reports), ", "))
	case role.FateOf(standing) != role.Adopt:
		return errors.New("it is not certain that this database has led last, and has run ever since")
	case !role.MayFollowAdoption(databases, cluster.Durability(p.Members)):
		return fmt.Errorf("too few regions with a database answer to keep copies of it: start %s", strings.Join(p.summary.Absent, ", "))
	}
	return nil
}

// adoptionUnderWay returns the region for whose database any member is frozen; empty if there is none.
func (c *Coordinator) adoptionUnderWay(ctx context.Context, own *report) string {
	for _, name := range memberRegions([]*report{own}) {
		if rep, err := c.survey(ctx, name, false, nil); err == nil && rep.ClusterID == own.ClusterID && rep.FromDatabase != "" {
			return rep.FromDatabase
		}
	}
	return ""
}

// cancelAdoption has the adopted region go on in the old cluster. The others follow by themselves.
func (c *Coordinator) cancelAdoption(ctx context.Context, own *report, adopted string) error {
	rep, err := c.await(ctx, adopted, answerPatience, false, nil, nil)
	switch {
	case err != nil:
		return fmt.Errorf("%w. Regions that have not written their new logs go on by themselves within %v. If others stay frozen, it may have switched already: "+
			"start its sidecar, or plan with --from-database and another region", inRegion(adopted, err), adoptedSilentMax)
	case rep.ClusterID != own.ClusterID || rep.Phase == switching:
		return fmt.Errorf("the recovery from the database of %s is decided, and stays", adopted)
	case rep.Phase != running:
		a := &attempt{Coordinator: c, clusterID: own.ClusterID, id: rep.Attempt}
		_, _ = c.client().Cancel(ctx, a.target(adopted)) // the restart may cut the answer off, and the next step finds out
	}
	for _, name := range []string{adopted, own.Name} {
		if _, err := c.await(ctx, name, restartPatience, false, nil, func(rep *report) bool { return !rep.Apart }); err != nil {
			return inRegion(name, err)
		}
	}
	c.Say("taking part in the old cluster again: " + adopted + ", and each frozen region that hears of it")
	return nil
}
