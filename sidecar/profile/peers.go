package profile

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"quorate/sidecar/profile/profilepb"
	"quorate/tick"
)

// redialAfter is the pause before a region is asked again, and between two looks at the list of regions.
const redialAfter = 2 * time.Second

// watchAll watches every region that is or becomes one of the others, until ctx ends.
func (k *Keeper) watchAll(ctx context.Context) {
	var watching sync.WaitGroup
	defer watching.Wait()
	watched := map[string]context.CancelFunc{}
	for ctx.Err() == nil {
		others := k.cfg.Others()
		for region, stop := range watched {
			if !slices.Contains(others, region) {
				stop()
				delete(watched, region)
			}
		}
		for _, region := range others {
			if watched[region] == nil {
				ctx, stop := context.WithCancel(ctx)
				watched[region] = stop
				watching.Go(func() { k.watch(ctx, region) })
			}
		}
		_ = tick.Wait(ctx, redialAfter)
	}
}

// watch keeps the profile of a region for as long as that region answers.
func (k *Keeper) watch(ctx context.Context, region string) {
	for ctx.Err() == nil {
		err := k.watchOnce(ctx, region)
		k.set(region, nil)
		k.cfg.Logger.Debug("region sends no profile", "peer_region", region, "err", err)
		_ = tick.Sleep(ctx, redialAfter)
	}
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
