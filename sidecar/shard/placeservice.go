package shard

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/admin"
	"quorate/sidecar/admin/adminpb"
	"quorate/sidecar/cluster"
	"quorate/sidecar/sidecarpb"
)

// placingService answers other regions about the shards beside main.
type placingService struct {
	sidecarpb.UnimplementedShardsServer
	main *Shard
}

func (p *placingService) find(clusterID uint64, name string) (*Shard, error) {
	if clusterID != p.main.clusterID {
		return nil, status.Errorf(codes.FailedPrecondition, "this sidecar belongs to cluster %016x, not %016x", p.main.clusterID, clusterID)
	}
	s, err := p.main.Find(name)
	if err != nil {
		return nil, status.Error(codes.NotFound, err.Error())
	}
	return s, nil
}

// State implements sidecarpb.ShardsServer.
func (p *placingService) State(_ context.Context, r *sidecarpb.ShardStateRequest) (*sidecarpb.RegionReply, error) {
	s, err := p.find(r.ClusterId, r.Shard)
	if err != nil {
		return nil, err
	}
	return cluster.ReplyOf(s.RegionStatus(), s.cfg.Consensus.LeaseDuration), nil
}

// States implements sidecarpb.ShardsServer.
func (p *placingService) States(_ context.Context, r *sidecarpb.ShardStatesRequest) (*sidecarpb.ShardStatesReply, error) {
	if _, err := p.find(r.ClusterId, p.main.name); err != nil {
		return nil, err
	}
	reply := &sidecarpb.ShardStatesReply{Shards: map[string]*sidecarpb.RegionReply{}}
	for _, s := range p.main.all()[1:] {
		reply.Shards[s.name] = cluster.ReplyOf(s.RegionStatus(), s.cfg.Consensus.LeaseDuration)
	}
	return reply, nil
}

// Begins implements sidecarpb.ShardsServer.
func (p *placingService) Begins(_ context.Context, r *sidecarpb.ShardBeginsRequest) (*sidecarpb.ShardBeginsReply, error) {
	if _, err := p.find(r.ClusterId, p.main.name); err != nil {
		return nil, err
	}
	reply := &sidecarpb.ShardBeginsReply{}
	for _, s := range p.main.all()[1:] {
		base, err := s.LowestBase()
		if err != nil {
			return nil, status.Error(codes.Unavailable, err.Error())
		}
		s.mu.Lock()
		record := s.placed
		s.mu.Unlock()
		record.Members, record.Cut, record.Checkpoints = paxosgroup.EncodeMembership(base.Membership), false, nil
		text, err := json.Marshal(record)
		if err != nil {
			return nil, status.Error(codes.Internal, err.Error())
		}
		reply.Shards = append(reply.Shards, &sidecarpb.ShardBegin{Record: text, Base: paxosgroup.EncodeBase(base), State: cluster.ReplyOf(s.RegionStatus(), s.cfg.Consensus.LeaseDuration)})
	}
	return reply, nil
}

// Transfer implements sidecarpb.ShardsServer.
func (p *placingService) Transfer(ctx context.Context, r *sidecarpb.ShardTransferRequest) (*sidecarpb.TransferReply, error) {
	s, err := p.find(r.ClusterId, r.Shard)
	if err != nil {
		return nil, err
	}
	pause, err := s.Transfer(ctx, r.To, r.Reason)
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	return &sidecarpb.TransferReply{PauseNs: int64(pause.Total), DrainNs: int64(pause.Drain)}, nil
}

// Close implements sidecarpb.ShardsServer.
func (p *placingService) Close(ctx context.Context, r *sidecarpb.ShardCloseRequest) (*sidecarpb.ShardCloseReply, error) {
	s, err := p.find(r.ClusterId, r.Shard)
	if err != nil {
		return nil, err
	}
	since, release := s.clients.Hold(ctx, s.name, p.main.leaderRegion())
	closed, err := s.CloseLog(ctx)
	release(err != nil)
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	return &sidecarpb.ShardCloseReply{ClosedNs: int64(time.Since(paused(closed, since)))}, nil
}

// Place implements sidecarpb.ShardsServer.
func (p *placingService) Place(ctx context.Context, r *sidecarpb.PlaceRequest) (*sidecarpb.PlaceReply, error) {
	if _, err := p.find(r.ClusterId, p.main.name); err != nil {
		return nil, err
	}
	reply, err := p.main.place(ctx, r)
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	return reply, nil
}

