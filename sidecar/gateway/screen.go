package gateway

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/graph"
	"quorate/sidecar/gateway/reach"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/standby"
	"quorate/sidecar/gateway/tracker"
)

// screen has a session on listen.postgres_read refused what a follower would answer wrongly. It implements tracker.Screen and
// standby.Session. The tracker calls it under the session's mu.
type screen struct {
	gateway *Gateway
	session *session
}

func (s screen) hazards() standby.Hazards {
	if routines := s.session.database.routines.Load(); routines != nil {
		return routines.Hazards()
	}
	return standby.Hazards{}
}

// OnlyWords implements tracker.Screen.
func (s screen) OnlyWords() bool { return s.hazards().None() }

// Judge implements tracker.Screen.
func (s screen) Judge(works []sqltext.Work) []byte { return s.hazards().Judge(works, s) }

// Leads implements standby.Session. While no leader is known, the last one counts.
func (s screen) Leads(schema string) bool {
	shard := routing.MainShard
	if s.session.database.id == 0 { // only the first database has shards
		shard, _ = s.gateway.leaders.ShardOf(routing.Place{Schema: schema})
	}
	leader, _, _ := s.gateway.leaders.Get(shard)
	return leader.Region == s.gateway.cfg.Region.Region
}

// LeadsShards implements standby.Session.
func (s screen) LeadsShards() (some, all bool) {
	regions, _, _ := s.gateway.leaders.Regions()
	some = slices.Contains(regions, s.gateway.cfg.Region.Region)
	return some, some && (len(regions) == 1 || s.session.database.id != 0 && s.Leads(""))
}

// ChoseLevel implements standby.Session.
func (s screen) ChoseLevel() bool { return s.session.choseLevel() }

// Paths implements standby.Session.
func (s screen) Paths(works []sqltext.Work) []*graph.Path {
	if world, placement := s.session.world(); placement != nil {
		return s.session.reading.crossing.statements.Paths(world, works)
	}
	return nil
}

// A request on listen.postgres waits until its server has caught up in the other shards that it reads, unless the session has
// chosen a level. Package reach says which these are, and what must be refused. That needs the session's search path.
// A session on listen.postgres_read gets its path in the same way, but only while a name that a follower may refuse is ambiguous, or
// once the session may use SERIALIZABLE.
// See docs/decisions/gateway.md#reads.

// crossing is what a session needs for that. session.mu guards it.
type crossing struct {
	statements *reach.Session // nil: nothing depends on the search path
	midway     bool           // the client has sent something while that was nil
	reached    bool           // a request that the server has not answered reads other shards

	serializable bool // the session is on listen.postgres_read, and has begun with that default
}

// world returns what the reach of the session's statements depends on now. The placement is nil if nothing depends on the
// search path. The caller holds mu.
func (s *session) world() (world reach.World, placement *routing.Placement) {
	c, g := s.reading.crossing, s.reading.gateway
	switch {
	case c == nil:
		return world, nil
	case s.request.Writes:
		if now := g.leaders.Placement(); now.Sharded {
			world, placement = reach.World{Graph: s.database.newestGraph(), LogOf: now.LogOf, Own: now.LogAt(s.place), Waits: !s.choseLevel()}, now
		}
	default:
		world, placement = s.readerWorld()
	}
	if placement == nil {
		c.statements = nil
	} else if c.statements == nil {
		c.statements = reach.NewSession(s.track, c.midway)
		if !s.request.Writes && !s.track.Quiet() { // The message that names SERIALIZABLE may follow a BEGIN that has no answer yet.
			c.statements.Settle(tracker.InBlock)
		}
	}
	return world, placement
}

// readerWorld is world for a session on listen.postgres_read, which waits for no shard.
func (s *session) readerWorld() (reach.World, *routing.Placement) {
	g, here := s.reading.gateway, screen{s.reading.gateway, s}
	world := reach.World{Reader: true, LogOf: func(string) string { return "" }, Ambiguous: here.hazards().Ambiguous()}
	serializable := s.reading.crossing.serializable || s.track.Usage().NamesSerializable
	if len(world.Ambiguous) == 0 && !serializable {
		return reach.World{}, nil
	}
	some, all := here.LeadsShards()
	if all {
		return reach.World{}, nil
	}
	if survey := s.database.routines.Load(); survey != nil {
		world.Graph = survey.Graph()
	}
	if world.Follows = !some || s.database != g.first; serializable && !world.Follows {
		world.LogOf = func(schema string) string {
			if here.Leads(schema) {
				return world.Own
			}
			return "a log that another region leads"
		}
	}
	return world, g.leaders.Placement()
}

// guard is the session's tracker.Guard.
func (s *session) guard(m tracker.Message) []byte {
	world, placement := s.world()
	if placement == nil {
		s.reading.crossing.midway = true
		return nil
	}
	return s.reading.crossing.statements.Sent(world, m)
}

