package replicationslots

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
	"quorate/sidecar/consumers/replicationslots/slotspb"
)

const (
	// followEvery is short enough that the entries since the last time are still in memory.
	followEvery = 200 * time.Millisecond
	// askWithin bounds a question to another region.
	askWithin = 3 * time.Second
)

// Unknown is the registry of a region whose log begins at an image. It has a gap, which the region fills.
var Unknown = json.RawMessage(`{"through": 0}`)

// load begins with the registry in the identity. An identity without one belongs to a log that has no record
// before its base: the cluster is new, or a version wrote it that knows no records.
func (s *Service) load() error {
	id, _ := s.cfg.Member.Current()
	r := &registry{}
	s.journal.known.Store(r)
	if len(id.ReplicationSlots) == 0 {
		r.Through = s.main.Group().Status().Base
		return s.save(r)
	}
	if err := json.Unmarshal(id.ReplicationSlots, r); err != nil {
		return fmt.Errorf("%s: replication_slots is damaged: %w", cluster.IdentityFile, err)
	}
	s.saved.Store(uint64(r.Through))
	return nil
}

// pinned returns the slot after which main's log must stay for the saved registry. With a gap it is of no use.
func (s *Service) pinned() paxosgroup.Slot {
	if s.journal.cached().Through < s.main.Group().Status().Base {
		return unbounded
	}
	return paxosgroup.Slot(s.saved.Load())
}

// save lets the log be truncated as far as a registry goes.
func (s *Service) save(r *registry) error {
	text, err := json.Marshal(r)
	if err == nil {
		err = s.cfg.Member.Mark(func(id *cluster.Identity) { id.ReplicationSlots = text })
	}
	if err == nil {
		s.saved.Store(uint64(r.Through))
	}
	return err
}

// follow reads main's log, and saves the registry before truncation would come near what was saved last.
func (s *Service) follow(ctx context.Context) error {
	r, err := s.journal.current()
	if errors.Is(err, errGap) {
		return s.fillGap(ctx)
	}
	if err != nil {
		return err
	}
	disk, half := s.main.Space().Disk(), int64(s.cfg.Region.Log.KeepBytes)/2
	saved := paxosgroup.Slot(s.saved.Load())
	// A log above its budget may have to drop its newest transaction.
	truncates := disk.Bytes() > half && (saved < disk.CutTo(half) || disk.Bytes() > s.main.Space().BudgetBytes())
	if saved < r.Through && (saved < s.main.Group().Status().Base || truncates) {
		return s.save(r)
	}
	return nil
}

// fillGap takes the registry from another region, after this region's log was restarted behind it. If that has
// happened to all members, the leader begins again without roles and slots.
func (s *Service) fillGap(ctx context.Context) error {
	group := s.main.Group()
	chosen, _ := group.Chosen()
	base := group.Status().Base
	var silent error
	for _, region := range s.cfg.Remote.Others(group) {
		r, err := s.registryOf(ctx, region)
		switch {
		case err != nil:
			silent = fmt.Errorf("ask region %s: %w", region, err)
		case r != nil && r.Through >= base:
			s.journal.adopt(r)
			return s.save(r)
		case r != nil:
			silent = fmt.Errorf("region %s knows them only up to slot %d", region, r.Through)
		}
	}
	if silent != nil || !s.leads() {
		return errors.Join(errGap, silent)
	}
	s.cfg.Logger.Error("replication slots are gone: every region's log was restarted before it had saved them; allow the roles and create the slots again")
	r := &registry{Through: chosen}
	s.journal.adopt(r)
	return s.save(r)
}

// registryOf returns nil if the region has a gap itself.
func (s *Service) registryOf(ctx context.Context, region string) (*registry, error) {
	ctx, cancel := context.WithTimeout(ctx, askWithin)
	defer cancel()
	peer, err := s.peer(region)
	if err != nil {
		return nil, err
	}
	reply, err := peer.Registry(ctx, &slotspb.RegistryRequest{ClusterId: s.cfg.ClusterID})
	if err != nil || len(reply.Registry) == 0 {
		return nil, err
	}
	var r registry
	return &r, json.Unmarshal(reply.Registry, &r)
}

func (s *Service) peer(region string) (slotspb.PeersClient, error) {
	conn, err := s.cfg.Remote.Clients.Conn(region)
	return slotspb.NewPeersClient(conn), err
}
