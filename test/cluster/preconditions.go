package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"quorate/deploy/sandbox"
	"quorate/paxosgroup"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
)

// viewWithin is how long a look waits for a sidecar, which in turn waits for the regions that it asks.
const viewWithin = 3 * time.Second

// views has the state of one shard's log, as each sidecar that answers sees it in all regions.
type views []admin.ClusterStatus

// dialAdmin connects to a sidecar as the operator.
func (c *Cluster) dialAdmin(r *sandbox.RegionDescription) (*grpc.ClientConn, error) {
	how, err := c.desc.Transport(c.Dir)
	if err != nil {
		return nil, err
	}
	return grpc.NewClient(r.Address("admin"), grpc.WithTransportCredentials(how), grpc.WithNoProxy())
}

// view returns the state of a shard's log in all regions, as one sidecar sees it.
func (c *Cluster) view(ctx context.Context, r *sandbox.RegionDescription, shard string) (admin.ClusterStatus, error) {
	conn, err := c.dialAdmin(r)
	if err != nil {
		return admin.ClusterStatus{}, err
	}
	defer conn.Close()
	st, err := adminpb.NewAdminClient(conn).Status(ctx, &adminpb.StatusRequest{All: true, Shard: shard})
	if err != nil {
		return admin.ClusterStatus{}, err
	}
	return admin.StatusFromProto(st), nil
}

// views also asks the machines that have joined, which the sandbox does not know.
func (c *Cluster) views(ctx context.Context, shard string) views {
	ctx, cancel := context.WithTimeout(ctx, viewWithin)
	defer cancel()
	all := make(views, len(c.desc.Regions))
	var asking sync.WaitGroup
	for i, r := range c.desc.Regions {
		asking.Go(func() { all[i], _ = c.view(ctx, r, shard) }) // A sidecar that does not answer is left out.
	}
	asking.Wait()
	return slices.DeleteFunc(all, func(v admin.ClusterStatus) bool { return v.Region == "" })
}

// ofLeader returns the view of the region that takes writes.
func (all views) ofLeader() (admin.ClusterStatus, error) {
	i := slices.IndexFunc(all, func(v admin.ClusterStatus) bool { return v.Own().Writable })
	if i < 0 {
		return admin.ClusterStatus{}, errors.New("no region takes writes")
	}
	return all[i], nil
}

// of returns a region's view, which is empty if it has not answered.
func (all views) of(region string) admin.ClusterStatus {
	if i := slices.IndexFunc(all, func(v admin.ClusterStatus) bool { return v.Region == region }); i >= 0 {
		return all[i]
	}
	return admin.ClusterStatus{}
}

// stateIn returns a region's state in a view.
func stateIn(v admin.ClusterStatus, region string) admin.RegionStatus {
	v.Region = region
	return v.Own()
}

// Successor tells whether a region is ready to take over leadership.
type Successor struct {
	Region string

	leader string
	goal   paxosgroup.Slot // chosen when that leader was first seen
}

// Unready returns why the leader would refuse a transfer, given its view of all regions; nil if it would not, or if
// the region leads already. A region learns that it needs a repair only when it meets the leader's term in the log, so
// it must also have applied what was chosen at the first call.
func (s *Successor) Unready(leader string, v admin.ClusterStatus) error {
	own, r := stateIn(v, leader), stateIn(v, s.Region)
	if !own.Writable {
		return fmt.Errorf("%s takes no writes", leader)
	}
	if s.leader != leader {
		s.leader, s.goal = leader, own.Chosen
	}
	switch {
	case leader == s.Region:
		return nil
	case !r.Reachable || !r.Healthy || r.State != admin.StateFollowing:
		return fmt.Errorf("%s sees it as %s: %s", leader, r.State, r.Health)
	case r.Unfit != "":
		return errors.New(r.Unfit)
	case r.Leader != leader:
		return fmt.Errorf("it follows %q, and %s leads", r.Leader, leader)
	case r.Applied < s.goal:
		return fmt.Errorf("it has applied slot %d of %d", r.Applied, s.goal)
	case r.Kind != config.KindVoter:
		return fmt.Errorf("it is a %s", r.Kind)
	}
	for _, m := range v.Members {
		if m.Region == s.Region && (m.ReplicaID != r.ReplicaID || m.Kind != config.KindVoter) {
			return fmt.Errorf("it is replica %d, and %s counts replica %d as a %s", r.ReplicaID, leader, m.ReplicaID, m.Kind)
		}
	}
	return nil
}

