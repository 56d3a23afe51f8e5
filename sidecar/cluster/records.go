package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/fanout"
	"quorate/tick"
)

// Records reads and changes the cluster record, from any region. Main's leader checks each change,
// and proposes it together with the votes that follow from it.
type Records struct {
	// CheckLeaving, unless nil, may refuse to remove regions. Set it before any command arrives.
	CheckLeaving func(ctx context.Context, stays func(region string) bool) error
	// CheckEnforcing, unless nil, may refuse to turn enforce_pg_hba on in this region, or warn of it. Set it at the same time.
	CheckEnforcing func(context.Context) (warnings []string, err error)

	members   *Reconfigurer
	directory *Directory
	region    Region
	proposing chan struct{} // holds a token during a change
}

// Region is what Records asks the other parts of this sidecar.
type Region struct {
	Status func() admin.RegionStatus
	// InFeed reports whether the change feed still counts on a region's vote.
	InFeed func(region string) bool
	// FeedCarrying reports whether the change feed still copies its streams to a new region.
	FeedCarrying func(context.Context) bool
	// Duties lists, in words, what would be interrupted if this region were switched off now.
	Duties func() []string
}

// NewRecords returns a Records that has started nothing.
func NewRecords(members *Reconfigurer, directory *Directory, region Region) *Records {
	return &Records{members: members, directory: directory, region: region, proposing: make(chan struct{}, 1)}
}

// Change has the leader propose the record as edit leaves it, and returns the changes in words.
// After a concurrent change edit is called again, with the newer record.
func (r *Records) Change(ctx context.Context, dryRun bool, edit func(*config.Record) error) ([]string, error) {
	changes, err := EditRecord(ctx, r, dryRun, func(now Recorded) error { return edit(now.Record) })
	if s, ok := status.FromError(err); ok && err != nil {
		err = errors.New(s.Message())
	}
	return changes, err
}

// leader returns a client of main's leader, or nil if this region is to answer: because it leads,
// or because the caller is a sidecar.
func (r *Records) leader(clusterID uint64) (sidecarpb.RecordsClient, error) {
	c := r.members
	if err := c.checkCluster(clusterID); err != nil {
		return nil, err
	}
	if clusterID != 0 {
		return nil, nil
	}
	switch _, conn, err := c.main.Peers.ToLeader(c.main.Group.Status()); {
	case err != nil:
		return nil, errNoLeader
	case conn == nil:
		return nil, nil
	default:
		return sidecarpb.NewRecordsClient(conn), nil
	}
}

// checkCluster refuses a sidecar of another cluster. Operators give 0.
func (c *Reconfigurer) checkCluster(clusterID uint64) error {
	if clusterID != 0 && clusterID != c.clusterID {
		return status.Errorf(codes.FailedPrecondition, "this sidecar belongs to cluster %016x, not %016x", c.clusterID, clusterID)
	}
	return nil
}

func (r *Records) client(region string) (sidecarpb.RecordsClient, error) {
	conn, err := r.members.main.Peers.Conn(region)
	if err != nil {
		return nil, status.Error(codes.Aborted, err.Error())
	}
	return sidecarpb.NewRecordsClient(conn), nil
}

// readFrom asks another region for what it knows itself.
func (r *Records) readFrom(ctx context.Context, client sidecarpb.RecordsClient) (*sidecarpb.ReadRecordReply, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*AnswerWithin)
	defer cancel()
	return client.Read(ctx, &sidecarpb.ReadRecordRequest{ClusterId: r.members.clusterID})
}

