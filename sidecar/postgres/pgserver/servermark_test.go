package pgserver

import (
	"strings"
	"testing"
)

func TestAnotherServerIsRecognised(t *testing.T) {
	was := Mark{Incarnation: 1, System: "7", Timeline: "00000001", Publication: "16400 t t t t t f"}
	for _, tc := range []struct {
		name   string
		change func(*Mark)
		want   string
	}{
		{"the same", func(*Mark) {}, ""},
		{"another incarnation, of which nothing is known", func(m *Mark) { *m = Mark{Incarnation: 2} }, ""},
		{"another server", func(m *Mark) { m.System = "8" }, "different server"},
		{"restored", func(m *Mark) { m.Timeline = "00000002" }, "restored or promoted"},
		{"publication changed", func(m *Mark) { m.Publication = "16400 t t f f t f" }, "publication quorate was changed"},
		{"publication dropped", func(m *Mark) { m.Publication = "" }, "publication quorate was changed or dropped"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			now := was
			tc.change(&now)
			if err := was.Differs(now); err == nil != (tc.want == "") || err != nil && !strings.Contains(err.Error(), tc.want) {
				t.Errorf("%v, want %q", err, tc.want)
			}
		})
	}
}