// Place makes a shard or moves it between logs, wherever main is led.
func (s *Shard) Place(ctx context.Context, r *sidecarpb.PlaceRequest) (*sidecarpb.PlaceReply, error) {
	leader := s.leaderRegion()
	switch leader {
	case "":
		return nil, admin.ErrNoLeader
	case s.cfg.Region:
		return s.place(ctx, r)
	}
	conn, err := s.others.Conn(leader)
	if err != nil {
		return nil, err
	}
	r.ClusterId = s.clusterID
	reply, err := sidecarpb.NewShardsClient(conn).Place(ctx, r)
	if err != nil {
		return nil, fmt.Errorf("region %s, which leads: %s", leader, status.Convert(err).Message())
	}
	return reply, nil
}

// Steps of a migration, beside those of package entry: see migrations.
const (
	claimStep   entry.Step = "claim"
	releaseStep entry.Step = "release"
)

func (s *Shard) place(ctx context.Context, r *sidecarpb.PlaceRequest) (*sidecarpb.PlaceReply, error) {
	step := entry.Step(r.Step)
	if step == entry.Made {
		return &sidecarpb.PlaceReply{}, s.Make(ctx, r.Shard, r.Schemas, r.Leader)
	}
	x, err := s.Find(r.Shard)
	if err != nil {
		return nil, err
	}
	if x.isMain() {
		return nil, errors.New("main always has a log of its own: fold or unfold another shard")
	}
	move := map[entry.Step]func(context.Context, *Shard) (time.Duration, error){entry.Apart: s.unfold, entry.Folded: s.foldShard}[step]
	switch {
	case step == claimStep:
		if err := s.awaitWritable(ctx); err != nil {
			return nil, err
		}
		return s.claim(ctx, x, r)
	case step == releaseStep:
		s.migrations.release(x.name, r.Migration)
		return &sidecarpb.PlaceReply{}, nil
	case move == nil:
		return nil, fmt.Errorf("unknown step %q", r.Step)
	}
	if err := x.lockMoving(ctx, movedWithin); err != nil {
		return nil, fmt.Errorf("%w: run this command again when that has ended", err)
	}
	defer x.unlockMoving()
	if busy := s.migrations.busy(x.name, r.Migration, time.Now()); busy != "" {
		return nil, fmt.Errorf("%s: run this command again when that has ended", busy)
	}
	pause, err := move(ctx, x)
	return &sidecarpb.PlaceReply{PauseNs: int64(pause)}, err
}

// unfold gives a shard a log of its own. It returns for how long no region took its writes.
func (s *Shard) unfold(ctx context.Context, x *Shard) (time.Duration, error) {
	if err := s.prepareMove(ctx, x, true); err != nil {
		return 0, err
	}
	since, release, err := x.holdForOwnLog(ctx)
	if err != nil {
		return 0, err
	}
	defer func() { release(err != nil) }()
	closed, err := s.SetApart(ctx, x.name)
	if err != nil {
		return 0, err
	}
	opened, err := x.awaitOpen(ctx)
	return opened.Sub(paused(closed, since)), err
}

// foldShard is the opposite.
func (s *Shard) foldShard(ctx context.Context, x *Shard) (time.Duration, error) {
	if err := s.prepareMove(ctx, x, false); err != nil {
		return 0, err
	}
	var since time.Time
	if x.leaderRegion() == s.cfg.Region { // otherwise that region has them wait
		var release func(stays bool)
		since, release = s.clients.Hold(ctx, x.name, s.cfg.Region)
		defer release(true)
	}
	closed, err := x.askClose(ctx)
	if err != nil {
		return 0, err
	}
	err = s.Fold(ctx, x.name)
	return time.Since(paused(closed, since)), err
}

// prepareMove returns when a shard can get a log of its own, or lose it, with a short pause.
func (s *Shard) prepareMove(ctx context.Context, x *Shard, apart bool) (err error) {
	s.mu.Lock()
	folded, open := !x.placed.Apart, x.placed.MayOpen()
	s.mu.Unlock()
	switch {
	case apart && folded:
		if err = x.awaitLeader(ctx); err == nil {
			err = awaitNextWriter(ctx, s, x)
		}
	case !apart && open:
		err = awaitNextWriter(ctx, x, s)
	}
	if err != nil {
		return fmt.Errorf("shard %s was not moved: %w", x.name, err)
	}
	return nil
}

