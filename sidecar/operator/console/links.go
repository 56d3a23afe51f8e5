package console

import (
	"context"

	"google.golang.org/grpc"

	"quorate/sidecar/operator/console/consolepb"
)

// linkView is one direction between two regions, as the sender's kernel knows it.
type linkView struct {
	BytesPerSecond float64 `json:"bytes_per_second"`
	Loss           float64 `json:"loss"` // a share of the packets
	Full           bool    `json:"full"`
	DropsLarge     bool    `json:"drops_large_packets"`
	Algorithm      string  `json:"algorithm"`
}

func (c *Console) ownLinks() *consolepb.LinksReply {
	reply := &consolepb.LinksReply{Links: map[string]*consolepb.Link{}}
	for _, region := range c.cfg.Regions() {
		if region != c.cfg.Region && c.cfg.Link != nil {
			s := c.cfg.Link(region)
			reply.Links[region] = &consolepb.Link{BytesPerSecond: s.Rate, Loss: s.Loss, Full: s.Full, DropsLarge: s.DropsLarge, Algorithm: s.Algorithm}
		}
	}
	return reply
}

// Links implements consolepb.ConsoleServer.
func (s peerService) Links(context.Context, *consolepb.LinksRequest) (*consolepb.LinksReply, error) {
	return s.console.ownLinks(), nil
}

// links returns the links by the region that sends, and the one that receives.
func (c *Console) links(ctx context.Context) (map[string]map[string]linkView, error) {
	replies := askRegions(ctx, c, measureWithin, func(ctx context.Context, conn *grpc.ClientConn) (*consolepb.LinksReply, error) {
		return consolepb.NewConsoleClient(conn).Links(ctx, &consolepb.LinksRequest{})
	})
	replies[c.cfg.Region] = c.ownLinks()
	all := map[string]map[string]linkView{}
	for from, r := range replies {
		all[from] = map[string]linkView{}
		for to, l := range r.GetLinks() {
			all[from][to] = linkView{l.GetBytesPerSecond(), l.GetLoss(), l.GetFull(), l.GetDropsLarge(), l.GetAlgorithm()}
		}
	}
	return all, nil
}
