package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"sync"

	"quorate/paxosgroup"
	"quorate/replication/durable"
)

// DiscontinuityFile records in data_dir that the cluster's only database was kept although it no longer
// follows from the log, as after pg_upgrade or a restore from a physical backup. The region records
// that before the database takes writes; the archiver turns it into holes before it stores them.
type DiscontinuityFile struct {
	DataDir   string
	ClusterID uint64
}

// FormerSlots are the last slots of the logs that are known to be of the former database.
type FormerSlots map[paxosgroup.GroupID]paxosgroup.Slot

type discontinuityRecord struct {
	ClusterID uint64      `json:"cluster_id"`
	Count     int         `json:"count"`
	Slots     FormerSlots `json:"slots"`
}

// changingDiscontinuity is held while a file is read and then changed.
var changingDiscontinuity sync.Mutex

func (f DiscontinuityFile) path() string { return filepath.Join(f.DataDir, "discontinuity.json") }

func (f DiscontinuityFile) read() (r discontinuityRecord, err error) {
	text, err := os.ReadFile(f.path())
	if errors.Is(err, fs.ErrNotExist) {
		return r, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &r)
	}
	if err != nil {
		return r, fmt.Errorf("%s: %w", f.path(), err)
	}
	if r.ClusterID != f.ClusterID {
		return discontinuityRecord{}, nil
	}
	return r, nil
}

// Record notes a discontinuity. If an earlier one is not resolved yet, its slots stay.
func (f DiscontinuityFile) Record(chosen FormerSlots) error {
	changingDiscontinuity.Lock()
	defer changingDiscontinuity.Unlock()
	r, err := f.read()
	if err != nil {
		return err
	}
	if r.Count++; r.Count == 1 {
		r.ClusterID, r.Slots = f.ClusterID, maps.Clone(chosen)
	}
	return durable.WriteFile(f.path(), func(w io.Writer) error { return json.NewEncoder(w).Encode(r) })
}

// Resolve calls note if there is a discontinuity, and forgets that if note succeeds. It holds no
// lock meanwhile.
func (f DiscontinuityFile) Resolve(note func(FormerSlots) error) error {
	for {
		r, err := f.read()
		if err != nil || r.Count == 0 {
			return err
		}
		if err := note(r.Slots); err != nil {
			return err
		}
		if err := f.forget(r.Count); err != nil {
			return err
		}
	}
}

func (f DiscontinuityFile) forget(count int) error {
	changingDiscontinuity.Lock()
	defer changingDiscontinuity.Unlock()
	if r, err := f.read(); err != nil || r.Count != count {
		return err
	}
	if err := os.Remove(f.path()); err != nil {
		return err
	}
	return durable.SyncDir(f.DataDir)
}
