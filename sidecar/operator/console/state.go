package console

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"

	"quorate/sidecar/operator/console/consolepb"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/diagnosis"
)

// activityWithin is how long a region may take to report its commits: as long as for its status.
const activityWithin = 700 * time.Millisecond

// state is what the page shows live.
type state struct {
	admin.ClusterStatus
	Source   string   `json:"source"`   // the region that answers
	MayFail  int      `json:"may_fail"` // regions, before writes stop; negative: too many have
	Unwell   []string `json:"unwell"`   // the regions that need attention
	Shards   []shard  `json:"shards"`
	Activity activity `json:"activity"`
	Feed     *feed    `json:"feed"` // nil: not enabled
	Events   []event  `json:"events"`
}

type shard struct {
	Name      string   `json:"name"`
	Schemas   []string `json:"schemas"`
	Folded    bool     `json:"folded"`
	Leader    string   `json:"leader"`
	Preferred string   `json:"preferred"`
	Chosen    uint64   `json:"chosen"`
	Applied   uint64   `json:"applied"` // in the region that answers
}

// feed is the position of main's change feed.
type feed struct {
	Known     bool   `json:"known"`
	Published uint64 `json:"published"`
	Chosen    uint64 `json:"chosen"`
}

func (c *Console) state(ctx context.Context) (state, error) {
	var activities map[string]*consolepb.ActivityReply
	var asking sync.WaitGroup
	asking.Go(func() {
		activities = askRegions(ctx, c, activityWithin, func(ctx context.Context, conn *grpc.ClientConn) (*consolepb.ActivityReply, error) {
			return consolepb.NewConsoleClient(conn).Activity(ctx, &consolepb.ActivityRequest{})
		})
		activities[c.cfg.Region] = activityOf(c.cfg.Commits(), time.Now())
	})
	status, err := c.cfg.Status(ctx, true)
	asking.Wait()
	if err != nil {
		return state{}, err
	}
	s := state{ClusterStatus: status, Source: c.cfg.Region, MayFail: diagnosis.QuorumOf(status, nil).Spare(), Shards: []shard{}, Activity: merge(activities)}
	s.Condition, s.Events = diagnosis.ConditionOf(status), c.cfg.Events.list()
	s.Unwell = []string{}
	for _, r := range status.Regions {
		if diagnosis.NeedsAttention(r) {
			s.Unwell = append(s.Unwell, r.Name)
		}
	}
	listed, _ := c.cfg.Shards(ctx, &adminpb.ShardListRequest{}) // none before the region has joined, as its health says
	for _, l := range listed.GetShards() {
		one := shard{Name: l.GetName(), Schemas: l.GetSchemas(), Folded: !l.GetApart() && l.GetName() != admin.MainShard,
			Leader: l.GetLeader(), Preferred: l.GetPreferredLeader(), Chosen: l.GetChosen(), Applied: l.GetApplied()}
		if one.Folded || one.Name == admin.MainShard {
			one.Leader = status.Leader // all regions were asked for it
		}
		s.Shards = append(s.Shards, one)
	}
	if c.cfg.Feed {
		s.Feed = &feed{}
		for _, r := range status.Regions {
			if r.Name == status.Leader && r.Reachable && r.FeedNext > 0 {
				s.Feed = &feed{Known: true, Published: uint64(r.FeedNext - 1), Chosen: uint64(r.Chosen)}
			}
		}
	}
	return s, nil
}
