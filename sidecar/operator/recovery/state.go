package recovery

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"quorate/paxosgroup"
	"quorate/replication/durable"
	"quorate/sidecar/cluster"
)

// stateFile is in data_dir from the freeze until the switch is complete, and for good in a retired region.
const stateFile = "recovery.json"

// phase says how far a region is. The values are on disk.
type phase string

const (
	running   phase = ""
	frozen    phase = "frozen"
	prepared  phase = "prepared"  // the new logs are on disk
	switching phase = "switching" // the old logs are being removed
	moving    phase = "moving"    // the new logs are being moved to their place
	retired   phase = "retired"
	rejoining phase = "rejoining" // a recovery has gone on without it, and it becomes a new replica there
)

type state struct {
	Phase     phase    `json:"phase"`
	ClusterID uint64   `json:"cluster_id"` // before the recovery
	Attempt   uint64   `json:"attempt,omitempty"`
	Lost      []string `json:"lost,omitempty"`
	// FromDatabase is the region whose database is to be adopted.
	FromDatabase string `json:"from_database,omitempty"`
	// Unattended says that the attempt is this region's own, and no operator's.
	Unattended bool `json:"unattended,omitempty"`
	// Next is the identity after the switch.
	Next *cluster.Identity `json:"next,omitempty"`
	// Abandoned are the ids for which earlier attempts had prepared. A region that is now called
	// lost may have switched to one.
	Abandoned []uint64 `json:"abandoned,omitempty"`
	// MaySwitch are the regions that were called lost after this one had prepared to go on with them.
	MaySwitch []string `json:"may_switch,omitempty"`
	// Successor is the cluster that goes on without this retired region.
	Successor uint64 `json:"successor,omitempty"`
	// ReplicasBelow is as in cluster.Predecessor, for the regions that hear of the successor from this one.
	ReplicasBelow paxosgroup.ReplicaID `json:"replicas_below,omitempty"`
}

func loadState(dataDir string) (s state, err error) {
	path := filepath.Join(dataDir, stateFile)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return s, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &s)
	}
	if err != nil {
		return s, fmt.Errorf("read %s: %w", path, err)
	}
	switch s.Phase {
	case frozen, retired:
		return s, nil
	case prepared, switching, moving, rejoining:
		if s.Next != nil {
			return s, nil
		}
	}
	return s, fmt.Errorf("%s is damaged, or a newer version wrote it: phase %q", path, s.Phase)
}

func (s state) save(dataDir string) error {
	path := filepath.Join(dataDir, stateFile)
	if s.Phase == running {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return durable.SyncDir(dataDir)
	}
	text, err := json.MarshalIndent(s, "", "  ")
	if err != nil {
		return err
	}
	return durable.WriteBytes(path, append(text, '\n'))
}
