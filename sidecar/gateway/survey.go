package gateway

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/replication/pgsession"
	"quorate/sidecar/gateway/graph"
	"quorate/sidecar/gateway/reach/reachpb"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/state"
	"quorate/sidecar/postgres/activity"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/tick"
)

// routinesEvery is how often this region's database is asked what has changed, while its catalogs change.
const routinesEvery = time.Second

// watchRoutines follows the routines of a database in this region's server, until ctx ends.
func (g *Gateway) watchRoutines(ctx context.Context, d *database) {
	defer d.served.Indifferent.Store(false)
	session := pgsession.OnDemand{Connect: func(ctx context.Context) (*pgx.Conn, error) { return g.local.Connect(ctx, d.id, purpose.Notifications) }}
	defer session.Close()
	var watch *state.Watch // nil: the last attempt has failed, or there was none
	changes := routineChanges{catalogs: g.cfg.Database.Catalogs.DueWithin(activity.ScanSkippedMax), writes: g.cfg.Database.GaugeOf(d.id).DueWithin(activity.RestMax)}
	for period, awaited := routinesEvery, d.id != 0; ; awaited = false {
		if !awaited && d.awaitTick(ctx, period) && watch != nil && !changes.due() {
			if d.id != 0 {
				session.CloseIfUnused(pgsession.RestAfter)
			}
			period = tick.Idle // makes up for the time until a change is found in the WAL
			continue
		}
		period = routinesEvery
		var err error
		schema := g.schemaChanges()
		if g.leaders.Joined() != nil && ctx.Err() == nil {
			watch = cmp.Or(watch, &state.Watch{})
			if err = g.surveyRoutines(ctx, d, &session, watch); err != nil {
				session.Close()
				watch = nil
			}
		}
		d.schema.failed.Store(err != nil)
		d.schema.surveyed(schema)
		if d.noteSurveyed(); ctx.Err() != nil {
			return
		}
		if err != nil {
			g.cfg.Logger.Debug("cannot survey the routines of the database", "database", d.id, "err", err)
		}
	}
}

// routineChanges tells whether the routines of one database may have changed since the last survey.
type routineChanges struct {
	catalogs func() bool // some database's have changed, or that change may not be visible yet
	writes   func() bool // rows of this database have
	written  bool        // since all changes of catalogs were last known to be visible
}

func (c *routineChanges) due() bool {
	c.written = c.writes() || c.written
	c.written = c.catalogs() && c.written
	return c.written
}

func (g *Gateway) surveyRoutines(ctx context.Context, d *database, session *pgsession.OnDemand, watch *state.Watch) error {
	conn, err := session.Conn(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, askWithin)
	defer cancel()
	found, err := watch.Survey(state.AskerOf(ctx, conn))
	if err != nil {
		return err
	}
	g.learnListeners(d, found.Listeners(), true)
	g.learnChangers(d, found)
	d.served.Indifferent.Store(!found.SeesProtocol())
	return nil
}

// learnChangers takes a survey of this region's routines. The next leader knows nothing of a routine that has been
// dropped or replaced, nor of the former name of a table, so the sessions that may have been changed by one are marked now.
func (g *Gateway) learnChangers(d *database, now *state.Survey) {
	defer d.routines.Store(now) // until then a recovery asks the last one
	last := d.routines.Load()
	if last == now {
		return
	}
	if d.served.TellChangers(now.WrittenChangers()); last == nil {
		return
	}
	gone := last.ChangersBefore(now)
	for _, s := range g.sessions.with(d) {
		s.mu.Lock()
		if k := s.keeping; k != nil && k.formerChanger == "" {
			k.formerChanger = gone.Changer(&s.track.Usage().Calls)
		}
		if s.transit.formerSetter == "" {
			s.transit.formerSetter = gone.Setter(&s.track.Usage().Calls)
		}
		s.mu.Unlock()
	}
}

// A survey is repeated each second while catalogs change. A new session in a follower does not rely on that, and nor does a request
// beside shards: after a schema change it has the survey repeated at once, and waits for it.

// FollowSchema gives the gateway a count that rises before this region shows a schema change.
func (g *Gateway) FollowSchema(changes func() uint64) { g.countSchemaChanges.Store(&changes) }

// schemaChanges also counts the first shard, so that the first requests beside shards have a new survey.
func (g *Gateway) schemaChanges() uint64 {
	changes := g.leaders.Placement().Begun
	if count := g.countSchemaChanges.Load(); count != nil {
		changes += (*count)()
	}
	return changes
}

// surveyedSchema says which schema changes the last survey of a database has followed. The zero value has followed none.
type surveyedSchema struct {
	failed atomic.Bool // the last attempt has, so the last survey may be of any age

	mu      sync.Mutex
	changes uint64        // the count when the last attempt began
	ended   chan struct{} // is closed when the next one ends; nil: no session waits
	wanted  chan struct{} // holds a token when a session waits
}

func (s *surveyedSchema) requests() chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.wanted == nil {
		s.wanted = make(chan struct{}, 1)
	}
	return s.wanted
}

