package profile

import (
	"context"
	"errors"
	"slices"
	"time"

	"quorate/replication/pgsession"
	"quorate/replication/preflight"
	"quorate/sidecar/checks/profile/profilepb"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/status/fanout"
)

// answerWithin bounds one question about a new database. All commits may be waiting for the answer.
const answerWithin = 1500 * time.Millisecond

// ObstacleElsewhere returns another region whose server cannot have a database, and the reason. The reason is nil if
// no region names one. A region that does not answer cannot prevent a database, as it cannot prevent a commit.
func (k *Keeper) ObstacleElsewhere(ctx context.Context, n preflight.Newcomer) (region string, _ *preflight.Obstacle) {
	connected := slices.DeleteFunc(k.cfg.Others(), func(region string) bool { return k.profile(region) == nil })
	request := &profilepb.Database{Collate: n.Collate, Ctype: n.Ctype, Provider: n.Provider, IcuRules: n.ICURules, Databases: uint32(n.Databases)}
	answers := fanout.Ask(ctx, connected, answerWithin, func(ctx context.Context, region string) (*profilepb.Obstacle, error) {
		conn, err := k.cfg.Dial(region)
		if err != nil {
			return nil, err
		}
		return profilepb.NewProfilesClient(conn).CheckDatabase(ctx, request)
	}).Again(ctx)
	for _, a := range answers.All {
		if a.Err != nil {
			k.cfg.Logger.Warn("it is not known whether a region's server can have a new database", "peer_region", a.Region, "err", a.Err)
		} else if a.Value.Code != "" {
			return a.Region, &preflight.Obstacle{Code: a.Value.Code, Reason: a.Value.Reason, Hint: a.Value.Hint}
		}
	}
	return "", nil
}

// CheckDatabase implements profilepb.ProfilesServer.
func (s service) CheckDatabase(ctx context.Context, d *profilepb.Database) (*profilepb.Obstacle, error) {
	server := s.keeper.cfg.Server
	if server == nil {
		return nil, errors.New("this region has no database")
	}
	conn, err := server.Connect(ctx, purpose.Databases)
	if err != nil {
		return nil, err
	}
	defer pgsession.Close(conn)
	o, err := preflight.Newcomer{Collate: d.Collate, Ctype: d.Ctype, Provider: d.Provider, ICURules: d.IcuRules, Databases: int(d.Databases)}.Obstacle(ctx, conn)
	if o == nil {
		return &profilepb.Obstacle{}, err
	}
	return &profilepb.Obstacle{Code: o.Code, Reason: o.Reason, Hint: o.Hint}, nil
}
