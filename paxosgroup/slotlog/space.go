package slotlog

import (
	"sort"

	"golang.org/x/sys/unix"

	"quorate/paxosgroup"
)

// Space returns how many bytes the files take that the group is in.
func (l *Log) Space(paxosgroup.GroupID) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	var sum int64
	for _, s := range l.segments {
		sum += s.size
	}
	return sum
}

// CutTo returns the chosen slot at which the group's log is to be cut for the
// files behind it to take no more than so many bytes, or to be the last alone; its
// base, if there is nothing to cut. Only whole files go, and those with nothing
// else in use.
func (l *Log) CutTo(g paxosgroup.GroupID, bytes int64) paxosgroup.Slot {
	l.mu.Lock()
	defer l.mu.Unlock()
	gr := l.groups[g]
	if gr == nil {
		return 0
	}
	kept := len(l.segments) - 1
	for left := bytes - l.segments[kept].size; kept > 0 && left >= l.segments[kept-1].size; kept-- {
		left -= l.segments[kept-1].size
	}
	first := uint32(l.segments[kept].sequence)
	base := gr.state.base.Slot
	// Slots lie in the order of their numbers, but for a few that were learned or
	// accepted again: where among those the search ends is of no account.
	n := sort.Search(int(gr.state.chosen-min(base, gr.state.chosen)), func(i int) bool {
		at := gr.index.get(base + 1 + paxosgroup.Slot(i))
		return at == location{} || at.sequence >= first
	})
	return base + paxosgroup.Slot(n)
}

// Kept returns how many bytes the files take that must stay for the group's entries after a slot.
func (l *Log) Kept(g paxosgroup.GroupID, after paxosgroup.Slot) (kept int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	gr := l.groups[g]
	if gr == nil || after >= gr.index.last {
		return 0
	}
	at := gr.index.get(max(after, gr.state.base.Slot) + 1)
	for _, s := range l.segments {
		if at != (location{}) && s.sequence >= uint64(at.sequence) {
			kept += s.size
		}
	}
	return kept
}

// Room is what a disk has for a log.
type Room struct {
	Free int64 // by which Space can grow
	Disk int64 // the size of the file system; 0 if it is not known
	// Exhausted says that the file system has no room for a new file. Free then counts files that the log has already.
	Exhausted bool
}

// Room returns what the disk has for the log that the group is in.
func (l *Log) Room(paxosgroup.GroupID) Room {
	var st unix.Statfs_t
	if _, real := l.cfg.FS.(osFS); !real || unix.Statfs(l.cfg.Dir, &st) != nil {
		return Room{}
	}
	room := Room{Disk: int64(st.Blocks) * int64(st.Bsize), Exhausted: int64(st.Bavail)*int64(st.Bsize) < l.cfg.SegmentBytes}
	if !l.Low() { // otherwise what is free is of no use, or a quota withholds it
		room.Free = int64(st.Bavail)*int64(st.Bsize) + (1+l.pooled.Load())*l.cfg.SegmentBytes
	}
	return room
}

// Kept is Log.Kept in the directory that the group lives in.
func (s *Set) Kept(g paxosgroup.GroupID, after paxosgroup.Slot) int64 {
	if p := s.part(g); p != nil && p.log != nil {
		return p.log.Kept(g, after)
	}
	return 0
}

// Room is Log.Room of the directory that the group lives in.
func (s *Set) Room(g paxosgroup.GroupID) Room {
	if p := s.part(g); p != nil && p.log != nil {
		return p.log.Room(g)
	}
	return Room{}
}

// Space is Log.Space of the directory that the group lives in.
func (s *Set) Space(g paxosgroup.GroupID) int64 {
	if p := s.part(g); p != nil && p.log != nil {
		return p.log.Space(g)
	}
	return 0
}

// CutTo is Log.CutTo in the directory that the group lives in.
func (s *Set) CutTo(g paxosgroup.GroupID, bytes int64) paxosgroup.Slot {
	if p := s.part(g); p != nil && p.log != nil {
		return p.log.CutTo(g, bytes)
	}
	return 0
}
