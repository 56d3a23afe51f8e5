// Package shardlog reads the log of a shard, and keeps track of what must stay in it. Whatever
// consumes transactions, such as the change feed, follows a log with a Reader and registers
// as a Consumer, so that truncation need not know it.
//
// Main's log has the entries of all databases of a server. A Reader and ReplayTransaction are told which database
// is meant, and give no payload of another one.
//
// replaying.go joins a log and package replay: it says which entries change a database, which may
// share a batch, and what the messages in them mean. Regions and restores both go through it, so
// that they cannot read the log in different ways.
package shardlog

import (
	"context"
	"errors"
	"fmt"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/replication/entry"
)

// Group is the part of a consensus group that a Reader uses.
type Group interface {
	Log
	Chosen() (paxosgroup.Slot, <-chan struct{})
	Status() paxosgroup.Status
}

// Entry is a chosen entry with its verdict.
type Entry struct {
	paxosgroup.Delivered
	Payload entry.Payload // decoded, if IsData
	// Foreign is the type of an effective payload that belongs to another database than the reader's; otherwise 0.
	Foreign entry.Type
}

// IsData reports whether the entry is effective and has a payload of package entry, in the reader's database.
func (e *Entry) IsData() bool {
	return e.Verdict == paxosgroup.Effective && e.Entry.Kind == paxosgroup.KindData && e.Foreign == 0
}

// TruncatedError says that the log no longer has the slot that a Reader is at.
type TruncatedError struct{ Base paxosgroup.Slot }

func (e *TruncatedError) Error() string {
	return fmt.Sprintf("the log is truncated up to slot %d", e.Base)
}

// Reader follows a log in slot order. One goroutine uses it.
type Reader struct {
	group    Group
	next     paxosgroup.Slot
	database entry.Database
	all      bool // it reads every database
}

// NewReader returns a reader of all databases that begins at a slot. Its caller must mind Header.Database.
func NewReader(group Group, from paxosgroup.Slot) *Reader {
	return &Reader{group: group, next: from, all: true}
}

// NewDatabaseReader returns a reader of one database. It returns the slots of the others too, without their payloads.
func NewDatabaseReader(group Group, from paxosgroup.Slot, database entry.Database) *Reader {
	return &Reader{group: group, next: from, database: database}
}

// Position returns the first slot that Next has not returned.
func (r *Reader) Position() paxosgroup.Slot { return r.next }

// Next waits until another slot is chosen, and returns at least one entry and about maxBytes at most.
func (r *Reader) Next(ctx context.Context, maxBytes int) ([]Entry, error) {
	for {
		chosen, moved := r.group.Chosen()
		if r.next <= chosen {
			break
		}
		select {
		case <-moved:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	batch, err := r.group.Read(r.next, maxBytes)
	if errors.As(err, new(*TruncatedError)) || errors.As(err, new(*UnreachableError)) || err != nil && ctx.Err() != nil { // see Remote.Behind
		return nil, err
	}
	if err != nil {
		if base := r.group.Status().Base; base >= r.next || errors.Is(err, runner.ErrCompacted) {
			return nil, &TruncatedError{Base: base}
		}
		return nil, fmt.Errorf("read slot %d: %w", r.next, err)
	}
	entries := make([]Entry, len(batch))
	for i, d := range batch {
		if want := r.next + paxosgroup.Slot(i); d.Slot != want {
			return nil, fmt.Errorf("the log gave slot %d instead of %d", d.Slot, want)
		}
		e := &entries[i]
		if e.Delivered = d; e.IsData() {
			if e.Payload, err = entry.Decode(d.Entry.Payload); err != nil {
				return nil, fmt.Errorf("slot %d: %w", d.Slot, err)
			}
			if !r.all && e.Payload.Header.Database != r.database {
				e.Foreign, e.Payload, e.Entry.Payload = e.Payload.Type, entry.Payload{}, nil
			}
		}
	}
	r.next += paxosgroup.Slot(len(entries))
	return entries, nil
}

// Fragments yields the bodies of the large transaction that an entry commits.
func (r *Reader) Fragments(commit Entry, yield func(body []byte) error) error {
	return Fragments(r.group, commit.Delivered, commit.Payload, yield)
}