// awaitSuccessor waits until a region is ready to lead a shard, and reaches enough voters to be elected.
func (c *Cluster) awaitSuccessor(shard, region string) {
	c.t.Helper()
	s := Successor{Region: region}
	c.Eventually(time.Minute, region+" is ready to lead "+shard, func(ctx context.Context) error {
		all := c.views(ctx, shard)
		leader, err := all.ofLeader()
		if err != nil {
			return err
		}
		if err := s.Unready(leader.Region, leader); err != nil || leader.Region == region {
			return err
		}
		var voters []string
		for _, v := range all {
			own := v.Own()
			votes := own.Kind == config.KindVoter || own.Kind == config.KindWitness
			if votes && own.Leader == leader.Region && stateIn(v, region).Reachable && stateIn(all.of(region), v.Region).Reachable {
				voters = append(voters, v.Region)
			}
		}
		if len(voters) < leader.Phase1 {
			return fmt.Errorf("it needs %d promises, and is in touch with %v", leader.Phase1, voters)
		}
		return nil
	})
}

// awaitLeaders waits until main's leader can coordinate a command: it reaches the regions that run, has raised the
// log level of a new cluster, and knows which region takes the writes of each shard. It does not wait for the
// other regions' databases, so that a command may meet a repair.
func (c *Cluster) awaitLeaders() {
	c.t.Helper()
	c.Eventually(time.Minute, "a leader for each shard", func(ctx context.Context) error {
		main, err := c.views(ctx, admin.MainShard).ofLeader()
		if err != nil {
			return err
		}
		for _, r := range c.Status(ctx).Regions {
			listed := slices.ContainsFunc(main.Regions, func(s admin.RegionStatus) bool { return s.Name == r.Region && s.Standing == "" })
			if seen := stateIn(main, r.Region); listed && r.SidecarPID != 0 && !r.Partitioned && !seen.Reachable {
				return fmt.Errorf("%s does not reach %s: %s", main.Region, r.Region, seen.Health)
			}
		}
		return c.shardsUnled(ctx, main.Region)
	})
}

// shardsApart returns the secondary shards that have logs of their own, in the view of a region.
func (c *Cluster) shardsApart(ctx context.Context, region string) ([]*adminpb.Shard, error) {
	r, err := c.desc.Region(region)
	if err != nil {
		return nil, err
	}
	conn, err := c.dialAdmin(r)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	list, err := adminpb.NewShardsClient(conn).List(ctx, &adminpb.ShardListRequest{})
	return slices.DeleteFunc(list.GetShards(), func(s *adminpb.Shard) bool { return s.Name == admin.MainShard || !s.Apart }), err
}

// awaitPreferred waits until no shard will go back to its preferred region any more, in the view of a region.
// Main stays where it is, because the sandbox does not set leader_hand_back.
func (c *Cluster) awaitPreferred(region string) {
	c.t.Helper()
	c.Eventually(time.Minute, "each shard in its preferred region", func(ctx context.Context) error {
		shards, err := c.shardsApart(ctx, region)
		if err != nil {
			return err
		}
		for _, shard := range shards {
			if shard.PreferredLeader != "" && shard.Leader != shard.PreferredLeader {
				return fmt.Errorf("%q leads shard %s, which prefers %s", shard.Leader, shard.Name, shard.PreferredLeader)
			}
			for _, v := range c.views(ctx, shard.Name) { // The former leader ends sessions until it follows.
				if state := v.Own().State; v.Region != shard.Leader && state != admin.StateFollowing && state != admin.StateGateway {
					return fmt.Errorf("%s is %s in shard %s", v.Region, state, shard.Name)
				}
			}
		}
		return c.shardsUnled(ctx, region)
	})
}

// awaitApplied waits until a region has applied all that is chosen in a shard's log. No client may write meanwhile.
func (c *Cluster) awaitApplied(region, shard string) {
	c.t.Helper()
	c.Eventually(time.Minute, region+" has applied the log of "+shard, func(ctx context.Context) error {
		leader, err := c.views(ctx, shard).ofLeader()
		if err != nil || leader.Region == region {
			return err
		}
		if applied, chosen := stateIn(leader, region).Applied, leader.Own().Chosen; applied < chosen {
			return fmt.Errorf("it is at slot %d of %d", applied, chosen)
		}
		return nil
	})
}

// shardsUnled returns an error unless each shard with a log of its own takes writes where a region believes it to.
func (c *Cluster) shardsUnled(ctx context.Context, region string) error {
	r, err := c.desc.Region(region)
	if err != nil {
		return err
	}
	shards, err := c.shardsApart(ctx, region)
	if err != nil {
		return err
	}
	for _, shard := range shards {
		view, err := c.view(ctx, r, shard.Name)
		if err != nil {
			return err
		}
		if !stateIn(view, shard.Leader).Writable {
			return fmt.Errorf("%s believes that %q leads shard %s, which takes no writes there", region, shard.Leader, shard.Name)
		}
	}
	return nil
}