// Read implements RecordSource. Without a leader it returns what this region knows.
func (r *Records) Read(ctx context.Context, req *sidecarpb.ReadRecordRequest) (*sidecarpb.ReadRecordReply, error) {
	leader, err := r.leader(req.ClusterId)
	if status.Code(err) == codes.FailedPrecondition {
		return nil, err
	}
	if leader != nil {
		if reply, err := r.readFrom(ctx, leader); err == nil {
			return reply, nil
		}
	}
	cfg, st := r.members.cfg, r.members.main.Group.Status()
	m, leads := st.Membership, st.Role == paxosgroup.Leader
	if newest := r.directory.Newest(); newest.Epoch > m.Epoch {
		m, leads = newest, false
	}
	file := config.Definition{Regions: cfg.File().Regions, Settings: cfg.File().Shared()}
	reply := &sidecarpb.ReadRecordReply{Membership: paxosgroup.EncodeMembership(m), FromLeader: leads, File: file.Encode()}
	if keeper := r.members.main.Peers.Keeper(); keeper != nil {
		reply.Authorities = keeper.Authorities()
	}
	for _, member := range m.Members {
		if region := cfg.Record().Region(member.Region); region != nil && !region.Region().IsGateway() && !slices.Contains(reply.Peers, region.Peer) {
			reply.Peers = append(reply.Peers, region.Peer)
		}
	}
	return reply, nil
}

// Propose implements RecordSource.
func (r *Records) Propose(ctx context.Context, req *sidecarpb.ProposeRecordRequest) (*sidecarpb.RecordChanges, error) {
	leader, err := r.leader(req.ClusterId)
	if err != nil {
		return nil, err
	}
	if leader != nil {
		return leader.Propose(ctx, &sidecarpb.ProposeRecordRequest{ClusterId: r.members.clusterID, Epoch: req.Epoch, Record: req.Record, DryRun: req.DryRun})
	}
	record, err := config.DecodeRecord(req.Record)
	if err != nil || record == nil {
		return nil, status.Errorf(codes.InvalidArgument, "no record that this sidecar can read: %v", err)
	}
	return r.change(ctx, req.DryRun, func(now paxosgroup.Membership) (plan, error) {
		if now.Epoch != req.Epoch {
			return plan{}, errBusy
		}
		p, err := planChange(r.members.cfg, now, record)
		if err != nil {
			return p, err
		}
		err = r.checkRegions(ctx, now, &p, record)
		return p, err
	})
}

var errBusy = status.Error(codes.Aborted, "another change of the membership is not done yet: see paxosctl member list, and repeat the command")

// change carries out a plan while this region leads.
func (r *Records) change(ctx context.Context, dryRun bool, decide func(now paxosgroup.Membership) (plan, error)) (*sidecarpb.RecordChanges, error) {
	select {
	case r.proposing <- struct{}{}:
		defer func() { <-r.proposing }()
	default:
		return nil, errBusy
	}
	c := r.members
	st := c.main.Group.Status()
	switch {
	case st.Role != paxosgroup.Leader:
		return nil, errNoLeader
	case st.Change != paxosgroup.ChangeNone:
		return nil, errBusy
	}
	p, err := decide(st.Membership)
	if err != nil {
		if _, ok := status.FromError(err); !ok {
			err = status.Error(codes.FailedPrecondition, err.Error())
		}
		return nil, err
	}
	done := &sidecarpb.RecordChanges{Changes: p.changes}
	if dryRun || p.next.Record == st.Membership.Record && sameMembers(p.next, st.Membership) {
		return done, nil
	}
	if own, ok := p.next.Member(st.ID); !ok || own.Kind != paxosgroup.Voter {
		if !c.leader.StepAside(ctx, p.next, losesVote) {
			return nil, status.Errorf(codes.FailedPrecondition, "region %s must give up leadership first, and no other region takes it: see paxosctl status", c.cfg.Region)
		}
		return nil, errNoLeader // the caller asks the successor
	}
	switch err := c.main.Group.ChangeMembership(ctx, p.next); {
	case errors.Is(err, paxosgroup.ErrWindowFull):
		return nil, errBusy
	case err != nil:
		return nil, status.Errorf(codes.Unknown, "%v: see with paxosctl cluster show whether the change took effect", err)
	}
	now := c.main.Group.Status().Membership
	if now.Record != p.next.Record { // it was dropped, and a new replica was admitted instead
		return nil, errBusy
	}
	r.take(now)
	c.main.Log.Info("cluster record changed", "epoch", now.Epoch, "changes", p.changes)
	return done, nil
}

