package shardlog

import (
	"math"
	"testing"
)

func TestRoomOf(t *testing.T) {
	for _, tc := range []struct {
		name                      string
		segment, size, free, disk int64 // with log.max_bytes at 400, and a window of 10
		want                      int64
	}{
		{"log.max_bytes is no limit", 10, 100, 9900, 20000, 8000},
		{"the size of the log does not matter", 10, 9000, 1000, 20000, 8000},
		{"large files need more than a fifth", 40, 100, 400, 500, 280},
		{"another program leaves the floor", 10, 30, 0, 20000, 200},
		{"an unknown disk", 10, 100, 0, 0, 0},
	} {
		if got := RoomOf(tc.segment, 10, 400, tc.size, tc.free, tc.disk); got != tc.want {
			t.Errorf("%s: %d, want %d", tc.name, got, tc.want)
		}
	}
}

func TestQuorumRoom(t *testing.T) {
	for _, tc := range []struct {
		name   string
		rooms  []int64
		quorum int
		want   int64
	}{
		{"a small minority sets no limit", []int64{90, 10, 80}, 2, 80},
		{"a large leader is not enough", []int64{90, 10, 20}, 2, 20},
		{"without the third region the small one counts", []int64{90, 10}, 2, 10},
		{"fewer than a quorum", []int64{90, 10}, 3, 10},
		{"regions of an earlier release", []int64{10, 0, 0}, 2, math.MaxInt64},
	} {
		if got := QuorumRoom(tc.rooms, tc.quorum); got != tc.want {
			t.Errorf("%s: %d, want %d", tc.name, got, tc.want)
		}
	}
}
