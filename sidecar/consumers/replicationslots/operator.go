package replicationslots

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/replication/walsend"
	"quorate/sidecar/consumers/replicationslots/slotspb"
	"quorate/sidecar/status/admin"
)

// OperatorService answers paxosctl slot.
type OperatorService struct {
	slotspb.UnimplementedReplicationSlotsServer
	Serving func() (*Service, error)
}

func failed(err error) error {
	if why, ok := errors.AsType[*walsend.Error](err); ok && why.Hint != "" {
		return status.Error(codes.FailedPrecondition, why.Message+". "+why.Hint)
	} else if ok {
		return status.Error(codes.FailedPrecondition, why.Message)
	}
	return admin.Refusal(err)
}

// leader returns the sidecar of the region that leads main; nil if that is this one.
func (s *Service) leader() (slotspb.PeersClient, error) {
	_, conn, err := s.main.ToLeader()
	if conn == nil {
		return nil, err
	}
	return slotspb.NewPeersClient(conn), nil
}

// List implements slotspb.ReplicationSlotsServer. Without the leader's answer it lists what is recorded.
func (o *OperatorService) List(ctx context.Context, _ *slotspb.ListRequest) (*slotspb.ListReply, error) {
	s, err := o.Serving()
	if err != nil {
		return nil, failed(err)
	}
	if leader, err := s.leader(); err == nil && leader != nil {
		ctx, cancel := context.WithTimeout(ctx, askWithin/2)
		defer cancel()
		if reply, err := leader.List(ctx, &slotspb.ListRequest{ClusterId: s.cfg.ClusterID}); err == nil {
			return reply, nil
		}
	}
	return s.list()
}

// Change implements slotspb.ReplicationSlotsServer.
func (o *OperatorService) Change(ctx context.Context, r *slotspb.ChangeRequest) (*slotspb.ChangeReply, error) {
	s, err := o.Serving()
	if err != nil {
		return nil, failed(err)
	}
	leader, err := s.leader()
	switch {
	case err != nil:
	case leader == nil:
		err = s.operate(ctx, r)
	default:
		r.ClusterId = s.cfg.ClusterID
		_, err = leader.Change(ctx, r)
	}
	if err != nil {
		return nil, failed(err)
	}
	return &slotspb.ChangeReply{}, nil
}

func (g grant) encode(role string) *slotspb.Grant {
	return &slotspb.Grant{Role: role, Shard: g.Shard, ByNumber: g.ByNumber}
}

func (s *Service) list() (*slotspb.ListReply, error) {
	r, err := s.journal.current()
	if err != nil {
		return nil, failed(err)
	}
	reply := &slotspb.ListReply{FromLeader: s.leads()}
	for _, role := range slices.Sorted(maps.Keys(r.Roles)) {
		reply.Grants = append(reply.Grants, r.Roles[role].encode(role))
	}
	for _, one := range s.reports(r) {
		slot := &slotspb.Slot{
			Name: one.slot.Name, Database: s.databaseName(one.slot.Database), Grant: one.slot.encode(one.slot.Role), Temporary: one.temporary, State: one.state,
			ConfirmedLsn: uint64(walsend.End(one.slot.Confirmed.number())), BehindSlots: one.behind, KeptBytes: uint64(one.kept),
		}
		if one.holder != nil {
			slot.Process = one.holder.process
		}
		reply.Slots = append(reply.Slots, slot)
	}
	return reply, nil
}

// operate makes an operator's change in the region that leads.
func (s *Service) operate(ctx context.Context, r *slotspb.ChangeRequest) error {
	if err := s.main.AwaitWritable(ctx); err != nil {
		return err
	}
	switch change := r.Change.(type) {
	case *slotspb.ChangeRequest_Allow:
		return s.allow(ctx, change.Allow.GetRole(), grant{Shard: cmp.Or(change.Allow.GetShard(), admin.MainShard), ByNumber: change.Allow.GetByNumber()})
	case *slotspb.ChangeRequest_Disallow:
		return s.disallow(ctx, change.Disallow)
	case *slotspb.ChangeRequest_Drop:
		return s.dropForOperator(ctx, change.Drop, r.Force)
	}
	return errors.New("unknown change of the replication slots: use the paxosctl of this version")
}