func (r *Records) take(m paxosgroup.Membership) {
	if err := r.directory.Take(r.members.clusterID, m); err != nil {
		r.members.main.Log.Warn("cannot keep a copy of the cluster record", "err", err)
	}
}

// checkRegions refuses a plan that the regions, as they answer now, cannot follow. It adds its warnings to the changes.
func (r *Records) checkRegions(ctx context.Context, now paxosgroup.Membership, p *plan, record *config.Record) error {
	c := r.members
	if record.Settings.Enforces() && !c.cfg.Current().EnforcePgHBA && r.CheckEnforcing != nil {
		warnings, err := r.CheckEnforcing(ctx)
		if err != nil {
			return err
		}
		p.changes = append(p.changes, warnings...)
	}
	groups, pending := c.shards.Groups()
	if len(record.Settings.RemoteApplyRegions) > 0 && len(c.cfg.Current().RemoteApplyRegions) == 0 && (len(groups) > 1 || pending != "") {
		return errors.New("remote_apply_regions has no effect beside shards: leave it empty")
	}
	if lease := record.Settings.Consensus.LeaseDuration; lease < c.cfg.Current().Consensus.LeaseDuration {
		if err := checkLease(lease, p.next, c.main.Group.Status().Peers); err != nil {
			return err
		}
	}
	if sameMembers(now, p.next) && len(p.replaced) == 0 && len(p.moved) == 0 && !p.drains {
		return nil
	}
	if pending != "" {
		return status.Errorf(codes.Aborted, "the group of shard %s has not started yet: see paxosctl shard list", pending)
	}
	if r.CheckLeaving != nil && slices.ContainsFunc(now.Members, func(m paxosgroup.Member) bool { return !record.Stays(m.Region) }) {
		if err := r.CheckLeaving(ctx, record.Stays); err != nil {
			return err
		}
	}
	roll := r.callRoll(ctx, groups)
	if len(p.replaced) > 0 && !slices.ContainsFunc(p.replaced, roll.answersIn(0)) {
		roll.again(ctx)
	}
	leavingFeed := feedLeavers(c.cfg, now, p.replaced, record)
	if i := slices.IndexFunc(p.replaced, roll.answersIn(0)); i >= 0 {
		// The advice below would stop the only server that has the feed.
		if _, err := r.checkFeedStays(ctx, now, leavingFeed, roll); err != nil {
			return err
		}
		return fmt.Errorf("region %s still answers: stop its sidecar first. To keep its vote until the new machine has one, add that under another name, and then remove %[1]s", p.replaced[i].Region)
	}
	astray := r.astray(ctx, *p, record)
	for _, region := range astray {
		p.changes = append(p.changes, fmt.Sprintf("warning: no sidecar of region %s answers at %s, and the region counts as lost until one does", region, record.Region(region).Peer))
	}
	for i, g := range groups {
		next, answered := p.next, roll.answersIn(i)
		if i > 0 {
			next = Beside(next, g.Group.Status().Membership, func(paxosgroup.ReplicaID) bool { return false })
		}
		counts := func(m paxosgroup.Member) bool { return answered(m) && !slices.Contains(astray, m.Region) }
		err := checkQuorums(g.Name, next, counts, record.Drained)
		if err != nil {
			roll.again(ctx)
			err = checkQuorums(g.Name, next, counts, record.Drained)
		}
		if err != nil && len(astray) > 0 {
			return fmt.Errorf("%w. At the new address there is no sidecar of %s: correct it, or let the sidecar listen there first", err, strings.Join(astray, ", "))
		}
		if err != nil {
			return err
		}
	}
	warnings, err := r.checkFeedStays(ctx, now, leavingFeed, roll)
	p.changes = append(p.changes, warnings...)
	return err
}

