package recovery

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/paxosgroup/slotlog"
	"quorate/replication/durable"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/consumers/replicationslots"
	"quorate/sidecar/host/config"
	"quorate/sidecar/operator/recovery/merge"
	"quorate/sidecar/status/admin"
)

// decision is what an attempt tells each survivor to prepare.
type decision struct {
	ClusterID      uint64 // the new one
	Plan           *merge.Plan
	Members        paxosgroup.Membership
	Shards         map[paxosgroup.GroupID]string
	Lost           []string
	KnownBelow     paxosgroup.ReplicaID // see merge.KnownBelow; 0 from an older paxosctl
	SequenceMargin int64
	Adoption       *adoption `json:",omitempty"`
}

// newLog is a *slotlog.Log or a *slotlog.Set.
type newLog interface {
	Append(g paxosgroup.GroupID, recs []paxosgroup.Record, durable func(error))
	Crowded(paxosgroup.GroupID) bool
	Full() bool
	Close() error
}

// draft is the new logs while they are written.
type draft struct {
	log     newLog
	next    *cluster.Identity
	writers map[paxosgroup.GroupID]*merge.Writer
	partial []byte // of entries whose last part has not arrived
}

// openNewLog begins an empty log beside the old one.
func openNewLog(l config.Log) (newLog, error) {
	if err := removeNewLog(l); err != nil {
		return nil, err
	}
	c := slotlog.Config{SegmentBytes: int64(l.SegmentBytes), QueueBytesMax: 16 << 20}
	if len(l.Dirs) == 0 {
		c.Dir = filepath.Join(l.Dir, newLogDir)
		log, _, err := slotlog.Open(c)
		return log, err
	}
	set := slotlog.SetConfig{Config: c}
	for _, dir := range l.Dirs {
		set.Dirs = append(set.Dirs, filepath.Join(dir, newLogDir))
	}
	log, _, err := slotlog.OpenSet(set)
	return log, err
}

// newDraft copies what stays of the old logs. After an error the caller removes the new ones.
func newDraft(ctx context.Context, l config.Log, old Log, d *decision, next *cluster.Identity) (*draft, error) {
	stored, err := old.Stored()
	if err != nil {
		return nil, err
	}
	log, err := openNewLog(l)
	if err != nil {
		return nil, err
	}
	w := &draft{log: log, next: next, writers: map[paxosgroup.GroupID]*merge.Writer{}}
	for _, s := range d.Plan.Shards {
		if s.Unmade {
			continue
		}
		source := cancellable{old.Group(s.Group), ctx.Err}
		w.writers[s.Group], err = d.Plan.Rewrite(s, d.Members, stored[s.Group], source, func(records []paxosgroup.Record) error { return w.write(s.Group, records) })
		if err != nil {
			log.Close()
			return nil, fmt.Errorf("shard %s: %w", d.Shards[s.Group], err)
		}
	}
	return w, nil
}

// cancellable stops a copy whose caller has gone.
type cancellable struct {
	paxosgroup.Storage
	ended func() error
}

func (c cancellable) Chosen(from, to paxosgroup.Slot, maxBytes int) ([]paxosgroup.SlotEntry, error) {
	if err := c.ended(); err != nil {
		return nil, err
	}
	return c.Storage.Chosen(from, to, maxBytes)
}

var errNoRoom = errors.New("the disk of the log has no room for a second copy of it: make room")

// write waits for the disk only if too much is queued. Close reports what fails later.
func (w *draft) write(g paxosgroup.GroupID, records []paxosgroup.Record) error {
	flushed := make(chan error, 1)
	w.log.Append(g, records, func(err error) { flushed <- err })
	for {
		if w.log.Full() {
			return errNoRoom
		}
		select {
		case err := <-flushed:
			return err
		default:
		}
		if !w.log.Crowded(g) {
			return nil
		}
		time.Sleep(time.Millisecond)
	}
}

