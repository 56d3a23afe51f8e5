package gateway

import (
	"slices"
	"testing"
)

func TestCallersAreSearchedOnlyAfterAChange(t *testing.T) {
	digest, caller, searches := "1", "first", 0
	ask := func(statement string, _ ...[]string) ([][]string, error) {
		switch statement {
		case routinesDigest:
			return [][]string{{digest}}, nil
		case askListeners:
			return [][]string{{"16384"}}, nil
		}
		searches++
		return [][]string{{caller}}, nil
	}
	var search listenerSearch
	want := func(name string, times int) {
		t.Helper()
		if names, err := search.find(ask); err != nil || !slices.Equal(names, []string{name}) || searches != times {
			t.Errorf("found %q after %d searches, %v; want %s after %d", names, searches, err, name, times)
		}
	}
	want("first", 1)
	want("first", 1)
	digest, caller = "2", "second"
	want("second", 2)
}
