package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/host/config"
)

// Recovered is what a survivor remembers of the last recovery.
type Recovered struct {
	Former []uint64 `json:"former_cluster_ids"` // of all earlier recoveries too
	Lost   []string `json:"lost"`
	// Hidden are the lost regions that region.yaml has listed ever since, which has no effect.
	Hidden []string `json:"hidden,omitempty"`
	// Ends are the last slots from before the recovery, by shard.
	Ends           map[string]paxosgroup.Slot `json:"ends"`
	SequenceMargin int64                      `json:"sequence_margin"`
	// Orphaned are the shards whose rows may refer to rows that main has lost.
	Orphaned []string `json:"orphaned,omitempty"`
	// FromDatabase is the region whose database the recovery has adopted; empty: none.
	FromDatabase string `json:"from_database,omitempty"`
	// AwaitsCopies says that the first term waits until enough regions have that database.
	AwaitsCopies bool `json:"awaits_copies,omitempty"`
	// At is when it was decided; zero: an earlier version has not kept that.
	At time.Time `json:"at,omitzero"`
	// Continued are the former ids since the last recovery that has called a region lost. The log has kept all that these clusters had chosen.
	Continued []uint64 `json:"continued_cluster_ids,omitempty"`
}

// FormerIDs returns the former cluster ids as text. r may be nil.
func (r *Recovered) FormerIDs() []string {
	if r == nil {
		return nil
	}
	return idTexts(r.Former)
}

// ContinuedIDs returns Continued as text. r may be nil.
func (r *Recovered) ContinuedIDs() []string {
	if r == nil {
		return nil
	}
	return idTexts(r.Continued)
}

func idTexts(clusterIDs []uint64) (texts []string) {
	for _, id := range clusterIDs {
		texts = append(texts, fmt.Sprintf("%016x", id))
	}
	return texts
}

// gaveUp reports whether a recovery has called a region lost. r may be nil.
func (r *Recovered) gaveUp(region string) bool {
	return r != nil && (slices.Contains(r.Lost, region) || slices.Contains(r.Hidden, region))
}

// Predecessor is a cluster that a recovery has replaced by this one, directly or not.
type Predecessor struct {
	ClusterID uint64 `json:"cluster_id"`
	// ReplicasBelow bounds the ids of the replicas that the recovery knew; 0: an older version has not kept that.
	ReplicasBelow paxosgroup.ReplicaID `json:"replicas_below"`
}

// NobodyRetires is the ReplicasBelow of a recovery that has called no region lost. No replica has a lower id.
const NobodyRetires paxosgroup.ReplicaID = 1

// Retires reports whether the recovery has given up a replica that took no part in it. A replica that joined
// without the survivors' knowledge was never called lost, and may belong to a majority that works.
func (p Predecessor) Retires(replica paxosgroup.ReplicaID) bool {
	return p.ReplicasBelow == 0 || replica < p.ReplicasBelow
}

// AllPredecessors includes those of recoveries by older versions.
func (id *Identity) AllPredecessors() []Predecessor {
	all := slices.Clone(id.Predecessors)
	if id.Recovered != nil {
		for _, former := range id.Recovered.Former {
			if !slices.ContainsFunc(all, func(p Predecessor) bool { return p.ClusterID == former }) {
				all = append(all, Predecessor{ClusterID: former})
			}
		}
	}
	return all
}

// Predecessor returns the one with a cluster id, and whether there is one.
func (id *Identity) Predecessor(clusterID uint64) (Predecessor, bool) {
	for _, p := range id.AllPredecessors() {
		if p.ClusterID == clusterID {
			return p, true
		}
	}
	return Predecessor{}, false
}

// BeginAnew gives a sidecar that does not run its identity in a recovered cluster. The logs are new,
// so what was known about the earlier starts of replicas goes.
func BeginAnew(dataDir string, id *Identity) error {
	if err := os.Remove(filepath.Join(dataDir, livesFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	next := *id
	next.Start, next.Nonces, next.BeganAt, next.BeganOn = 0, nil, nil, nil
	return next.save(dataDir)
}

// HideLost takes the regions out of a configuration that were lost, and that its file still lists.
// A name counts again after a start without it. id may be nil. Call it before cfg and id are shared.
func HideLost(cfg *config.Config, id *Identity) error {
	if id == nil || id.Recovered == nil || len(id.Recovered.Hidden) == 0 {
		return nil
	}
	r := id.Recovered
	before := len(r.Hidden)
	r.Hidden = slices.DeleteFunc(slices.Clone(r.Hidden), func(name string) bool { _, listed := cfg.Listed(name); return !listed })
	if len(r.Hidden) > 0 {
		cfg.LeaveOut(r.Hidden)
	}
	if len(r.Hidden) == before {
		return nil
	}
	return id.save(cfg.DataDir)
}
