package shard

import (
	"sync"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/shard/shardlog"
)

// Space keeps one shard's log within its disk. It has the holds on the log, the log's budget, and the room that a
// transaction may use, and it truncates the log.
type Space struct {
	shard *Shard
	disk  Disk

	holds       shardlog.Holds
	retention   retention
	room        room
	truncating  sync.Mutex // held during a truncation; take it before mu
	stall       stall      // see stuck
	connectedAt time.Time  // the same
}

// Disk returns the disk space of the shard's log.
func (sp *Space) Disk() Disk { return sp.disk }

// Holds returns what keeps the shard's log from being truncated.
func (sp *Space) Holds() *shardlog.Holds { return &sp.holds }

// Disk is the disk space of the shard's log.
type Disk struct {
	Bytes func() int64                      // size of the log
	CutTo func(left int64) paxosgroup.Slot  // see slotlog.Log.CutTo
	Kept  func(after paxosgroup.Slot) int64 // see slotlog.Log.Kept
	Free  func() (free, disk int64)         // see slotlog.Room
	Room  func() (full, low bool)

	Exhausted func() bool // see slotlog.Room
}