// awaitOpen returns since when a region has taken the shard's writes.
func (s *Shard) awaitOpen(ctx context.Context) (time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, writableWait)
	defer cancel()
	for {
		for _, region := range s.cfg.Regions {
			asked := time.Now()
			r := s.RegionStatus()
			if region.Name != s.cfg.Region {
				if region.Name != r.Leader {
					continue
				}
				r = s.others.Ask(ctx, region.Name, s.clusterID)
			}
			if r.Reachable && r.Writable {
				return asked.Add(time.Since(asked) / 2).Add(-r.WritableFor), nil
			}
		}
		select {
		case <-time.After(writableEvery):
		case <-ctx.Done():
			return time.Time{}, fmt.Errorf("shard %s has a log of its own, but no region takes its writes yet: %w", s.name, ctx.Err())
		}
	}
}

// askClose has the region that leads the shard close it, and returns since when. If that
// region is lost, another leads the shard in a moment.
func (s *Shard) askClose(ctx context.Context) (time.Time, error) {
	deadline := time.Now().Add(electedWithin)
	for {
		closed, err := s.askCloseOnce(ctx)
		if !errors.Is(err, admin.ErrNoLeader) || time.Now().After(deadline) {
			return closed, err
		}
		select {
		case <-time.After(200 * time.Millisecond):
		case <-ctx.Done():
			return closed, err
		}
	}
}

func (s *Shard) askCloseOnce(ctx context.Context) (time.Time, error) {
	s.mu.Lock()
	apart, closed := s.placed.Apart, s.placed.Apart && !s.placed.MayOpen()
	s.mu.Unlock()
	switch {
	case !apart:
		return time.Time{}, fmt.Errorf("shard %s is folded already", s.name)
	case closed:
		return time.Now(), nil
	}
	leader := s.leaderRegion()
	switch leader {
	case "":
		return time.Time{}, fmt.Errorf("%w shard %s at the moment: see paxosctl status --shard %[2]s", admin.ErrNoLeader, s.name)
	case s.cfg.Region:
		return s.CloseLog(ctx)
	}
	conn, err := s.others.Conn(leader)
	if err != nil {
		return time.Time{}, err
	}
	reply, err := sidecarpb.NewShardsClient(conn).Close(ctx, &sidecarpb.ShardCloseRequest{ClusterId: s.clusterID, Shard: s.name})
	if status.Code(err) == codes.Unavailable {
		return time.Time{}, fmt.Errorf("%w shard %s at the moment: region %s, the last to do so, does not answer", admin.ErrNoLeader, s.name, leader)
	}
	if err != nil {
		return time.Time{}, fmt.Errorf("region %s, which leads shard %s: %s", leader, s.name, status.Convert(err).Message())
	}
	return time.Now().Add(-time.Duration(reply.ClosedNs)), nil
}

// ShardsService implements adminpb.ShardsServer.
type ShardsService struct {
	adminpb.UnimplementedShardsServer
	Serving func() (*Shard, error)
}

// List implements adminpb.ShardsServer.
func (m *ShardsService) List(context.Context, *adminpb.ShardListRequest) (*adminpb.ShardListResponse, error) {
	main, err := m.Serving()
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	r := &adminpb.ShardListResponse{}
	for _, s := range main.all() {
		st := s.RegionStatus()
		one := &adminpb.Shard{Name: s.name, Leader: st.Leader, Chosen: uint64(st.Chosen), Applied: uint64(st.Applied), PreferredLeader: s.preferred()}
		s.mu.Lock()
		one.Apart, one.Schemas = s.apart(), s.placed.Schemas
		s.mu.Unlock()
		if !one.Apart {
			one.Leader = r.Shards[0].Leader
		}
		r.Shards = append(r.Shards, one)
	}
	return r, nil
}

// steps are those of adminpb.ShardPlaceRequest.
var steps = map[string]entry.Step{"create": entry.Made, "unfold": entry.Apart, "fold": entry.Folded, "claim": claimStep, "release": releaseStep}

