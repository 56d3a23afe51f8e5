package profile

import (
	"context"
	"time"

	"google.golang.org/grpc"

	"quorate/sidecar/checks/profile/profilepb"
	"quorate/sidecar/status/fanout"
)

// redialAfter is the pause before a region is asked again, and between two looks at the list of regions.
const redialAfter = 2 * time.Second

// watchAll keeps the profile of each other region for as long as that region answers, until ctx ends.
func (k *Keeper) watchAll(ctx context.Context) {
	fanout.Watch(ctx, k.cfg.Others, redialAfter, func(ctx context.Context, region string) {
		err := k.watchOnce(ctx, region)
		k.set(region, nil)
		k.cfg.Logger.Debug("region sends no profile", "peer_region", region, "err", err)
	})
}

func (k *Keeper) watchOnce(ctx context.Context, region string) error {
	conn, err := k.cfg.Dial(region)
	if err != nil {
		return err
	}
	stream, err := profilepb.NewProfilesClient(conn).Watch(ctx, &profilepb.WatchRequest{})
	for err == nil {
		var p *profilepb.Profile
		if p, err = stream.Recv(); err == nil {
			k.set(region, p)
		}
	}
	return err
}

// Register lets the other regions watch this one.
func (k *Keeper) Register(server *grpc.Server) {
	profilepb.RegisterProfilesServer(server, service{keeper: k})
}

type service struct {
	profilepb.UnimplementedProfilesServer
	keeper *Keeper
}

// Watch implements profilepb.ProfilesServer.
func (s service) Watch(_ *profilepb.WatchRequest, stream grpc.ServerStreamingServer[profilepb.Profile]) error {
	var sent *profilepb.Profile
	for {
		changed := s.keeper.Changed()
		if p := s.keeper.profile(s.keeper.cfg.Region); p != sent {
			if err := stream.Send(p); err != nil {
				return err
			}
			sent = p
		}
		select {
		case <-changed:
		case <-stream.Context().Done():
			return nil
		}
	}
}