// seal completes and closes the new logs.
func (w *draft) seal(l config.Log) (err error) {
	for _, writer := range w.writers {
		err = errors.Join(err, writer.Finish())
	}
	err = errors.Join(err, w.log.Close())
	for _, dir := range logDirs(l) {
		err = errors.Join(err, durable.SyncDir(dir))
	}
	return err
}

// nextIdentity returns a survivor's identity in the recovered cluster.
func nextIdentity(id *cluster.Identity, hasDatabase bool, d *decision, abandoned []uint64) (*cluster.Identity, error) {
	if own, ok := d.Members.Member(id.ReplicaID); !ok || own.Region != id.Region {
		return nil, fmt.Errorf("replica %d of region %s is no member of the recovered cluster", id.ReplicaID, id.Region)
	}
	next := *id
	next.ClusterID, next.Membership, next.Shards = d.ClusterID, paxosgroup.EncodeMembership(d.Members), nil
	next.Recovered = &cluster.Recovered{Lost: append([]string{}, d.Lost...), Hidden: d.Lost, Ends: map[string]paxosgroup.Slot{}, SequenceMargin: d.SequenceMargin}
	next.Recovered.Former = append(slices.Clone(abandoned), id.ClusterID)
	next.Predecessors = id.AllPredecessors()
	for _, former := range next.Recovered.Former {
		next.Predecessors = append(next.Predecessors, cluster.Predecessor{ClusterID: former, ReplicasBelow: cmp.Or(d.KnownBelow, d.Members.NextID)})
	}
	if before := id.Recovered; before != nil {
		next.Recovered.Former = slices.Concat(before.Former, next.Recovered.Former)
		next.Recovered.Hidden = slices.Concat(before.Hidden, d.Lost)
		next.Recovered.Continued = before.Continued
	}
	if next.Recovered.Continued = slices.Concat(next.Recovered.Continued, []uint64{id.ClusterID}); len(d.Lost) > 0 {
		next.Recovered.Continued = nil
	}
	for _, g := range slices.Sorted(maps.Keys(d.Shards)) {
		if s := d.Plan.Shard(g); s != nil && !s.Unmade {
			next.Recovered.Ends[d.Shards[g]] = s.End
			if s.Orphaned || awaitsDoubt(id, d.Shards[g]) {
				next.Recovered.Orphaned = append(next.Recovered.Orphaned, d.Shards[g])
			}
		}
	}
	if hasDatabase && !slices.Contains(d.Plan.Databases, id.Region) {
		next.Defect, next.Replace, next.Rewind, next.RewindFrom, next.Adoption = role.Shortfall, "the recovered log does not continue it", "", 0, nil
	}
	main := d.Plan.Shard(merge.Main)
	for _, shard := range id.Shards {
		if main.Unmakes(shard.Number) {
			continue
		}
		placed, err := d.Plan.Revert(shard.Number, merge.Placed{Record: shard.Record, Schemas: shard.Schemas, Leader: shard.Leader})
		if err != nil {
			return nil, err
		}
		shard.Record, shard.Schemas, shard.Leader = placed.Record, placed.Schemas, placed.Leader
		shard.Members = paxosgroup.EncodeMembership(d.Members.WithoutRecord())
		next.Shards = append(next.Shards, shard)
	}
	if d.Adoption != nil {
		d.Adoption.note(&next)
	}
	var registry struct{ Through paxosgroup.Slot }
	if json.Unmarshal(id.ReplicationSlots, &registry) == nil && registry.Through > main.End {
		next.ReplicationSlots = replicationslots.Unknown
	}
	return &next, nil
}

// awaitsDoubt reports whether an earlier recovery has found a shard orphaned, and no leader has marked its keys since.
func awaitsDoubt(id *cluster.Identity, shard string) bool {
	before, record := id.Recovered, id.Shard(shard)
	return before != nil && record != nil && slices.Contains(before.Orphaned, shard) && record.Doubted <= before.Ends[admin.MainShard]
}
