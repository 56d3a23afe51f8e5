package cluster

import (
	"context"
	"fmt"
	"strings"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/fanout"
	"quorate/sidecar/status/health"
	"quorate/sidecar/status/machine"
	"quorate/tick"
)

// greetEvery is the interval between greetings, and between looks at the callers.
const greetEvery = time.Second

// Greeter greets the regions that seem cut off, and acts on the greetings of others.
type Greeter struct {
	Member *Member
	Main   ShardGroup
	Health *health.Board
}

// Run greets until ctx ends.
func (g *Greeter) Run(ctx context.Context) error {
	for tick.Wait(ctx, greetEvery) == nil {
		id, _ := g.Member.Current()
		st := g.Main.Group.Status()
		g.heed(id, st)
		g.greet(ctx, id, st.Membership)
	}
	return nil
}

// heed takes a newer record from a caller while no leader can bring it, and reports what the callers and the record say of this region.
func (g *Greeter) heed(id *Identity, st paxosgroup.Status) {
	e := g.Member.peers.Callers().Evidence(id, st.Membership.Epoch)
	if _, led := st.Membership.Member(st.Leader); led {
		e.Ahead = nil
	} else if err := g.Member.Directory.Take(id.ClusterID, e.newest); err != nil {
		g.Main.Log.Warn("cannot take the cluster record of a region that has called", "err", err)
	}
	g.Main.Peers.setStale(len(e.Ahead) > 0)
	cfg := g.Member.cfg
	g.Health.Set(health.Machine, machine.Check(machine.Machine{Region: cfg.Region, Kind: cfg.Own().Kind, DataDir: cfg.DataDir, Replica: int(id.ReplicaID)}, machine.Cluster{Record: cfg.Record()})...)
	g.Health.Set(health.Stale, health.Of(e.stale(), "paxosctl status # on one of these regions' machines"))
	if before := g.Health.Set(health.SecondCluster, health.Of(e.rivalry(), "systemctl disable --now quorate postgresql # on the machines of the cluster that is given up")); len(e.Rivals) > 0 && (len(before) == 0 || before[0].Text == "") {
		g.Main.Log.Error("regions of a second cluster with this name are calling", "peer_regions", e.Rivals)
	}
}

func (e Evidence) stale() string {
	if len(e.Ahead) == 0 {
		return ""
	}
	return fmt.Sprintf("this region may have missed a change of the members: it is called by %s. The cluster may be alive there, so do not recover here", strings.Join(e.Ahead, ", "))
}

func (e Evidence) rivalry() string {
	if len(e.Rivals) == 0 {
		return ""
	}
	return fmt.Sprintf("there are two clusters of this name, and neither gets the writes of the other: the second one has %s. Stop the one that is to be given up", strings.Join(e.Rivals, ", "))
}

func (g *Greeter) greet(ctx context.Context, id *Identity, members paxosgroup.Membership) {
	var cutOff []string
	for _, r := range g.Main.Peers.Latest(admin.RegionStatus{}, members).Regions {
		if r.Name != "" && (!r.Reachable || r.Leader == "") {
			cutOff = append(cutOff, r.Name)
		}
	}
	if len(cutOff) == 0 {
		return
	}
	fanout.Tell(ctx, cutOff, 2*greetEvery, func(ctx context.Context, region string) {
		conn, err := g.Main.Peers.Conn(region)
		if err != nil {
			return // a newer record has removed the region
		}
		// The status reports a region that does not answer.
		_, _ = sidecarpb.NewGreetingsClient(conn).Greet(ctx, &sidecarpb.Greeting{
			Cluster: id.Cluster, Region: id.Region, ClusterId: id.ClusterID, ReplicaId: uint32(id.ReplicaID), Membership: paxosgroup.EncodeMembership(members),
		})
	})
}
