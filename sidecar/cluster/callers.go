package cluster

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/credentials"
)

// A region that was away may know none of today's members. Their calls are then the only sign that
// the cluster is alive.

const (
	// callCountsFor is how long a call is evidence. Members call about once a second.
	callCountsFor = 15 * time.Second
	// callersMax bounds Callers. Further names are not noted until a call has ceased to count.
	callersMax = 64
)

// call is what the latest calls of a region have shown.
type call struct {
	region  string
	at      time.Time
	greeted time.Time // zero: the region was refused, and has not said who it is; the rest is empty

	clusterID uint64
	replica   paxosgroup.ReplicaID
	members   paxosgroup.Membership
}

// Callers remembers the regions that have greeted this one, or were refused because it does not know them.
type Callers struct {
	sidecarpb.UnimplementedGreetingsServer
	cfg *config.Config

	mu    sync.Mutex
	calls map[string]call
}

func newCallers(cfg *config.Config) *Callers { return &Callers{cfg: cfg, calls: map[string]call{}} }

// Greet implements sidecarpb.GreetingsServer.
func (c *Callers) Greet(ctx context.Context, g *sidecarpb.Greeting) (*sidecarpb.Greeted, error) {
	members, err := paxosgroup.DecodeMembership(g.Membership)
	if err != nil || g.Cluster != c.cfg.Cluster || !credentials.ValidName(g.Region) {
		return nil, status.Errorf(codes.InvalidArgument, "this is no greeting from a region of cluster %s", c.cfg.Cluster)
	}
	if id, certified := credentials.Of(ctx); certified {
		if id.Region != g.Region {
			return nil, status.Errorf(codes.PermissionDenied, "the certificate belongs to %s, not to region %s", id, g.Region)
		}
		if err := CheckCertified(c.cfg, g.Region, credentials.CertificateOf(ctx)); err != nil {
			return nil, status.Error(codes.PermissionDenied, err.Error())
		}
	}
	now := time.Now()
	c.note(call{region: g.Region, at: now, greeted: now, clusterID: g.ClusterId, replica: paxosgroup.ReplicaID(g.ReplicaId), members: members})
	return &sidecarpb.Greeted{}, nil
}

// note keeps a call. A refused one does not replace a greeting that still counts.
func (c *Callers) note(latest call) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.calls, func(_ string, old call) bool { return latest.at.Sub(old.at) > callCountsFor })
	earlier, known := c.calls[latest.region]
	if latest.greeted.IsZero() && latest.at.Sub(earlier.greeted) <= callCountsFor {
		return
	}
	if known || len(c.calls) < callersMax {
		c.calls[latest.region] = latest
	}
}

// recent returns the calls that count, by the names of their regions.
func (c *Callers) recent() []call {
	c.mu.Lock()
	defer c.mu.Unlock()
	calls := slices.SortedFunc(maps.Values(c.calls), func(a, b call) int { return strings.Compare(a.region, b.region) })
	return slices.DeleteFunc(calls, func(x call) bool { return time.Since(x.at) > callCountsFor })
}

// Evidence is what calls say about the cluster that a region's own log cannot.
type Evidence struct {
	// Ahead are regions that know later members of this cluster, or of which this region has never heard.
	Ahead []string
	// Rivals belong to another cluster with this name, which goes on beside this one.
	Rivals []string

	newest paxosgroup.Membership // with a record that this region may take; zero: none
}

// Evidence judges the recent calls for a member whose log has main's membership of an epoch.
func (c *Callers) Evidence(id *Identity, epoch uint64) (e Evidence) {
	for _, x := range c.recent() {
		_, listed := Configured(c.cfg, x.region)
		left := !listed && (c.cfg.Record().HasHad(x.region) || id.Recovered.gaveUp(x.region))
		switch former, succeeded := id.Predecessor(x.clusterID); {
		case x.greeted.IsZero():
			if !listed && !left {
				e.Ahead = append(e.Ahead, x.region)
			}
		case x.clusterID == id.ClusterID:
			if x.members.Epoch <= epoch {
				continue
			}
			e.Ahead = append(e.Ahead, x.region)
			// A region that was shut out must not be able to write itself back into the record.
			if !left && x.members.Record != "" && x.members.Epoch > e.newest.Epoch {
				e.newest = x.members
			}
		case succeeded && former.ReplicasBelow == NobodyRetires: // it has missed an adoption, and joins again by itself
		case !succeeded || !former.Retires(x.replica):
			e.Rivals = append(e.Rivals, x.region)
		}
	}
	return e
}

// members returns the callers that take a sidecar without an identity for a region of their cluster.
func (c *Callers) members() (regions []string) {
	for _, x := range c.recent() {
		regions = append(regions, x.region)
	}
	return regions
}