// Place implements adminpb.ShardsServer.
func (m *ShardsService) Place(ctx context.Context, r *adminpb.ShardPlaceRequest) (*adminpb.ShardPlaceResponse, error) {
	main, err := m.Serving()
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	step, ok := steps[r.Step]
	if !ok {
		return nil, status.Errorf(codes.InvalidArgument, "unknown step %q: use create, fold or unfold", r.Step)
	}
	reply, err := main.Place(ctx, &sidecarpb.PlaceRequest{Shard: r.Name, Step: string(step), Schemas: r.Schemas, Leader: r.Leader,
		Migration: r.Migration.GetId(), MigrationBy: r.Migration.GetBy(), MigrationAgain: r.Migration.GetAgain()})
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	return &adminpb.ShardPlaceResponse{PauseMs: float64(reply.PauseNs) / float64(time.Millisecond), Busy: reply.Busy}, nil
}

// Transfer implements adminpb.ShardsServer.
func (m *ShardsService) Transfer(ctx context.Context, r *adminpb.ShardTransferRequest) (*adminpb.ShardTransferResponse, error) {
	main, err := m.Serving()
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	if _, ok := cluster.Configured(main.cfg, r.To); !ok {
		return nil, status.Errorf(codes.InvalidArgument, "unknown region %q", r.To)
	}
	s, err := main.Find(r.Name)
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	s.mu.Lock()
	apart := s.apart()
	s.mu.Unlock()
	if !apart {
		return nil, status.Errorf(codes.FailedPrecondition, "shard %s is folded: its writes go where main is led", s.name)
	}
	pause, err := s.AskTransfer(ctx, r.To)
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	return &adminpb.ShardTransferResponse{PauseMs: float64(pause.Total) / float64(time.Millisecond), DrainMs: float64(pause.Drain) / float64(time.Millisecond)}, nil
}

// preferred is the region that should lead the shard.
func (s *Shard) preferred() string {
	if s.isMain() {
		return s.cfg.PreferredLeader
	}
	return s.placed.Leader // never changes
}

// followMembers gives the shard's group the members of main's, while this region leads it.
func (s *Shard) followMembers(ctx context.Context) error {
	main := s.known[0]
	tick := time.NewTicker(200 * time.Millisecond)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		st, followed := s.group.Status(), main.group.Status().Membership
		if st.Role != paxosgroup.Leader || followed.Joint() { // which may be taken back
			continue
		}
		want := cluster.Beside(followed, st.Membership, func(id paxosgroup.ReplicaID) bool { return s.caughtUp(st, id) })
		if sameMembers(st.Membership, want) {
			continue
		}
		if err := s.group.ChangeMembership(ctx, want); err != nil && ctx.Err() == nil && !errors.Is(err, paxosgroup.ErrNotLeader) {
			s.log.Debug("cannot follow the members of main, retrying", "err", err)
		} else if err == nil {
			s.log.Info("the group's members follow those of main", "members", memberNames(want))
		}
	}
}

// memberNames lists the members for people, as "r1 (replica 1, voter)".
func memberNames(m paxosgroup.Membership) (names []string) {
	for _, x := range m.Members {
		names = append(names, fmt.Sprintf("%s (replica %d, %s)", x.Region, x.ID, cluster.MemberKind(x.Kind)))
	}
	return names
}

func sameMembers(a, b paxosgroup.Membership) bool {
	return slices.Equal(a.Members, b.Members) && a.Phase1 == b.Phase1 && a.Phase2 == b.Phase2
}

// learnPlacements reads main's log for what concerns other shards, in a region without a
// database, which learns nothing else from it.
func (s *Shard) learnPlacements(ctx context.Context) error {
	next := s.group.Status().Base + 1
	for {
		chosen, moved := s.group.Chosen()
		if next > chosen {
			select {
			case <-moved:
				continue
			case <-ctx.Done():
				return nil
			}
		}
		batch, err := s.group.Read(next, 4<<20)
		if err != nil {
			if base := s.group.Status().Base; base >= next {
				next = base + 1 // truncated meanwhile
				continue
			}
			return fmt.Errorf("learn from slot %d: %w", next, err)
		}
		for i := range batch {
			d := &batch[i]
			next = d.Slot + 1
			if d.Verdict != paxosgroup.Effective || d.Entry.Kind != paxosgroup.KindData || !entry.IsPlacement(d.Entry.Payload) {
				continue
			}
			p, err := entry.Decode(d.Entry.Payload)
			if err != nil {
				return fmt.Errorf("slot %d: %w", d.Slot, err)
			}
			s.mu.Lock()
			s.learnPlacement(d.Slot, p.Placement)
			s.mu.Unlock()
		}
	}
}
