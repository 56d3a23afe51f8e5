package capture

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"quorate/replication/entry"
)

// A transaction is reported once, and only if it is large and another commit has waited a second for it.
func TestHoldups(t *testing.T) {
	const s = time.Second
	for _, tc := range []struct {
		name        string
		large       bool
		takes, next time.Duration // its transfer; when the next one commits, after the beginning of that
		want        time.Duration
	}{
		{"another commit waits", true, 5 * s, 2 * s, 3 * s},
		{"both have waited for something else before", true, 2 * s, -9 * s, 2 * s},
		{"nobody waits", true, 5 * s, 6 * s, 0},
		{"the wait is short", true, s / 2, -9 * s, 0},
		{"it is small", false, 5 * s, 0, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var got []Holdup
				begun := time.Now()
				h := holdups{report: func(x Holdup) { got = append(got, x) }, names: map[uint32]string{1: "public.a", 2: "eu.b"}, begun: begun}
				h.change(3)
				h.begin()
				for _, relation := range []uint32{1, 2, 1} {
					h.change(relation)
				}
				time.Sleep(tc.takes)
				h.commit(entry.Header{Xid: 7}, tc.large)
				for range 2 {
					h.begin()
					h.commit(entry.Header{CommitTime: begun.Add(tc.next)}, false)
				}
				if tc.want == 0 && len(got) == 0 {
					return
				}
				if len(got) != 1 || got[0].Waited != tc.want || got[0].Header.Xid != 7 || !slices.Equal(got[0].Tables, []string{"public.a", "eu.b"}) {
					t.Errorf("reported %+v, want a wait of %v", got, tc.want)
				}
			})
		})
	}
}
