package diagnosis

import (
	"fmt"
	"testing"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/status/diagnosis/diagnosispb"
)

func TestBlameRegion(t *testing.T) {
	var members paxosgroup.Membership
	for id := range paxosgroup.ReplicaID(4) {
		members.Members = append(members.Members, paxosgroup.Member{ID: id + 1, Region: fmt.Sprint("r", id+1), Kind: paxosgroup.Voter})
	}
	members.Members[3].Kind = paxosgroup.Learner
	// Each region's clock is another hour ahead.
	passage := func(region int, accepted, flushed time.Duration) *diagnosispb.Passage {
		ahead := time.Duration(region) * time.Hour
		return &diagnosispb.Passage{Region: fmt.Sprint("r", region), Clock: &diagnosispb.Offset{AheadNs: int64(ahead)}, Moments: []*diagnosispb.Moment{
			{Name: "accepted", AtNs: int64(ahead + accepted*time.Millisecond)}, {Name: "flushed", AtNs: int64(ahead + flushed*time.Millisecond)},
			{Name: "chosen", AtNs: int64(ahead + time.Second)},
		}}
	}
	for _, tc := range []struct {
		name, want string
		passages   []*diagnosispb.Passage
	}{
		{"the nearest voter flushes slowly", "disk r2 970ms", []*diagnosispb.Passage{passage(1, 0, 1), passage(2, 10, 980), passage(3, 990, 995), passage(4, 1, 2)}},
		{"the entry arrives late", "network r3 990ms", []*diagnosispb.Passage{passage(1, 0, 1), passage(2, 10, 5000), passage(3, 900, 910)}},
		{"the quorum needs the leader's own disk", "disk r1 999ms", []*diagnosispb.Passage{passage(1, 0, 999), passage(2, 10, 20)}},
		{"a region of the quorum does not tell", "quorum  1s", []*diagnosispb.Passage{passage(1, 0, 1), {Region: "r2"}, passage(3, 10, 5000)}},
	} {
		w := &diagnosispb.Wait{Cause: "quorum", CauseNs: int64(time.Second)}
		BlameRegion(w, "r1", tc.passages, members)
		if got := fmt.Sprintf("%s %s %v", w.GetCause(), w.GetRegion(), time.Duration(w.GetCauseNs())); got != tc.want {
			t.Errorf("%s: the cause is %q, want %q", tc.name, got, tc.want)
		}
	}
}
