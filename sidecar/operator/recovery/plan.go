package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/replication/sqltext"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/operator/recovery/merge"
)

// plan is a decision with what the coordinator needs to explain it and to carry it out.
type plan struct {
	decision
	summary *Summary
	holders []merge.Holder
	archive *backup.Log // nil if the store is not read

	harm    harm   // of an adoption
	skipped uint64 // see Choice
}

func namesOf(reports []*report) (names []string) {
	for _, r := range reports {
		names = append(names, r.Name)
	}
	return names
}

func holdersOf(reports []*report) (holders []merge.Holder) {
	for _, r := range reports {
		holders = append(holders, r.Holder)
	}
	return holders
}

// memberships returns the newest one of each group.
func memberships(reports []*report) map[paxosgroup.GroupID]paxosgroup.Membership {
	newest, holders := map[paxosgroup.GroupID]paxosgroup.Membership{}, holdersOf(reports)
	for _, r := range reports {
		for g := range r.Logs {
			newest[g] = merge.Newest(g, holders)
		}
	}
	return newest
}

// memberRegions lists the regions that any group counts.
func memberRegions(reports []*report) (names []string) {
	for _, m := range memberships(reports) {
		for _, member := range m.All() {
			names = append(names, member.Region)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func errAnswers(regions []string) error {
	return fmt.Errorf("%s still answers, and may have commits that a recovery would lose: leave it out of --lost, or stop its sidecar for good", strings.Join(regions, ", "))
}

// checkSurvivors refuses a recovery that would give up commits without need.
func checkSurvivors(o Options, reports []*report) error {
	lost, members := o.Lost, memberRegions(reports)
	for _, r := range reports {
		switch {
		case r.Phase == retired:
			return fmt.Errorf("region %s has retired, because the cluster was recovered without it: ask a region of that cluster", r.Name)
		case r.ClusterID != reports[0].ClusterID || r.Phase == switching:
			return fmt.Errorf("regions %s and %s belong to different clusters: if a recovery was interrupted, repeat paxosctl recover apply with its plan", reports[0].Name, r.Name)
		case len(r.Answering) > 0:
			return errAnswers(r.Answering)
		case !slices.Contains(members, r.Name):
			return fmt.Errorf("region %s is no member of the cluster: use --addr with one of %s", r.Name, strings.Join(members, ", "))
		}
	}
	if err := checkCallers(reports); err != nil {
		return err
	}
	for _, name := range lost {
		if !slices.Contains(members, name) {
			return fmt.Errorf("--lost names %s, which is no member: the cluster has %s", name, strings.Join(members, ", "))
		}
	}
	if len(lost) == 0 {
		return nil // see checkAdoption
	}
	for _, name := range members {
		if !slices.Contains(lost, name) && !slices.Contains(namesOf(reports), name) {
			return fmt.Errorf("region %s is a member, and neither takes part nor is called lost", name)
		}
	}
	if o.FromDatabase != "" || !areQuorum(reports) {
		return nil
	}
	for _, m := range memberships(reports) {
		if !slices.ContainsFunc(reports, func(r *report) bool { return r.Database && m.Votes(r.Replica) }) {
			return nil
		}
	}
	return fmt.Errorf("%s are a quorum, so nothing is lost and no recovery is needed: remove or replace %s with paxosctl member", strings.Join(namesOf(reports), ", "), strings.Join(lost, ", "))
}

// areQuorum reports whether the regions have everything that was chosen, and nothing can be chosen without them.
func areQuorum(reports []*report) bool {
	present := func(id paxosgroup.ReplicaID) bool {
		return slices.ContainsFunc(reports, func(r *report) bool { return r.Replica == id })
	}
	for _, m := range memberships(reports) {
		if !m.HasPhase1(present) || !m.HasPhase2(present) {
			return false
		}
	}
	return true
}

// checkCallers refuses a recovery while a survivor is called by a region of which the plan knows nothing.
func checkCallers(reports []*report) error {
	for _, r := range reports {
		callers := slices.DeleteFunc(slices.Concat(r.Ahead, r.Rivals), func(name string) bool { return slices.Contains(namesOf(reports), name) })
		if len(callers) > 0 {
			return fmt.Errorf("region %s is out of date, and the cluster may be alive without it: it is called by %s. Look at the status on their machines and, if no region leads, recover there; or stop these sidecars for good",
				r.Name, strings.Join(callers, ", "))
		}
	}
	return nil
}

func (c *Coordinator) plan(ctx context.Context, o Options, reports []*report) (*plan, error) {
	if err := cmp.Or(checkSurvivors(o, reports), checkAdoption(o, reports)); err != nil {
		return nil, err
	}
	p := &plan{
		Lost: o.Lost, KnownBelow: merge.KnownBelow(holdersOf(reports)), SequenceMargin: o.SequenceMargin, Shards: map[paxosgroup.GroupID]string{},
		summary: &Summary{Cluster: reports[0].Cluster, ClusterID: idText(reports[0].ClusterID), Options: o},
		holders: holdersOf(reports),
	}
	var survivors []paxosgroup.Member
	for _, r := range reports {
		maps.Copy(p.Shards, r.Shards)
		p.summary.Store = cmp.Or(p.summary.Store, r.Store)
		member := paxosgroup.Member{ID: r.Replica, Region: r.Name, Kind: paxosgroup.Learner}
		if r.Witness && (!r.Gateway || merge.Newest(merge.Main, p.holders).Votes(r.Replica)) { // a gateway gets no vote
			member.Kind = paxosgroup.Witness
		}
		survivors = append(survivors, member)
	}
	if !slices.ContainsFunc(reports, func(r *report) bool { return r.Database }) {
		return nil, p.errNoDatabase(reports)
	}
	var err error
	complete := o.FromDatabase != "" && areQuorum(reports)
	if complete {
		p.Plan, err = merge.MergeQuorum(p.holders)
	} else {
		p.Plan, err = merge.Merge(p.holders)
	}
	if p.Plan != nil && p.summary.Store != "" && !o.WithoutStore && !complete {
		if err := c.addStore(ctx, p, reports); err != nil {
			return nil, fmt.Errorf("read the backup store, which may have entries that no survivor has: %w; to do without it, plan with --without-store", err)
		}
		p.Plan, err = merge.Merge(p.holders)
	}
	if errors.Is(err, merge.ErrNoDatabase) {
		return nil, p.errNoDatabase(reports)
	}
	if err != nil {
		return nil, err
	}
	for _, x := range p.Plan.Shard(merge.Main).Placements {
		p.Shards[paxosgroup.GroupID(x.Number)] = x.Shard
	}
	if len(o.Lost) == 0 {
		p.Members, p.KnownBelow = p.Plan.SameMembers(p.holders), cluster.NobodyRetires
	} else {
		p.Members = p.Plan.Members(p.holders, survivors)
		if p.Members.Record, err = recordOf(p.Members); err != nil {
			return nil, err
		}
	}
	if err := p.Members.Validate(); err != nil {
		return nil, err
	}
	p.summarize(reports)
	if o.FromDatabase != "" {
		return p, p.adopt(reports, complete)
	}
	return p, nil
}

// recordOf returns the cluster record of the new members; empty if the files rule.
func recordOf(m paxosgroup.Membership) (string, error) {
	record, err := config.DecodeRecord(m.Record)
	if record == nil {
		return "", err
	}
	var gone []string
	for i := range record.Regions {
		region := &record.Regions[i]
		at := slices.IndexFunc(m.Members, func(x paxosgroup.Member) bool { return x.Region == region.Name })
		if at < 0 {
			gone = append(gone, region.Name)
			continue
		}
		// With so few regions none can be spared.
		region.Leaving, region.Replicas, region.Drained, region.Invitation = false, nil, false, nil
		if kind := m.Members[at].Kind; kind != paxosgroup.Learner {
			region.Kind = cluster.MemberKind(kind)
		}
	}
	for _, x := range m.Members {
		if record.Region(x.Region) == nil {
			return "", fmt.Errorf("region %s was removed from the cluster: stop its sidecar, and add it to --lost", x.Region)
		}
	}
	return record.Without(gone...).Encode(), nil
}

func (r *report) kindWithoutDatabase() string {
	if r.Gateway {
		return config.KindGateway
	}
	return config.KindWitness
}

func (p *plan) errNoDatabase(reports []*report) error {
	lines := []string{merge.ErrNoDatabase.Error() + ":"}
	for _, r := range reports {
		switch main := r.Logs[merge.Main]; {
		case main == nil:
		case r.Witness:
			lines = append(lines, fmt.Sprintf("  %s is a %s; its log of main has slots %d to %d", r.Name, r.kindWithoutDatabase(), main.Base.Slot+1, main.Chosen))
		case !r.Database:
			lines = append(lines, fmt.Sprintf("  the database of %s cannot be used: %s", r.Name, r.Unfit))
		default:
			lines = append(lines, fmt.Sprintf("  the database of %s needs entries that all other logs have truncated; its log of main ends at slot %d."+
				" To go on from there, stop the regions that are ahead, and add them to --lost", r.Name, main.Chosen))
		}
	}
	if p.summary.FromDatabase == "" {
		lines = append(lines, "To go on with a database as it is, plan with --from-database REGION")
	}
	if p.summary.Store == "" {
		return errors.New(strings.Join(append(lines, "The cluster has no backup store. Make a database usable and plan again, or begin a new cluster from a backup of your own"), "\n"))
	}
	return errors.New(strings.Join(append(lines,
		"To begin a new cluster from the backup store, stop all sidecars, and move their data_dir and logs away. Then restore on the first region's server, which must not have the databases, nor Quorate installed:",
		fmt.Sprintf("  quorate restore --from %s --cluster-id %s --identity FILE --ca FILE --latest --all-databases --roles --into DSN", p.summary.Store, p.summary.ClusterID),
		"Commits that are not in the store are lost, so advance the sequences as in docs/guides/backups.md#a-new-cluster",
		"Then start the sidecars of the new cluster, with empty databases in the other regions"), "\n"))
}

func (p *plan) summarize(reports []*report) {
	s := p.summary
	s.Deposed = p.deposed(reports)
	s.Record, s.Durability = p.Members.Record != "", cluster.Durability(p.Members)
	for _, r := range reports {
		member, _ := p.Members.Member(r.Replica)
		survivor := Survivor{Region: r.Name, Kind: cluster.MemberKind(member.Kind)}
		switch {
		case r.Gateway && member.Kind == paxosgroup.Learner:
			survivor.Kind = config.KindGateway
		case r.Witness || slices.Contains(p.Plan.Databases, r.Name):
		case r.Unfit != "":
			survivor.Seeded = r.Unfit
		default:
			survivor.Seeded = "no log has the entries that it lacks"
		}
		s.Survivors = append(s.Survivors, survivor)
	}
	for _, shard := range p.Plan.Shards {
		if !shard.Unmade {
			s.Shards = append(s.Shards, Shard{
				Name: p.Shards[shard.Group], Slot: uint64(shard.End), Committed: shard.Committed, Uncertain: shard.Uncertain,
				FromStore: p.fromStore(shard), GivenUp: uint64(max(shard.Held, shard.End) - shard.End), Orphans: orphanQuery(shard, p.Shards[shard.Group]),
			})
		}
	}
}

// deposed lists the regions whose databases stay, if each of them led a shard and does not know of
// its successor. Then none could repair another.
func (p *plan) deposed(reports []*report) string {
	for _, name := range p.Plan.Databases {
		r := reports[slices.IndexFunc(reports, func(r *report) bool { return r.Name == name })]
		if !slices.ContainsFunc(p.Plan.Shards, func(shard *merge.Shard) bool {
			l := r.Logs[shard.Group]
			return l != nil && l.Judge.Term.Replica == r.Replica && shard.Led != r.Replica
		}) {
			return ""
		}
	}
	return strings.Join(p.Plan.Databases, ", ")
}

// orphanQuery returns a command for psql that lists a shard's rows whose parents main has lost; empty if there can be none.
func orphanQuery(shard *merge.Shard, name string) string {
	if !shard.Orphaned {
		return ""
	}
	return fmt.Sprintf(`SELECT quorate.orphan_queries(%s) \gexec`, sqltext.Literal(name))
}
