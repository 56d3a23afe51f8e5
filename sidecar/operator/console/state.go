package console

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"quorate/sidecar/operator/console/consolepb"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/outage"
)

// activityWithin is how long a region may take to report its commits: as long as for its status.
const activityWithin = 700 * time.Millisecond

// cutOffParameter names a region whose sidecar has told the proxy that it hears no leader. It may be repeated.
const cutOffParameter = "cut_off"

// state is what the page shows live.
type state struct {
	admin.ClusterStatus
	Source    string   `json:"source"`     // the region that answers
	MayFail   int      `json:"may_fail"`   // regions, before writes stop; negative: too many have
	Unwell    []string `json:"unwell"`     // the regions that need attention
	CutOff    []string `json:"cut_off"`    // those of them whose sidecars say so
	CouldLead []string `json:"could_lead"` // the regions that lead, or could now
	Shards    []shard  `json:"shards"`
	Activity  activity `json:"activity"`
	Feed      *feed    `json:"feed"` // nil: not enabled
	Events    []event  `json:"events"`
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

// stateHandler serves the state. Requests share what the regions have answered, and each is judged by itself.
func (c *Console) stateHandler() http.HandlerFunc {
	get := cached(200*time.Millisecond, c.state)
	return func(w http.ResponseWriter, r *http.Request) {
		s, err := get(r.Context())
		reply(w, s.judged(r.URL.Query()[cutOffParameter]), err)
	}
}

// judged returns the state with what follows from the status of its regions, and in plain words.
func (s state) judged(sayCutOff []string) state {
	s.Regions, s.Unwell, s.CutOff, s.CouldLead = slices.Clone(s.Regions), []string{}, []string{}, []string{}
	for i := range s.Regions {
		r := &s.Regions[i]
		r.Health, r.Comparison.Note = outage.Plain(r.Health), outage.Plain(r.Comparison.Note)
		if r.CutOff = !r.Reachable && slices.Contains(sayCutOff, r.Name); r.CutOff {
			s.CutOff = append(s.CutOff, r.Name)
		}
		if diagnosis.NeedsAttention(*r) {
			s.Unwell = append(s.Unwell, r.Name)
		}
		if r.CouldLead() {
			s.CouldLead = append(s.CouldLead, r.Name)
		}
	}
	s.Condition, s.MayFail = diagnosis.ConditionOf(s.ClusterStatus), diagnosis.QuorumOf(s.ClusterStatus, nil).Spare()
	return s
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
	s := state{ClusterStatus: status, Source: c.cfg.Region, Shards: []shard{}, Activity: merge(activities), Events: c.cfg.Events.list()}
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