// plan returns what must happen before the server gets p. The placement is nil if nothing must. The caller holds mu.
func (s *session) plan(p []byte) (reach.Plan, *routing.Placement) {
	world, placement := s.world()
	if placement == nil {
		return reach.Plan{}, nil
	}
	c := s.reading.crossing
	if s.track.Quiet() {
		c.statements.Settle(s.track.Status())
		c.reached = false
	}
	switch {
	case !s.request.Writes:
		return reach.Plan{Asks: c.statements.Plan(world, s.track.Ahead(p)).Asks}, placement
	case !placement.Apart:
		return reach.Plan{}, nil
	}
	return c.statements.Plan(world, s.track.Ahead(p)), placement
}

// cross is the part of refresh that concerns the shards which p reaches. The caller holds mu, which is free meanwhile.
func (s *session) cross(p []byte) (fresh, waited bool) {
	r, b, since := s.reading, s.backend, time.Now()
	surveyed, asked, blind, caughtUp := false, false, false, false
	for {
		plan, placement := s.plan(p)
		if placement == nil {
			return true, waited
		}
		part := share{logs: plan.Logs, placement: placement.Digest}
		if plan.All || plan.Names && blind {
			part = share{}
		}
		needed := s.request.Writes && !caughtUp && (len(plan.Logs) > 0 || part.whole()) && !s.choseLevel()
		switch {
		case plan.Names && !surveyed && r.gateway.surveyIsBehind(s.database):
			surveyed, waited = true, true
			if !s.outside(func(ctx context.Context) { blind = !r.gateway.resurvey(ctx, s.database, surveyedWithin) }) {
				return false, true
			}
		case plan.Asks && !asked && !(needed && plan.Repeatable && s.track.Status() != tracker.Idle): // the question would take the snapshot
			if asked = true; !s.learnPath() {
				return false, waited
			}
		case needed:
			r.crossing.reached = true
			fresh, long := s.catchUpSince(since, part, level{})
			if caughtUp, waited = true, waited || long; !fresh || !plan.Asks {
				return fresh, waited
			}
		default:
			return true, waited
		}
		if s.backend != b {
			return false, waited
		}
	}
}

// learnPath asks the server for the search path and the default isolation level, unless it is in the middle of a request. It
// reports whether the request need not be admitted again. The caller holds mu, which is free meanwhile.
func (s *session) learnPath() bool {
	b := s.backend
	if s.await(s.flow.LevelIsSettled); !s.flow.MayAsk(s.position()) || s.backend != b {
		return false
	}
	if !s.track.Settled() || s.reading.crossing.statements == nil {
		return true
	}
	before, _ := s.world()
	rows, known := s.askServer(reach.Question, 3)
	if statements := s.reading.crossing.statements; known && statements != nil {
		statements.Settle(s.track.Status())
		statements.Learn(before, rows)
	}
	return known
}

const everyServer = "Run it on the server of every region, or the next leader will not have the change."

// oneServer implements tracker.Warner for a session. The tracker calls it under the session's mu.
type oneServer struct {
	session         *session
	ownRole         func(name string) bool // nil: none is known
	replicatesRoles bool
}

// OwnRole implements tracker.Warner.
func (w oneServer) OwnRole(name string) bool {
	return w.ownRole != nil && w.ownRole(cmp.Or(name, w.session.request.Parameters["user"]))
}

// Warning implements tracker.Warner.
func (w oneServer) Warning(tag []byte, ownPassword bool) []byte {
	var message, hint string
	switch string(tag) {
	case "ALTER SYSTEM":
		hint = everyServer + " paxosctl doctor names settings that differ."
	case "CREATE TABLESPACE", "ALTER TABLESPACE", "DROP TABLESPACE":
		hint = everyServer
	case "REINDEX":
		hint = "Each region has its own indexes. Run it on the server of every region that needs it."
	case "ALTER ROLE", "CREATE ROLE", "DROP ROLE", "GRANT ROLE", "REVOKE ROLE":
		switch {
		case !w.replicatesRoles:
			hint = everyServer + " Roles are not replicated, because replicate_roles is false."
		case ownPassword && string(tag) == "ALTER ROLE":
			message = "the password changes on the server of region %s, but not all regions follow it"
			hint = "A region keeps its own password of a role if its sidecar logs in with that, or if it lists superuser_password in postgres.intended_differences. " +
				"Set the password on those servers too, or they will accept the old one."
		}
	}
	if hint == "" {
		return nil
	}
	message = cmp.Or(message, string(tag)+" changes only the server of region %s")
	warning, _ := (&pgproto3.NoticeResponse{Severity: "WARNING", SeverityUnlocalized: "WARNING", Code: refusal.CodeWarning,
		Message: fmt.Sprintf(message, w.session.backend.Region), Hint: hint}).Encode(nil) // only a message of gigabytes fails
	return warning
}