// astray lists the regions that a plan moves to addresses at which they do not answer. Once the others
// dial there, only a quorum without them could correct that.
func (r *Records) astray(ctx context.Context, p plan, record *config.Record) (regions []string) {
	c := r.members
	if len(p.next.Members) == 1 { // nobody dials it
		return nil
	}
	return slices.DeleteFunc(slices.Clone(p.moved), func(region string) bool {
		conn, err := c.main.Peers.Clients().dial(region, record.Region(region).Peer)
		if err != nil {
			return false
		}
		defer conn.Close()
		ctx, cancel := context.WithTimeout(ctx, 3*AnswerWithin) // with a handshake
		defer cancel()
		reply, err := sidecarpb.NewClusterClient(conn).Region(ctx, &sidecarpb.RegionRequest{ClusterId: c.clusterID})
		return err == nil && reply.Region == region
	})
}

// Adopt makes the first record from the files of all regions.
func (r *Records) Adopt(ctx context.Context, req *sidecarpb.AdoptRequest) (*sidecarpb.RecordChanges, error) {
	c := r.members
	leader, err := r.leader(req.ClusterId)
	if err != nil {
		return nil, err
	}
	if leader != nil {
		return leader.Adopt(ctx, &sidecarpb.AdoptRequest{ClusterId: c.clusterID, DryRun: req.DryRun})
	}
	return r.change(ctx, req.DryRun, func(now paxosgroup.Membership) (plan, error) {
		p := plan{next: now}
		if now.Record != "" {
			return p, nil
		}
		files, err := r.readFiles(ctx)
		if err != nil {
			return p, err
		}
		record, err := firstRecord(c.cfg.Region, files, now)
		if err != nil {
			return p, err
		}
		if err := c.cfg.CheckRecord(record); err != nil {
			return p, err
		}
		p.next.Record = record.Encode()
		for _, region := range record.Regions {
			p.changes = append(p.changes, fmt.Sprintf("region %s is recorded as a %s at %s", region.Name, region.Kind, region.Peer))
		}
		return p, nil
	})
}

// readFiles returns what the region.yaml of each region says.
func (r *Records) readFiles(ctx context.Context) (map[string]config.Definition, error) {
	cfg := r.members.cfg
	files := map[string]config.Definition{cfg.Region: {Regions: cfg.File().Regions, Settings: cfg.File().Shared()}}
	answers := fanout.Ask(ctx, cfg.Others(), fanout.OwnLimit, func(ctx context.Context, region string) (*sidecarpb.ReadRecordReply, error) {
		client, err := r.client(region)
		if err != nil {
			return nil, err
		}
		return r.readFrom(ctx, client)
	})
	for _, a := range answers.Again(ctx).All {
		err := a.Err
		var file config.Definition
		if err == nil {
			file, err = config.ParseDefinition("region.yaml of "+a.Region, a.Value.File)
		}
		if err != nil {
			return nil, fmt.Errorf("region %s does not show its region.yaml (%s): all regions must be up", a.Region, status.Convert(err).Message())
		}
		files[a.Region] = file
	}
	return files, nil
}

// recordsEvery is the interval between the steps of Run.
const recordsEvery = tick.Idle

// Run completes changes while this region leads, and looks for a newer record while it hears of
// no leader, until ctx ends.
func (r *Records) Run(ctx context.Context) error {
	uncounted := departures{}
	var asked time.Time
	for tick.Wait(ctx, recordsEvery) == nil {
		st := r.members.main.Group.Status()
		_, known := st.Membership.Member(st.Leader)
		switch {
		case st.Role == paxosgroup.Leader:
			r.complete(ctx, st.Membership, uncounted)
		case !known && time.Since(asked) > time.Second:
			r.lookForNewer(ctx)
			asked = time.Now()
		}
	}
	return nil
}

// lookForNewer takes a newer record from any region that this one knows. The leader may be one
// that joined while this region was away, and is refused until then.
func (r *Records) lookForNewer(ctx context.Context) {
	var taking sync.Mutex
	fanout.Tell(ctx, r.members.cfg.Others(), fanout.OwnLimit, func(ctx context.Context, name string) {
		client, err := r.client(name)
		if err != nil {
			return
		}
		reply, err := r.readFrom(ctx, client)
		if err != nil {
			return // the status reports a region that does not answer
		}
		if m, err := paxosgroup.DecodeMembership(reply.Membership); err == nil {
			taking.Lock()
			defer taking.Unlock()
			r.take(m)
		}
	})
}

