package region

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"testing"

	"google.golang.org/grpc"

	"quorate/replication/catalog"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/verdict"
)

// levelOf answers as a region does whose database has a log level. It calls again at the second question.
type levelOf struct {
	sidecarpb.UnimplementedClusterServer
	level uint32
	asked chan struct{}
	again func()
}

func (l levelOf) Region(context.Context, *sidecarpb.RegionRequest) (*sidecarpb.RegionReply, error) {
	select {
	case l.asked <- struct{}{}:
	default:
		l.again()
	}
	return &sidecarpb.RegionReply{Region: "r2", LogLevel: l.level, LogLevelMax: catalog.LevelMax}, nil
}

// A region offers verdicts when it has a mark, and the level for tags is that of the founding, of its own database or of another region's.
func TestVerdictsNeedTheLevel(t *testing.T) {
	const below, enough = catalog.LevelTags - 1, catalog.LevelTags
	for _, tc := range []struct {
		kind                 string
		founding, own, other int
		offered              bool
	}{
		{config.KindVoter, 0, below, below, false}, {config.KindVoter, 0, enough, 0, true}, {config.KindVoter, 0, 0, enough, true},
		{config.KindWitness, 0, 0, below, false}, {config.KindWitness, 0, 0, enough, true},
		{config.KindGateway, 0, 0, below, false}, {config.KindGateway, 0, 0, enough, true},
		{config.KindGateway, below, 0, 0, false}, {config.KindGateway, enough, 0, 0, true},
	} {
		t.Run(fmt.Sprint(tc), func(t *testing.T) {
			t.Parallel()
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			server := grpc.NewServer()
			sidecarpb.RegisterClusterServer(server, levelOf{level: uint32(tc.other), asked: make(chan struct{}, 1), again: cancel})
			go func() { _ = server.Serve(l) }() // until Stop
			defer server.Stop()
			cfg := &config.Config{Region: "r1", Regions: []config.Region{{Name: "r1", Kind: tc.kind}, {Name: "r2", Kind: config.KindVoter, Peer: l.Addr().String()}}}
			access, err := cluster.NewAccess(cfg, slog.New(slog.DiscardHandler))
			if err != nil {
				t.Fatal(err)
			}
			clients := cluster.NewClients(cfg, access)
			defer clients.Close()
			r := New(Config{Shards: shard.Config{Region: cfg, Others: cluster.NewRegions(cfg, clients), Name: "main", Group: 1, Logger: slog.New(slog.DiscardHandler)}})
			r.logLevel = tc.own
			if err := r.awaitTags(ctx, tc.founding); err != nil {
				t.Fatal(err)
			}
			if r.Routes().Verdicts() != nil {
				t.Error("there is a judge without a mark")
			}
			r.shards.Judge().Advance([]verdict.Position{{Slot: 1}})
			if offered := r.Routes().Verdicts() != nil; offered != tc.offered {
				t.Errorf("there is a judge: %t", offered)
			}
		})
	}
}
