package gateway

import (
	"testing"

	"quorate/sidecar/gateway/state"
)

func TestRoutinesAreSurveyedOnlyAfterAChange(t *testing.T) {
	digest, meanwhile, surveys := "1", "", 0
	ask := func(statement string) ([][]string, error) {
		if statement == state.RoutinesDigest {
			return [][]string{{digest}}, nil
		}
		surveys++
		if meanwhile != "" {
			digest, meanwhile = meanwhile, ""
		}
		return nil, nil
	}
	var search routineSearch
	want := func(times int) {
		t.Helper()
		if found, err := search.find(ask); err != nil || found == nil || surveys != times {
			t.Errorf("found %v after %d surveys, %v; want %d", found, surveys, err, times)
		}
	}
	want(1)
	want(1)
	digest = "2"
	want(2)
	digest, meanwhile = "3", "2"
	want(3)
	digest = "3" // the survey may have seen the state in between
	want(4)
	want(4)
}
