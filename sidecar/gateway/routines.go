package gateway

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
	"quorate/sidecar/activity"
	"quorate/sidecar/gateway/state"
	"quorate/sidecar/pgserver/purpose"
	"quorate/tick"
)

// routinesEvery is how often this region's database is asked whether a routine has changed, while its catalogs change.
const routinesEvery = time.Second

// routineSearch surveys the routines of a database again only when one has changed.
type routineSearch struct {
	digest [][]string
	found  *state.Survey
}

func (s *routineSearch) find(ask state.Asker) (*state.Survey, error) {
	digest, err := ask(state.RoutinesDigest) // first, so that a change during the survey leads to another
	if err != nil {
		return nil, err
	}
	if !slices.EqualFunc(digest, s.digest, slices.Equal) {
		found, err := state.SurveyRoutines(ask)
		if err != nil {
			return nil, err
		}
		// A table can get its former name back, and with it the former digest. So a survey that a change has
		// crossed is kept under none.
		after, err := ask(state.RoutinesDigest)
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
	var conn *pgx.Conn
	var search routineSearch
	due := g.cfg.Database.Catalogs.DueWithin(activity.ScanSkippedMax)
	for period, awaited := routinesEvery, d.id != 0; ; awaited = false {
		if !awaited && tick.Wait(ctx, period) == nil && conn != nil && !due() {
			period = tick.Idle // makes up for the time until a change is found in the WAL
			continue
		}
		period = routinesEvery
		var err error
		if conn == nil && g.leaders.Joined() != nil {
			conn, err = g.local.Connect(ctx, d.id, purpose.Notifications)
		}
		if conn != nil {
			within, cancel := context.WithTimeout(ctx, askWithin)
			var found *state.Survey
			if found, err = search.find(state.AskerOf(within, conn)); err == nil {
				g.learnListeners(d, found.Listeners(), true)
				g.learnChangers(d, found)
				d.served.Indifferent.Store(!found.SeesProtocol())
			} else {
				pgsession.Close(conn)
				conn, search = nil, routineSearch{}
			}
			cancel()
		}
		if d.noteSurveyed(); ctx.Err() != nil && conn == nil {
			return
		}
		if err != nil {
			g.cfg.Logger.Debug("cannot survey the routines of the database", "database", d.id, "err", err)
		}
	}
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