func (s *Service) allow(ctx context.Context, role string, g grant) error {
	if _, err := s.cfg.Shards.Find(g.Shard); err != nil {
		return err
	}
	if exists, err := s.exists(ctx, "SELECT FROM pg_roles WHERE rolname::text = $1", role); err != nil || !exists {
		return cmp.Or(err, fmt.Errorf("there is no role %q: create it first, with LOGIN and a password", role))
	}
	_, err := s.change(ctx, func(r *registry) (*record, error) {
		if before, allowed := r.Roles[role]; before == g {
			return nil, nil
		} else if err := s.withoutSlots(r, role); allowed && err != nil {
			return nil, err
		}
		return &record{Allow: &allowance{Role: role, grant: g}}, nil
	})
	return err
}

func (s *Service) disallow(ctx context.Context, role string) error {
	_, err := s.change(ctx, func(r *registry) (*record, error) {
		if _, allowed := r.Roles[role]; !allowed {
			return nil, fmt.Errorf("role %q is not allowed: paxosctl slot list names those that are", role)
		}
		return &record{Disallow: role}, s.withoutSlots(r, role)
	})
	return err
}

// withoutSlots fails if a role has a slot.
func (s *Service) withoutSlots(r *registry, role string) error {
	for _, u := range s.uses.list(r) {
		if u.slot.Role == role {
			return fmt.Errorf("role %q has replication slot %s: drop that first, with paxosctl slot drop %[2]s", role, u.slot.Name)
		}
	}
	return nil
}

func (s *Service) dropForOperator(ctx context.Context, name string, force bool) error {
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	ended := false
	err := (&consumer{service: s, operator: true, end: end}).drop(ctx, name, func(holder *consumer) bool {
		if ended = force; force {
			holder.end(refuse(codeShutdown, "", "terminating connection because an operator drops replication slot %q", name))
		}
		return force
	})
	if why, ok := errors.AsType[*walsend.Error](err); ok && why.Code == codeInUse {
		return fmt.Errorf("%s: stop its consumer, or add --force", why.Message)
	} else if ok && why.Code == codeUndefined && ended { // it was temporary
		return nil
	}
	return err
}

// Register registers the service that other regions use.
func (s *Service) Register(server *grpc.Server) {
	slotspb.RegisterPeersServer(server, &peerService{service: s})
}

type peerService struct {
	slotspb.UnimplementedPeersServer
	service *Service
}

func (p *peerService) check(clusterID uint64) error {
	if own := p.service.cfg.ClusterID; clusterID != own {
		return status.Errorf(codes.FailedPrecondition, "this sidecar belongs to cluster %016x, not %016x", own, clusterID)
	}
	return nil
}

// List implements slotspb.PeersServer.
func (p *peerService) List(_ context.Context, r *slotspb.ListRequest) (*slotspb.ListReply, error) {
	if err := p.check(r.ClusterId); err != nil {
		return nil, err
	}
	return p.service.list()
}

// Change implements slotspb.PeersServer.
func (p *peerService) Change(ctx context.Context, r *slotspb.ChangeRequest) (*slotspb.ChangeReply, error) {
	if err := p.check(r.ClusterId); err != nil {
		return nil, err
	}
	if err := p.service.operate(ctx, r); err != nil {
		return nil, failed(err)
	}
	return &slotspb.ChangeReply{}, nil
}

// Registry implements slotspb.PeersServer.
func (p *peerService) Registry(_ context.Context, r *slotspb.RegistryRequest) (*slotspb.RegistryReply, error) {
	if err := p.check(r.ClusterId); err != nil {
		return nil, err
	}
	known, err := p.service.journal.current()
	if errors.Is(err, errGap) {
		return &slotspb.RegistryReply{}, nil
	}
	if err != nil {
		return nil, failed(err)
	}
	text, err := json.Marshal(known)
	return &slotspb.RegistryReply{Registry: text}, err
}
