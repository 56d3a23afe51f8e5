package diagnosis

import (
	"strings"
	"testing"
	"time"
)

func TestRegionFarBehindIsNoSpare(t *testing.T) {
	for _, tc := range []struct {
		r2, r3 time.Duration
		spare  int
	}{{10 * time.Second, 10 * time.Second, 1}, {17 * time.Second, 0, 1}, {17 * time.Second, 17 * time.Second, 0}} {
		q := QuorumOf(three(func(r regions) { r[1].Lag, r[2].Lag = tc.r2, tc.r3 }), nil)
		found := q.Findings()
		if q.Spare() != tc.spare || len(found) != 1-tc.spare || tc.spare == 0 && !strings.Contains(found[0].Problem, "replay in r2, r3 is more than 10s behind") {
			t.Errorf("with lags of %v and %v, %d regions may fail, and doctor finds %v", tc.r2, tc.r3, q.Spare(), found)
		}
	}
}
