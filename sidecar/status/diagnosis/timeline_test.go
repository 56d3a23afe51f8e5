package diagnosis

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"quorate/sidecar/status/diagnosis/diagnosispb"
)

func TestTimeline(t *testing.T) {
	// passage is one region's, whose clock is ahead of the asker's. The times are by its
	// own clock, in milliseconds.
	passage := func(region string, ahead, within time.Duration, moments map[string]int) *diagnosispb.Passage {
		p := &diagnosispb.Passage{Region: region, Clock: Offset{ahead, within}.proto()}
		for name, ms := range moments {
			p.Moments = append(p.Moments, &diagnosispb.Moment{Name: name, AtNs: int64(time.Duration(ms) * time.Millisecond)})
		}
		return p
	}
	r1 := passage("r1", time.Second, 2*time.Millisecond, map[string]int{"received": 1100, "accepted": 1101, "flushed": 1102, "chosen": 1130, "confirmed": 1131})
	r2 := passage("r2", 0, 0, map[string]int{"accepted": 112, "flushed": 114, "chosen": 150, "applied": 160})
	r3 := passage("r3", -time.Minute, 20*time.Millisecond, map[string]int{"flushed": -59875})
	away := &diagnosispb.Passage{Region: "r1", Unanswered: "does not answer"}
	for name, tc := range map[string]struct {
		passages []*diagnosispb.Passage
		want     string
	}{
		"by the clock of the region where it committed": {[]*diagnosispb.Passage{r1, r2, r3},
			"0 r1 received ±0, 2 r1 flushed ±0, 12 r2 accepted ±2, 14 r2 flushed ±2, 25 r3 flushed ±22, 30 r1 chosen ±0, 31 r1 confirmed ±0, 60 r2 applied ±2"},
		"without that region": {[]*diagnosispb.Passage{away, r2, r3}, "0 r2 accepted ±0, 2 r2 flushed ±0, 13 r3 flushed ±20, 48 r2 applied ±0"},
		"nothing is known":    {[]*diagnosispb.Passage{away}, ""},
	} {
		var got []string
		for _, e := range Timeline("r1", tc.passages) {
			got = append(got, fmt.Sprintf("%d %s %s ±%d", e.After.Milliseconds(), e.Region, e.Moment, e.Error.Milliseconds()))
		}
		if got := strings.Join(got, ", "); got != tc.want {
			t.Errorf("%s: got\n%s\nwant\n%s", name, got, tc.want)
		}
	}
}
