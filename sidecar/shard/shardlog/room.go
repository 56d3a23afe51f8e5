package shardlog

import (
	"math"
	"slices"
)

// No part of a transaction can be truncated before its end is in the log, and that end needs room too. So a
// transaction may take only a share of each disk, which is called the log's room here.

// spareSegments is how many files stay free beside a transaction: two that it shares with other entries, one for
// what is in flight, the prepared one, and one for the reserve.
const spareSegments = 5

// spareWindows is how many windows of consensus stay free as well. A new leader has all entries written again that
// were not chosen, and only then can it end the transaction. The second window is for entries that overtake the check.
const spareWindows = 2

// RoomOf returns how much of a log one transaction may take; 0 if nothing is known of the disk. The other
// arguments are those of BudgetOf, and the result has the same floor.
func RoomOf(segmentBytes, windowBytes, maxBytes, size, free, disk int64) int64 {
	if disk == 0 {
		return 0
	}
	all := size + free
	return max(min(all/5*4, all-spareSegments*segmentBytes-spareWindows*windowBytes), min(maxBytes, disk)/2)
}

// QuorumRoom returns the room that so many of the voters have, or that all have if they are fewer. A room that is
// not known sets no limit.
func QuorumRoom(rooms []int64, quorum int) int64 {
	rooms = slices.Clone(rooms)
	for i, room := range rooms {
		if room == 0 {
			rooms[i] = math.MaxInt64
		}
	}
	slices.Sort(rooms)
	return rooms[max(0, len(rooms)-quorum)]
}
