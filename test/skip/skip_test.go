package skip

import (
	"fmt"
	"testing"
)

// ending records how a test would have ended.
type ending struct {
	testing.TB
	how string
}

func (e *ending) Fatalf(format string, args ...any) {
	e.how += "fails: " + fmt.Sprintf(format, args...)
}
func (e *ending) Skipf(format string, args ...any) { e.how += fmt.Sprintf(format, args...) }

func TestBecause(t *testing.T) {
	for _, c := range []struct {
		ci     string
		reason Reason
		want   string
	}{
		{"", NoProgram, "NOT RUN: a program is missing: see page 7"},
		{"true", NoProgram, "fails: CI must run this test, but a program is missing: see page 7"},
		{"true", "nobody has listed this", "fails: CI must run this test, but nobody has listed this: see page 7"},
		{"true", NotAsked, "NOT RUN: it runs only on request: see page 7"},
	} {
		t.Setenv("CI", c.ci)
		e := &ending{TB: t}
		Because(e, c.reason, "see page %d", 7)
		if e.how != c.want {
			t.Errorf("with CI=%s: %q, want %q", c.ci, e.how, c.want)
		}
	}
}
