package admin_test

import (
	"reflect"
	"testing"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/admintest"
)

// Every field of a region's status reaches paxosctl, except those that only the sidecars need.
func TestStatusTravels(t *testing.T) {
	want := admin.ClusterStatus{Cluster: "c", Region: "r1", Leader: "r2", DurabilityRegions: 1, Phase1: 2, Phase2: 3, Voters: 4,
		Members: []admin.Member{{ReplicaID: 3, Region: "r3", Kind: "witness"}}, Regions: []admin.RegionStatus{admintest.Filled()}}
	got := admin.StatusFromProto(admin.StatusToProto(want))
	region := &want.Regions[0]
	region.WritableFor, region.FeedNext, region.LogLevelMax, region.Decoding = 0, 0, 0, false
	region.Drained, region.Electing, region.StandsStill, region.LogRoom = false, false, false, 0
	region.CutOff = false // paxosctl works this out.
	region.IndexBuilds[0].Token = ""
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
}
