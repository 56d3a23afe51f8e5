package neighbours

import (
	"fmt"
	"strings"
	"testing"

	"quorate/sidecar/host/config"
	"quorate/sidecar/status/site"
)

func TestOverlap(t *testing.T) {
	for pair, want := range map[[2]string]bool{
		{"127.0.0.1:7461", "127.0.0.1:7461"}: true,
		{"127.0.0.1:7461", "127.0.0.1:7481"}: false,
		{"127.0.0.1:7460", "127.0.0.2:7460"}: false,
		{"0.0.0.0:7460", "127.0.0.2:7460"}:   true,
		{"[::]:7460", "127.0.0.2:7460"}:      true,
		{":7460", "127.0.0.2:7460"}:          true,
		{"localhost:7460", "127.0.0.1:7460"}: true,
	} {
		if overlap(pair[0], pair[1]) != want || overlap(pair[1], pair[0]) != want {
			t.Errorf("%v: want %t", pair, want)
		}
	}
}

// Two instances conflict exactly if their blocks of six ports meet, also in the ports of a change feed that is off.
func TestBlocksOfPorts(t *testing.T) {
	witness := func(port int) config.Config {
		peer := fmt.Sprint("127.0.0.1:", port)
		l := ListenAfter(peer)
		return config.Config{Region: "r1", Regions: []config.Region{{Name: "r1", Kind: config.KindWitness}}, DataDir: t.TempDir(), Log: config.Log{Dir: t.TempDir()},
			Listen: config.Listen{Peer: peer, Admin: l["admin"], NATS: l["nats"], NATSCluster: l["nats_cluster"], Postgres: l["postgres"], PostgresRead: l["postgres_read"]}}
	}
	shop := []Neighbour{{site.Site{Instance: "shop"}, witness(7480)}}
	for port := 7470; port <= 7490; port++ {
		err := Conflicts(t.Context(), witness(port), shop)
		if meet := port > 7474 && port < 7486; meet != (err != nil) || meet && !strings.Contains(err.Error(), "of instance shop: give this cluster's regions another peer port, such as 7490") {
			t.Errorf("port %d: %v", port, err)
		}
	}
	nested := witness(7490)
	for dir, overlaps := range map[string]bool{shop[0].Config.DataDir: true, shop[0].Config.DataDir + "/blog": true, shop[0].Config.DataDir + "2": false} {
		if nested.DataDir = dir; overlaps != (Conflicts(t.Context(), nested, shop) != nil) {
			t.Errorf("data_dir %s: want a conflict: %t", dir, overlaps)
		}
	}
}
