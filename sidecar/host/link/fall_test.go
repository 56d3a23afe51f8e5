package link

import (
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Each case carries 600 kB/s for ten seconds, and then has another rate for two minutes.
func TestRestartAfterAFall(t *testing.T) {
	for _, c := range []struct {
		name string
		then unix.TCPInfo
		want []int // the seconds after the change
	}{
		{"the link stays narrow", unix.TCPInfo{Pacing_rate: 130_000, Notsent_bytes: 1}, []int{0, 1, 3, 7, 15}},
		{"the link is merely full", unix.TCPInfo{Pacing_rate: 450_000, Notsent_bytes: 1}, nil},
		{"less is written", unix.TCPInfo{Pacing_rate: 130_000}, nil},
		{"packets are being lost", unix.TCPInfo{Pacing_rate: 130_000, Notsent_bytes: 1, Ca_state: withoutLoss + 1}, nil},
	} {
		var f fall
		var got []int
		var acked uint64
		changed := time.Unix(1000, 0)
		for since := -10 * time.Second; since < 2*time.Minute; since += lookEvery {
			info := c.then
			if since < 0 {
				info = unix.TCPInfo{Pacing_rate: 600_000, Notsent_bytes: 1}
			}
			acked += info.Pacing_rate / uint64(time.Second/lookEvery)
			if info.Bytes_acked = acked; f.isDue(changed.Add(since), &info) {
				got = append(got, int(since.Seconds()))
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: restarts after %v s, want %v", c.name, got, c.want)
		}
	}
}