// leavingGrace is how long a removed region stays in the record after the last group has left
// it out, so that the news reaches the voters of that group, and the region itself.
const leavingGrace = 3 * time.Second

// feedWaitMax is how long a removed region stays for the change feed, which may be out of order.
const feedWaitMax = time.Minute

// departures has the times since when no group has counted the regions that are leaving.
type departures map[string]time.Time

// since returns for how long no group has been seen to count a region.
func (d departures) since(region string, groups []paxosgroup.Membership, now time.Time) time.Duration {
	if d[region].IsZero() || slices.ContainsFunc(groups, func(m paxosgroup.Membership) bool { return len(replicasOf(m, region)) > 0 }) {
		d[region] = now
	}
	return now.Sub(d[region])
}

// complete proposes what follows from an earlier change, if anything does.
func (r *Records) complete(ctx context.Context, now paxosgroup.Membership, uncounted departures) {
	record := r.members.cfg.Record()
	if record == nil || r.directory.Newest().Epoch != now.Epoch {
		return
	}
	s := record.Settings.Consensus
	if s.Phase1Quorum == now.Phase1 && s.Phase2Quorum == now.Phase2 && !slices.ContainsFunc(record.Regions, func(region config.RecordedRegion) bool {
		return region.Leaving || region.Invitation != nil || slices.ContainsFunc(replicasOf(now, region.Name), func(m paxosgroup.Member) bool { return m.Kind != kindOf(region.Kind) })
	}) {
		clear(uncounted)
		return
	}
	running, pending := r.members.shards.Groups()
	if pending != "" {
		return
	}
	var groups []paxosgroup.Membership
	for _, g := range running {
		groups = append(groups, g.Group.Status().Membership)
	}
	record = record.Clone()
	settle(record, groups, func() bool { return r.region.FeedCarrying(ctx) }, func(region string) bool {
		since := uncounted.since(region, groups, time.Now())
		return since > leavingGrace && (!r.region.InFeed(region) || since > feedWaitMax)
	})
	for region := range uncounted {
		if record.Region(region) == nil {
			delete(uncounted, region)
		}
	}
	if next, err := conform(now, record); err != nil || next.Record == now.Record && sameMembers(next, now) {
		return
	}
	_, err := r.Propose(ctx, &sidecarpb.ProposeRecordRequest{ClusterId: r.members.clusterID, Epoch: now.Epoch, Record: record.Encode()})
	if err != nil && ctx.Err() == nil {
		r.members.main.Log.Debug("cannot complete a change of the cluster record, retrying", "err", err)
	}
}

// RecordService implements sidecarpb.RecordsServer.
type RecordService struct {
	sidecarpb.UnimplementedRecordsServer
	// Serving returns an error until the sidecar has joined the cluster.
	Serving func() (*Records, error)
}

func callRecords[Request, Reply any](ctx context.Context, s *RecordService, req Request, method func(*Records, context.Context, Request) (Reply, error)) (none Reply, _ error) {
	r, err := s.Serving()
	if err != nil {
		return none, status.Error(codes.Aborted, err.Error())
	}
	return method(r, ctx, req)
}

// Read implements sidecarpb.RecordsServer.
func (s *RecordService) Read(ctx context.Context, req *sidecarpb.ReadRecordRequest) (*sidecarpb.ReadRecordReply, error) {
	return callRecords(ctx, s, req, (*Records).Read)
}

// Propose implements sidecarpb.RecordsServer.
func (s *RecordService) Propose(ctx context.Context, req *sidecarpb.ProposeRecordRequest) (*sidecarpb.RecordChanges, error) {
	return callRecords(ctx, s, req, (*Records).Propose)
}

// Adopt implements sidecarpb.RecordsServer.
func (s *RecordService) Adopt(ctx context.Context, req *sidecarpb.AdoptRequest) (*sidecarpb.RecordChanges, error) {
	return callRecords(ctx, s, req, (*Records).Adopt)
}
