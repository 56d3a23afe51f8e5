package skip

import (
	"fmt"
	"slices"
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
		{"long", "test.run", all},
	} {
		r, err := parseRun(c.variable, strings.Fields(c.flags))
		included := slices.DeleteFunc(slices.Clone(allClasses), func(class Class) bool { return !r.includes(class) })
		if got := fmt.Sprint(included); err != nil || got != c.want {
			t.Errorf("%q with the flags %q includes %s, %v; want %s", c.variable, c.flags, got, err, c.want)
		}
	}
	for _, variable := range []string{"lnog", "long,", "quick long"} {
		if r, err := parseRun(variable, nil); err == nil {
			t.Errorf("%q is taken for %v", variable, r.classes)
		}
	}
}
