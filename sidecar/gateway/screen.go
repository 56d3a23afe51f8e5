package gateway

import (
	"slices"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/standby"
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
func (s screen) Judge(references []sqltext.Reference) []byte { return s.hazards().Judge(references, s) }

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
