package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
)

// ErrNoRecord refuses what needs the cluster record.
var ErrNoRecord = errors.New("this cluster is configured by its region.yaml files: run paxosctl cluster adopt to manage it with commands")

// RecordSource is the way to main's leader.
type RecordSource interface {
	Read(context.Context, *sidecarpb.ReadRecordRequest) (*sidecarpb.ReadRecordReply, error)
	Propose(context.Context, *sidecarpb.ProposeRecordRequest) (*sidecarpb.RecordChanges, error)
}

// Recorded is the record, with the membership that carries it.
type Recorded struct {
	*config.Record
	Membership  paxosgroup.Membership
	FromLeader  bool     // otherwise it may be out of date
	Peers       []string // see sidecarpb.ReadRecordReply
	Authorities []byte   // likewise
}

// ReadRecord returns the record, or ErrNoRecord.
func ReadRecord(ctx context.Context, source RecordSource) (r Recorded, err error) {
	reply, err := source.Read(ctx, &sidecarpb.ReadRecordRequest{})
	if err != nil {
		return r, err
	}
	r.FromLeader, r.Peers, r.Authorities = reply.FromLeader, reply.Peers, reply.Authorities
	if r.Membership, err = paxosgroup.DecodeMembership(reply.Membership); err != nil {
		return r, err
	}
	if r.Record, err = config.DecodeRecord(r.Membership.Record); err == nil && r.Record == nil {
		err = ErrNoRecord
	}
	return r, err
}

// EditRecord has the leader propose the record as edit leaves it. While the cluster is busy or
// has no leader, it starts over until ctx ends.
func EditRecord(ctx context.Context, source RecordSource, dryRun bool, edit func(Recorded) error) (changes []string, err error) {
	err = UntilTaken(ctx, func() error {
		r, err := ReadRecord(ctx, source)
		if err != nil {
			return err
		}
		if !r.FromLeader {
			return errNoLeader
		}
		if err := edit(r); err != nil {
			return err
		}
		reply, err := source.Propose(ctx, &sidecarpb.ProposeRecordRequest{Epoch: r.Membership.Epoch, Record: r.Encode(), DryRun: dryRun})
		changes = reply.GetChanges()
		return err
	})
	return changes, err
}

var errNoLeader = status.Error(codes.Aborted, "no region leads main: see paxosctl status")

// UntilTaken repeats a call while it is aborted, and until ctx ends.
func UntilTaken(ctx context.Context, call func() error) error {
	for {
		err := call()
		if status.Code(err) != codes.Aborted {
			return err
		}
		// No call begins that the deadline would cut short: its outcome would be unknown.
		if end, ok := ctx.Deadline(); ok && time.Until(end) < time.Second {
			return err
		}
		select {
		case <-time.After(changeEvery):
		case <-ctx.Done():
			return err
		}
	}
}

// Unchanged wraps an operator's edit, so that it is refused if another operator has changed the
// record since the first attempt: it was meant for a cluster that no longer exists.
func Unchanged(edit func(Recorded) error) func(Recorded) error {
	var first *config.Record
	return func(r Recorded) error {
		if first == nil {
			first = r.Clone()
		}
		if r.Version != first.Version {
			return fmt.Errorf("the cluster was changed meanwhile (%s): see paxosctl cluster show, and repeat the command if it still applies", strings.Join(first.Changes(r.Record), "; "))
		}
		return edit(r)
	}
}
