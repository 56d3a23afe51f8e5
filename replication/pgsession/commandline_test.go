package pgsession

import (
	"maps"
	"testing"
)

func TestArguments(t *testing.T) {
	got := arguments(`/usr/bin/postgres "--lock-timeout=5s" "-D" "/srv/a b" "-c" "TimeZone=Asia/Tokyo" "-csearch_path="$user", shop"` + "\n")
	if want := map[string]string{"lock_timeout": "5s", "timezone": "Asia/Tokyo", "search_path": `"$user", shop`}; !maps.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}