// surveyed takes the count with which an attempt has begun.
func (s *surveyedSchema) surveyed(changes uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ended != nil {
		close(s.ended)
	}
	s.changes, s.ended = changes, nil
}

// behind returns nil if the last attempt has begun after so many changes, and otherwise a channel that the next one closes.
func (s *surveyedSchema) behind(changes uint64) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.changes >= changes {
		return nil
	}
	if s.ended == nil {
		s.ended = make(chan struct{})
	}
	return s.ended
}

// awaitTick reports whether the period has passed. It has not if a session wants a survey, or if ctx has ended.
func (d *database) awaitTick(ctx context.Context, period time.Duration) bool {
	select {
	case <-tick.After(period):
		return true
	case <-d.schema.requests():
	case <-ctx.Done():
	}
	return false
}

// awaitSurvey is resurvey for a new session in a follower, which waits as long as a read waits for a newer database.
func (g *Gateway) awaitSurvey(ctx context.Context, d *database) {
	if !g.leaders.LeadsAll(g.cfg.Region.Region) {
		g.resurvey(ctx, d, freshWithin)
	}
}

// surveyIsBehind reports whether resurvey has something to wait for.
func (g *Gateway) surveyIsBehind(d *database) bool {
	return g.cfg.Database != nil && d.schema.behind(g.schemaChanges()) != nil
}

// resurvey waits for a survey that has begun after the last schema change, and reports whether there is one.
func (g *Gateway) resurvey(ctx context.Context, d *database, within time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	for changes := g.schemaChanges(); ctx.Err() == nil; {
		ended := d.schema.behind(changes)
		if ended == nil {
			return true
		}
		select {
		case d.schema.requests() <- struct{}{}:
		default:
		}
		select {
		case <-ended:
		case <-ctx.Done():
		}
	}
	return false
}

// A region without a database cannot survey it. Beside shards it borrows the graph of main's leader, where the schema changes first.

const (
	// borrowedBytesMax bounds the rows of a graph.
	borrowedBytesMax = 256 << 20
	// borrowedFor is how long a graph counts while main has a leader that does not confirm it.
	borrowedFor = 30 * time.Second
)

// newestGraph returns the graph of a database; nil: there is none.
func (d *database) newestGraph() *graph.Graph {
	if survey := d.routines.Load(); survey != nil && !d.schema.failed.Load() {
		return survey.Graph()
	}
	return d.borrowed.Load()
}

// lender implements reachpb.MapsServer.
type lender struct {
	reachpb.UnimplementedMapsServer
	gateway *Gateway
}

// Get implements reachpb.MapsServer.
func (l lender) Get(ctx context.Context, r *reachpb.GetRequest) (*reachpb.Map, error) {
	g := l.gateway
	current := g.resurvey(ctx, g.first, surveyedWithin)
	found := g.first.newestGraph()
	if !current || found == nil {
		return nil, status.Error(codes.Unavailable, "the database is not surveyed yet")
	}
	if found.Digest() == r.Known {
		return &reachpb.Map{Digest: r.Known}, nil
	}
	return &reachpb.Map{Digest: found.Digest(), Fields: found.Fields()}, nil
}

// awaitBorrower reports whether another region has asked for a graph before ctx has ended. Until then a region without ports needs no survey.
func (g *Gateway) awaitBorrower(ctx context.Context) bool {
	select {
	case <-g.first.schema.requests():
		return true
	case <-ctx.Done():
		return false
	}
}

// borrowGraphs keeps the borrowed graph up to date, until ctx ends.
func (g *Gateway) borrowGraphs(ctx context.Context) {
	for confirmed := time.Now(); ctx.Err() == nil; {
		leader, known, moved := g.leaders.Get(routing.MainShard)
		placement := g.leaders.Placement()
		again := tick.After(routinesEvery)
		switch {
		case !placement.Sharded:
			g.first.borrowed.Store(nil)
			again = nil
		case !known, g.borrowGraph(ctx, leader) == nil:
			confirmed = time.Now()
		case time.Since(confirmed) > borrowedFor:
			g.first.borrowed.Store(nil)
		}
		select {
		case <-again:
		case <-moved:
		case <-placement.Changed():
		case <-ctx.Done():
		}
	}
}

func (g *Gateway) borrowGraph(ctx context.Context, leader routing.Leadership) error {
	conn, err := g.cfg.Peers.Conn(leader.Region)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, borrowedFor)
	defer cancel()
	defer context.AfterFunc(leader.Ctx, cancel)()
	request := &reachpb.GetRequest{}
	if last := g.first.borrowed.Load(); last != nil {
		request.Known = last.Digest()
	}
	lent, err := reachpb.NewMapsClient(conn).Get(ctx, request, grpc.MaxCallRecvMsgSize(borrowedBytesMax))
	if err == nil && lent.Digest != request.Known {
		g.first.borrowed.Store(graph.Of(lent.Fields, lent.Digest))
	}
	return err
}
