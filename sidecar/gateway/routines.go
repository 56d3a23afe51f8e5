package gateway

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
	"quorate/sidecar/gateway/state"
	"quorate/sidecar/postgres/activity"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/tick"
)

// routinesEvery is how often this region's database is asked whether a routine has changed, while its catalogs change.
const routinesEvery = time.Second

// routineSearch surveys the routines of a database again only when one has changed.
type routineSearch struct {
	sharded bool // the survey is to find what statements reach
	digest  [][]string
	found   *state.Survey
}

func (s *routineSearch) find(ask state.Asker) (*state.Survey, error) {
	question, survey := state.RoutinesDigest, state.SurveyRoutines
	if s.sharded {
		question, survey = state.ReachDigest, state.SurveyReach
	}
	digest, err := ask(question) // first, so that a change during the survey leads to another
	if err != nil {
		return nil, err
	}
	if !slices.EqualFunc(digest, s.digest, slices.Equal) {
		found, err := survey(ask)
		if err != nil {
			return nil, err
		}
		// A table can get its former name back, and with it the former digest. So a survey that a change has
		// crossed is kept under none.
		after, err := ask(question)
		if err != nil {
			return nil, err
		}
		if s.digest, s.found = digest, found; !slices.EqualFunc(digest, after, slices.Equal) {
			s.digest = nil
		}
	}
	return s.found, nil
}

// watchRoutines follows the routines of a database in this region's server, until ctx ends.
func (g *Gateway) watchRoutines(ctx context.Context, d *database) {
	defer d.served.Indifferent.Store(false)
	session := pgsession.OnDemand{Connect: func(ctx context.Context) (*pgx.Conn, error) { return g.local.Connect(ctx, d.id, purpose.Notifications) }}
	defer session.Close()
	var search routineSearch
	changes := routineChanges{catalogs: g.cfg.Database.Catalogs.DueWithin(activity.ScanSkippedMax), writes: g.cfg.Database.GaugeOf(d.id).DueWithin(activity.RestMax)}
	for period, awaited := routinesEvery, d.id != 0; ; awaited = false {
		if !awaited && d.awaitTick(ctx, period) && search.found != nil && !changes.due() {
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
			if err = g.surveyRoutines(ctx, d, &session, &search); err != nil {
				session.Close()
				search = routineSearch{}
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

func (g *Gateway) surveyRoutines(ctx context.Context, d *database, session *pgsession.OnDemand, search *routineSearch) error {
	conn, err := session.Conn(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, askWithin)
	defer cancel()
	search.sharded = d == g.first && g.leaders.Placement().Sharded
	found, err := search.find(state.AskerOf(ctx, conn))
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
