package skip

import (
	"fmt"
	"strings"
	"testing"
)

func TestClassesOfARun(t *testing.T) {
	const all = "[quick long generated heavy release]"
	for _, c := range []struct{ variable, flags, want string }{
		{"", "", "[quick]"},
		{"", "test.v test.count test.timeout", "[quick]"},
		{"", "test.run", all},
		{"", "test.bench", all},
		{"", "parity.seed", all},
		{"all", "", all},
		{"long,heavy", "parity.seed", "[long heavy]"},
		{"long", "test.run", "[long]"},
	} {
		included, err := parseRun(c.variable, strings.Fields(c.flags))
		if got := fmt.Sprint(included); err != nil || got != c.want {
			t.Errorf("%q with the flags %q includes %s, %v; want %s", c.variable, c.flags, got, err, c.want)
		}
	}
	for _, variable := range []string{"lnog", "long,", "quick long"} {
		if classes, err := parseRun(variable, nil); err == nil {
			t.Errorf("%q is taken for %v", variable, classes)
		}
	}
}
