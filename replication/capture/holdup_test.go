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
	// Times count from the receipt of an earlier commit.
	for _, tc := range []struct {
		name               string
		large              bool
		committed, next    time.Duration // it, and the next one
		received, transfer time.Duration
		want               time.Duration
	}{
		{"another commit waits for the server", true, 0, 2 * s, 5 * s, 0, 3 * s},
		{"another commit waits for the majority", true, 0, s / 4, s / 2, 2 * s, 9 * s / 4},
		{"the server was idle before", true, 4 * s, 4 * s, 5 * s, s / 2, 3 * s / 2},
		{"both have waited for something else before", true, -10 * s, -9 * s, 2 * s, 0, 2 * s},
		{"nobody waits", true, 0, 6 * s, 5 * s, 0, 0},
		{"the wait is short", true, -10 * s, -9 * s, s / 2, 0, 0},
		{"it is small", false, 0, 0, 5 * s, 0, 0},
	} {
		for _, nextComesFirst := range []bool{false, true} {
			t.Run(tc.name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					var got []Holdup
					begun := time.Now()
					h := holdups{report: func(x Holdup) { got = append(got, x) }, names: map[uint32]string{1: "public.a", 2: "eu.b"}}
					h.change(3)
					h.commit(entry.Header{EndLSN: 1}, false)
					h.begin()
					for _, relation := range []uint32{1, 2, 1} {
						h.change(relation)
					}
					time.Sleep(tc.received)
					h.commit(entry.Header{Xid: 7, EndLSN: 2, CommitTime: begun.Add(tc.committed)}, tc.large)
					h.confirm(1)
					next := func() {
						h.begin()
						h.commit(entry.Header{EndLSN: 3, CommitTime: begun.Add(tc.next)}, false)
					}
					if nextComesFirst {
						next()
					}
					time.Sleep(tc.transfer)
					h.confirm(2)
					time.Sleep(time.Minute)
					next()
					h.confirm(3)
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
}

// A large transaction is not blamed for the time in which it has waited behind another.
func TestHoldupsInARow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var got []uint64
		h := holdups{report: func(x Holdup) { got = append(got, x.Header.Xid) }}
		for i := range uint64(4) {
			h.commit(entry.Header{Xid: i, EndLSN: entry.LSN(i), CommitTime: time.Now()}, i < 3)
		}
		for i, transfer := range []time.Duration{3 * time.Second, time.Second / 2, time.Second} {
			time.Sleep(transfer)
			h.confirm(entry.LSN(i))
		}
		if !slices.Equal(got, []uint64{0, 2}) || h.watching.Load() {
			t.Errorf("reported %v, and still watches: %v", got, h.watching.Load())
		}
	})
}
