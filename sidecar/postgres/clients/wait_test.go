package clients

import (
	"testing"
	"time"
)

func TestPauseFor(t *testing.T) {
	const s = time.Second
	for _, tc := range []struct {
		name                                  string
		pauseMax, within, after, oldest, want time.Duration
		paused                                bool
	}{
		{name: "a gap may still come", pauseMax: 10 * s, within: 55 * s, after: 9 * s, oldest: 5 * s},
		{name: "none has come", pauseMax: 10 * s, within: 55 * s, after: 10 * s, oldest: 5 * s, want: 10 * s},
		{name: "only once", pauseMax: 10 * s, within: 55 * s, after: 30 * s, oldest: 5 * s, paused: true},
		{name: "a transaction is older than the pause", pauseMax: 10 * s, within: 55 * s, after: 30 * s, oldest: 11 * s},
		{name: "an automatic transfer", within: 55 * s, after: 30 * s, oldest: 2 * s},
		{name: "a short pause does not shorten the search", pauseMax: 2 * s, within: 55 * s, after: 9 * s, oldest: s},
		{name: "a long pause lengthens it", pauseMax: 30 * s, within: 300 * s, after: 29 * s, oldest: 29 * s},
		{name: "a short timeout shortens both", pauseMax: 10 * s, within: 9 * s, after: 3 * s, oldest: 2 * s, want: 6 * s},
		{name: "the time that is left is too short", pauseMax: 10 * s, within: 55 * s, after: 52 * s, oldest: 4 * s},
	} {
		var begun time.Time
		w := Wait{Begun: begun, Until: begun.Add(tc.within), PauseMax: tc.pauseMax, Paused: tc.paused}
		if got := w.PauseFor(begun.Add(tc.after), tc.oldest); got != tc.want {
			t.Errorf("%s: got %v, want %v", tc.name, got, tc.want)
		}
	}
}
