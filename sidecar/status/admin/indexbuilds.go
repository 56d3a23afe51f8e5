package admin

import (
	"fmt"

	"quorate/sidecar/status/admin/adminpb"
)

// IndexBuild is an index that a follower builds while the leader does.
type IndexBuild struct {
	Token   string `json:"-"` // names the build among the regions
	Index   string `json:"index"`
	State   string `json:"state"`           // building, complete or given_up
	Phase   string `json:"phase,omitempty"` // as in pg_stat_progress_create_index
	Percent int    `json:"percent"`         // of the phase
}

// String says what the region does, as a predicate.
func (b IndexBuild) String() string {
	switch b.State {
	case "complete":
		return fmt.Sprintf("has built index %s, and waits for the leader", b.Index)
	case "given_up":
		return fmt.Sprintf("has given up building index %s beside replay: its log says why", b.Index)
	}
	return fmt.Sprintf("builds index %s: %d %% (%s)", b.Index, b.Percent, b.Phase)
}

func indexBuildsToProto(builds []IndexBuild) (list []*adminpb.IndexBuild) {
	for _, b := range builds {
		list = append(list, &adminpb.IndexBuild{Index: b.Index, State: b.State, Phase: b.Phase, Percent: uint32(b.Percent)})
	}
	return list
}

func indexBuildsFromProto(builds []*adminpb.IndexBuild) (list []IndexBuild) {
	for _, b := range builds {
		list = append(list, IndexBuild{Index: b.GetIndex(), State: b.GetState(), Phase: b.GetPhase(), Percent: int(b.GetPercent())})
	}
	return list
}
