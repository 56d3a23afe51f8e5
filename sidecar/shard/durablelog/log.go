// Package durablelog opens the slot log that the configuration names, in one directory or in several, and exports its metrics.
package durablelog

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"quorate/paxosgroup"
	"quorate/paxosgroup/peer"
	"quorate/paxosgroup/runner"
	"quorate/paxosgroup/slotlog"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/cputuning"
)

// MainGroup is the group of the shard main, without which a sidecar cannot run.
const MainGroup paxosgroup.GroupID = 1

// Log is a *slotlog.Log or, where log.dirs names several directories, a
// *slotlog.Set.
type Log interface {
	runner.Log
	BeforeFlush(func())
	Stats() slotlog.Stats
	Flushed(g paxosgroup.GroupID) uint64
	Space(paxosgroup.GroupID) int64
	CutTo(g paxosgroup.GroupID, bytes int64) paxosgroup.Slot
	Kept(g paxosgroup.GroupID, after paxosgroup.Slot) int64
	Room(paxosgroup.GroupID) slotlog.Room
	Stored() (map[paxosgroup.GroupID]paxosgroup.Restored, error)
	Close() error
}

// Open opens the log. If the log has several directories and one is lost, that is an
// error only if it holds this sidecar's group.
func Open(cfg *config.Config, log *slog.Logger) (Log, map[paxosgroup.GroupID]paxosgroup.Restored, error) {
	c := slotlog.Config{Dir: cfg.Log.Dir, SegmentBytes: int64(cfg.Log.SegmentBytes), Logger: log, NoteFlush: cputuning.NoteFlush}
	if len(cfg.Log.Dirs) == 0 {
		one, restored, err := slotlog.Open(c)
		if err != nil {
			return nil, nil, fmt.Errorf("log: %w", err)
		}
		return one, restored, nil
	}
	set, restored, err := slotlog.OpenSet(slotlog.SetConfig{Config: c, Dirs: cfg.Log.Dirs})
	if err != nil {
		return nil, nil, fmt.Errorf("log: %w", err)
	}
	if err := set.Lost(MainGroup); err != nil {
		set.Close()
		return nil, nil, fmt.Errorf("log: %w", err)
	}
	return set, restored, nil
}

// Check returns why a start would refuse the directories that the configuration names for
// the log, or which of them it would do without because they are lost. It changes nothing,
// and a sidecar may run with them.
func Check(l config.Log) (lost []error, err error) {
	if len(l.Dirs) == 0 {
		return nil, slotlog.Check(l.Dir)
	}
	return slotlog.CheckSet(slotlog.SetConfig{Dirs: l.Dirs}, MainGroup)
}

// Flushed returns how much is on disk in the directory with main, and appends to disks how
// much each other one has.
func Flushed(l Log, disks []peer.Disk) (uint64, []peer.Disk) {
	flushed := l.Flushed(MainGroup)
	if set, ok := l.(*slotlog.Set); ok {
		for number, flushed := range set.Beside(MainGroup) {
			disks = append(disks, peer.Disk{Number: number, Flushed: flushed})
		}
	}
	return flushed, disks
}

// Room reports whether the disk with a group is full, and whether it
// lacks room for the log's next file.
func Room(l Log, group paxosgroup.GroupID) (full, low bool) {
	switch l := l.(type) {
	case *slotlog.Log:
		return l.Full(), l.Low()
	case *slotlog.Set:
		return l.FullFor(group), l.LowFor(group)
	}
	return false, false
}

// Remove removes the files of a closed log. Configured directories stay, because
// they may be mount points.
func Remove(l config.Log) error {
	if len(l.Dirs) == 0 {
		return os.RemoveAll(l.Dir)
	}
	for _, dir := range l.Dirs {
		files, err := os.ReadDir(dir)
		if err != nil {
			return err
		}
		for _, f := range files {
			if f.IsDir() {
				continue // such as lost+found
			}
			if err := os.Remove(filepath.Join(dir, f.Name())); err != nil {
				return err
			}
		}
	}
	return nil
}

// Start makes a group's log begin at base, durably.
func Start(slots Log, group paxosgroup.GroupID, base paxosgroup.Base) error {
	flushed := make(chan error, 1)
	slots.Append(group, []paxosgroup.Record{{Kind: paxosgroup.RecordBase, Base: &base}}, func(err error) { flushed <- err })
	if err := <-flushed; err != nil {
		return fmt.Errorf("log: %w", err)
	}
	return nil
}
