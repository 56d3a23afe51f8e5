package backup

import (
	"slices"
	"testing"
	"time"

	"quorate/sidecar/host/credentials"
)

func TestSuccessors(t *testing.T) {
	f := newFixture(t)
	imageOf := func(id, cluster string) {
		f.clock = f.clock.Add(time.Second)
		other := f.with(f.keys)
		other.clusterID = id
		if cluster != "shop" {
			billing := certify(t, must(credentials.NewAuthority(t.TempDir(), cluster)), credentials.Identity{Region: "r1"})
			other.keys.Certificate, other.keys.Roots = billing.Certificate, billing.Roots
		}
		must(other.WriteImage(t.Context(), Writer{Cluster: cluster, Region: "r1"}, &source{slot: 1}, nil))
	}
	imageOf("00000000000000a0", "shop") // its predecessor
	f.log(0, 5)
	f.image(5)
	imageOf("00000000000000b0", "billing")
	imageOf("00000000000000c0", "shop")
	if ids := must(must(f.Log(t.Context(), nil)).Successors(t.Context())); !slices.Equal(ids, []string{"00000000000000c0"}) {
		t.Errorf("got %v", ids)
	}
}
