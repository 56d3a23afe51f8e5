package replicationslots

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/shard/shardlog"
)

// errGap: main's log begins after the slot up to which this region knows the registry.
var errGap = errors.New("this region has yet to get the replication slots from another one")

// journal keeps the registry up to date with main's log. It reads when it is asked, not at every commit.
type journal struct {
	log shardlog.Group

	reading sync.Mutex // held while known is replaced
	known   atomic.Pointer[registry]
}

// cached returns the registry as it was last read.
func (j *journal) cached() *registry { return j.known.Load() }

// current returns the registry as of all that is chosen here.
func (j *journal) current() (*registry, error) {
	chosen, _ := j.log.Chosen()
	j.reading.Lock()
	defer j.reading.Unlock()
	r := *j.cached()
	defer j.known.Store(&r)
	for r.Through < chosen {
		batch, err := j.log.Read(r.Through+1, 4<<20)
		if j.log.Status().Base > r.Through && err != nil {
			return nil, errGap
		}
		if err != nil || len(batch) == 0 {
			return nil, errors.Join(fmt.Errorf("read slot %d for the replication slots", r.Through+1), err)
		}
		for i := range batch {
			if err := r.learn(&batch[i]); err != nil {
				return nil, fmt.Errorf("slot %d: %w", batch[i].Slot, err)
			}
		}
	}
	return &r, nil
}

// learn takes in the entry after Through.
func (r *registry) learn(d *paxosgroup.Delivered) error {
	kind := entry.TypeOf(d.Entry.Payload)
	if d.Verdict == paxosgroup.Effective && d.Entry.Kind == paxosgroup.KindData && (kind == entry.TypeReplicationSlot || kind == entry.TypePlacement) {
		p, err := entry.Decode(d.Entry.Payload)
		if err != nil {
			return err
		}
		var change record
		if kind == entry.TypePlacement {
			r.place(d.Slot, p.Placement)
		} else if err := json.Unmarshal(p.Body, &change); err != nil {
			return fmt.Errorf("decode the record of a replication slot: %w", err)
		} else {
			r.apply(d.Slot, &change)
		}
	}
	r.Through = d.Slot
	return nil
}

// adopt continues with a registry that goes further than the known one.
func (j *journal) adopt(r *registry) {
	j.reading.Lock()
	defer j.reading.Unlock()
	if r.Through > j.cached().Through {
		j.known.Store(r)
	}
}

// proposer is the part of main's group that appends to its log.
type proposer interface {
	ProposeAndWait(ctx context.Context, payload []byte) (paxosgroup.Slot, error)
}

// append returns the slot of a record when that is effective, and the registry has it.
func (j *journal) append(ctx context.Context, group proposer, change *record) (paxosgroup.Slot, error) {
	body, err := json.Marshal(change)
	if err != nil {
		return 0, err
	}
	if len(body) > entry.BodyBytesMax {
		return 0, fmt.Errorf("a record of %d bytes does not fit into the log: publish fewer tables", len(body))
	}
	payload := entry.Payload{Type: entry.TypeReplicationSlot, Body: body}
	at, err := group.ProposeAndWait(ctx, payload.Append(nil))
	for err == nil {
		chosen, moved := j.log.Chosen()
		if chosen >= at {
			_, err = j.current()
			return at, err
		}
		select {
		case <-moved:
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	return 0, err
}
