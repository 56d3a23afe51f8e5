package pgserver

import (
	"slices"
	"testing"
)

func TestCreatedSince(t *testing.T) {
	before := map[uint32]string{16384: "app", 16385: "local"}
	for name, tc := range map[string]struct {
		present map[uint32]string
		want    []string
	}{
		"nothing has changed":   {before, nil},
		"a role was created":    {map[uint32]string{16384: "app", 16385: "local", 24576: "stray"}, []string{"stray"}},
		"a role was renamed":    {map[uint32]string{16384: "app", 16385: "other"}, nil},
		"the server is another": {map[uint32]string{16384: "monitoring", 16390: "app"}, nil},
	} {
		if got := createdSince(before, tc.present); !slices.Equal(got, tc.want) {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}
