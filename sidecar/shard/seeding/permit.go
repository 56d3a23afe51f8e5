package seeding

import (
	"context"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster/sidecarpb"
)

// An entry that stops replay in one region stops it in most. These regions are
// re-seeded one after the other, to spare their readers and the region that supplies
// the image: the leader permits one at a time.
//
// Nothing else depends on the permission. It expires unless it is renewed, and it is
// not stored: a new leader waits until the current holder has had time to report. A
// region finishes an image that it has begun, even if it loses the permission.
const (
	permitRenewed = time.Second
	permitLasts   = 10 * permitRenewed
	permitToldIn  = 3 * permitRenewed // within which a holder reports to a new leader
)

// permits is the leader's record of the region that may load an image.
type permits struct {
	mu     sync.Mutex
	term   paxosgroup.Ballot // the term in which the other fields were reported
	holder string
	until  time.Time
}

// permitRequest is a region's request for the permission or, if the region holds it,
// for its renewal or end.
type permitRequest struct {
	region        string
	holding, done bool
}

// ask answers a region's request in a term that this region has led since the given
// time. If it is refused, holder is the region that has the permission, if that is
// known.
func (p *permits) ask(now time.Time, term paxosgroup.Ballot, since time.Time, r permitRequest) (granted bool, holder string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.term != term || !now.Before(p.until) {
		p.term, p.holder = term, ""
	}
	switch {
	case p.holder != "" && p.holder != r.region:
		return false, p.holder
	case r.done:
		p.holder = ""
	case p.holder == "" && !r.holding && now.Sub(since) < permitToldIn:
		return false, ""
	default:
		p.holder, p.until = r.region, now.Add(permitLasts)
	}
	return true, ""
}

// PermitService answers other regions.
type PermitService struct {
	sidecarpb.UnimplementedSeedingServer
	ClusterID uint64
	// Leads returns the term in which this region takes the writes of main, and since when; zero if it does not.
	Leads   func() (paxosgroup.Ballot, time.Time)
	permits permits
}

// Permit implements sidecarpb.SeedingServer.
func (s *PermitService) Permit(_ context.Context, r *sidecarpb.PermitRequest) (*sidecarpb.PermitReply, error) {
	if r.ClusterId != s.ClusterID {
		return nil, status.Errorf(codes.FailedPrecondition, "this sidecar belongs to cluster %016x, not %016x", s.ClusterID, r.ClusterId)
	}
	term, since := s.Leads()
	if term.IsZero() {
		return nil, status.Error(codes.Unavailable, "this region does not lead")
	}
	granted, holder := s.permits.ask(time.Now(), term, since, permitRequest{region: r.Region, holding: r.Holding, done: r.Done})
	return &sidecarpb.PermitReply{Granted: granted, Holder: holder}, nil
}

// askPermit asks the region that leads.
func (s *Seeder) askPermit(ctx context.Context, leaderRegion func() string, holding, done bool) (*sidecarpb.PermitReply, error) {
	leader := leaderRegion()
	if leader == "" || leader == s.Region.Region {
		return nil, fmt.Errorf("no other region leads")
	}
	conn, err := s.Peers.Conn(leader)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	return sidecarpb.NewSeedingClient(conn).Permit(ctx, &sidecarpb.PermitRequest{ClusterId: s.ClusterID, Region: s.Region.Region, Holding: holding, Done: done})
}

// AwaitPermit waits for permission to load an image, which lasts until release is called. If
// another region has it, the error names that region.
func (s *Seeder) AwaitPermit(ctx context.Context, leaderRegion func() string) (release func(), err error) {
	reply, err := s.askPermit(ctx, leaderRegion, false, false)
	switch {
	case err != nil:
		return nil, fmt.Errorf("ask the leader for permission to load an image: %s", status.Convert(err).Message())
	case reply.Granted:
	case reply.Holder != "":
		return nil, fmt.Errorf("region %s is being seeded first", reply.Holder)
	default:
		return nil, fmt.Errorf("the new leader is still finding out whether another region is being seeded")
	}
	renewing, stop := context.WithCancel(context.WithoutCancel(ctx))
	var renewal sync.WaitGroup
	renewal.Go(func() {
		tick := time.NewTicker(permitRenewed)
		defer tick.Stop()
		for {
			select {
			case <-renewing.Done():
				// Without an answer the permission expires by itself.
				_, _ = s.askPermit(context.WithoutCancel(ctx), leaderRegion, true, true)
				return
			case <-tick.C:
				_, _ = s.askPermit(renewing, leaderRegion, true, false)
			}
		}
	})
	return func() {
		stop()
		renewal.Wait()
	}, nil
}
