package shardlog

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/replication/entry"
	"quorate/sidecar/host/link"
	"quorate/sidecar/shard/shardlog/shardlogpb"
	"quorate/sidecar/status/fanout"
)

const (
	// baseWithin bounds the question where another region's log begins, and readWithin the wait for the first byte of a read.
	baseWithin = 2 * time.Second
	readWithin = time.Minute
	// readBytesMax bounds the payload of one answer, unless a single entry is larger.
	readBytesMax  = 4 << 20
	replyBytesMax = entry.BodyBytesMax + 4*readBytesMax
)

// Remote reads from other regions what this region's log lacks, because it was truncated further or began
// with an image. Chosen entries and their verdicts are the same in every region, so any member will do.
type Remote struct {
	Clients interface {
		Conn(region string) (*grpc.ClientConn, error)
	}
	ClusterID uint64
	Region    string // this one
	// IsGateway, unless nil, names the members that are never asked, so that nothing waits for one that is down.
	IsGateway func(paxosgroup.Member) bool
	// RecoveryGap, unless nil, returns the slot up to which a recovery has made a shard's log an incomplete history; 0: none has.
	RecoveryGap func(shard string) paxosgroup.Slot

	sinceRecovery bool
}

// SinceRecovery returns a Remote to which the other regions' logs begin after the gap of the last recovery. Only its
// survivors know of that gap, so a region that has joined later learns it from them.
func (r Remote) SinceRecovery() *Remote {
	r.sinceRecovery = true
	return &r
}

// UnreachableError says that no region that answered has a slot, and that others may have it.
type UnreachableError struct{ Regions []string }

func (e *UnreachableError) Error() string {
	return "no region that answers has this part of the log; no answer from " + strings.Join(e.Regions, ", ")
}

// Others lists the other regions that have a replica of a group, without gateways.
func (r *Remote) Others(group Group) []string {
	var regions []string
	for _, m := range group.Status().Membership.All() {
		if m.Region != r.Region && !slices.Contains(regions, m.Region) && (r.IsGateway == nil || !r.IsGateway(m)) {
			regions = append(regions, m.Region)
		}
	}
	return regions
}

func (r *Remote) read(ctx context.Context, region, shard string, from paxosgroup.Slot, maxBytes int) (*shardlogpb.ReadReply, error) {
	conn, err := r.Clients.Conn(region)
	if err != nil {
		return nil, err
	}
	request := &shardlogpb.ReadRequest{ClusterId: r.ClusterID, Shard: shard, From: uint64(from), MaxBytes: uint64(maxBytes)}
	return shardlogpb.NewLogsClient(link.Patient(conn, readWithin)).Read(ctx, request, grpc.MaxCallRecvMsgSize(replyBytesMax))
}

// regionBase is where a region's log begins.
type regionBase struct {
	region string
	base   paxosgroup.Slot
	gap    paxosgroup.Slot // see Remote.RecoveryGap
}

// bases asks all other members at once. The nearest comes first.
func (r *Remote) bases(ctx context.Context, shard string, group Group) (answers []regionBase, silent []string) {
	all := fanout.Ask(ctx, r.Others(group), baseWithin, func(ctx context.Context, region string) (regionBase, error) {
		reply, err := r.read(ctx, region, shard, 0, 0)
		return regionBase{region, paxosgroup.Slot(reply.GetBase()), paxosgroup.Slot(reply.GetRecoveryGap())}, err
	})
	answers = all.NearestFirst()
	if r.sinceRecovery {
		var gap paxosgroup.Slot
		for _, a := range answers {
			gap = max(gap, a.gap)
		}
		for i := range answers {
			answers[i].base = max(answers[i].base, gap)
		}
	}
	return answers, all.Silent()
}

// LowestBase returns the slot after which the longest log of a shard begins, among this region and the members
// that answer. If some do not, it returns an *UnreachableError as well.
func (r *Remote) LowestBase(ctx context.Context, shard string, group Group) (paxosgroup.Slot, error) {
	lowest := group.Status().Base
	answers, silent := r.bases(ctx, shard, group)
	for _, a := range answers {
		lowest = min(lowest, a.base)
	}
	if len(silent) > 0 {
		return lowest, &UnreachableError{Regions: silent}
	}
	return lowest, nil
}

// Holders lists the members that answer and have the entries after a slot, this region included.
func (r *Remote) Holders(ctx context.Context, shard string, group Group, after paxosgroup.Slot) (regions []string) {
	answers, _ := r.bases(ctx, shard, group)
	for _, a := range append(answers, regionBase{region: r.Region, base: group.Status().Base}) {
		if a.base <= after {
			regions = append(regions, a.region)
		}
	}
	slices.Sort(regions)
	return regions
}

// Behind returns a group that asks the other members for truncated slots, until ctx ends. One goroutine uses it.
// If no member has a slot, Read returns a *TruncatedError, or an *UnreachableError if some have not answered.
func (r *Remote) Behind(ctx context.Context, shard string, group Group) Group {
	var supplier string // the region that answered the last read
	return extendedGroup{Group: group, readElsewhere: func(from paxosgroup.Slot, maxBytes int) (entries []paxosgroup.Delivered, err error) {
		if supplier != "" {
			if entries = r.entriesOf(ctx, supplier, shard, from, maxBytes); len(entries) > 0 {
				return entries, nil
			}
		}
		supplier, entries, err = r.search(ctx, shard, group, from, maxBytes)
		return entries, err
	}}
}

// search reads from the nearest region that has a slot.
func (r *Remote) search(ctx context.Context, shard string, group Group, from paxosgroup.Slot, maxBytes int) (string, []paxosgroup.Delivered, error) {
	lowest := group.Status().Base
	answers, silent := r.bases(ctx, shard, group)
	for _, a := range answers {
		if lowest = min(lowest, a.base); a.base >= from {
			continue
		}
		if entries := r.entriesOf(ctx, a.region, shard, from, maxBytes); len(entries) > 0 {
			return a.region, entries, nil
		}
		silent = append(silent, a.region)
	}
	switch {
	case ctx.Err() != nil:
		return "", nil, ctx.Err()
	case len(silent) > 0:
		return "", nil, &UnreachableError{Regions: silent}
	}
	return "", nil, &TruncatedError{Base: lowest}
}

// entriesOf returns what a region has from a slot on; nothing if it does not answer.
func (r *Remote) entriesOf(ctx context.Context, region, shard string, from paxosgroup.Slot, maxBytes int) []paxosgroup.Delivered {
	reply, err := r.read(ctx, region, shard, from, maxBytes)
	if err != nil {
		return nil
	}
	entries := make([]paxosgroup.Delivered, len(reply.Entries))
	for i, e := range reply.Entries {
		entries[i] = paxosgroup.Delivered{Slot: from + paxosgroup.Slot(i), Verdict: paxosgroup.Verdict(e.Verdict), Entry: paxosgroup.Entry{
			Kind: paxosgroup.EntryKind(e.Kind), Term: paxosgroup.Ballot{Counter: e.TermCounter, Replica: paxosgroup.ReplicaID(e.TermReplica)}, Number: e.Number,
			Region: e.Region, Incarnation: paxosgroup.Incarnation(e.Incarnation), Payload: e.Payload,
		}}
	}
	return entries
}

// extendedGroup is a group whose log goes back as far as the longest one.
type extendedGroup struct {
	Group
	readElsewhere func(from paxosgroup.Slot, maxBytes int) ([]paxosgroup.Delivered, error)
}

// Read implements Log.
func (g extendedGroup) Read(from paxosgroup.Slot, maxBytes int) ([]paxosgroup.Delivered, error) {
	entries, err := g.Group.Read(from, maxBytes)
	if err != nil && (errors.Is(err, runner.ErrCompacted) || g.Status().Base >= from) {
		return g.readElsewhere(from, maxBytes)
	}
	return entries, err
}

// Register lets other regions read this region's logs. find returns the group of a shard.
func (r *Remote) Register(server *grpc.Server, find func(shard string) (Group, error)) {
	shardlogpb.RegisterLogsServer(server, &logsService{clusterID: r.ClusterID, find: find, recoveryGap: r.RecoveryGap})
}

type logsService struct {
	shardlogpb.UnimplementedLogsServer
	clusterID   uint64
	find        func(shard string) (Group, error)
	recoveryGap func(shard string) paxosgroup.Slot // may be nil
}

// Read implements shardlogpb.LogsServer.
func (s *logsService) Read(_ context.Context, r *shardlogpb.ReadRequest) (*shardlogpb.ReadReply, error) {
	if r.ClusterId != s.clusterID {
		return nil, status.Errorf(codes.FailedPrecondition, "this sidecar belongs to cluster %016x, not %016x", s.clusterID, r.ClusterId)
	}
	group, err := s.find(r.Shard)
	if err != nil {
		return nil, status.Error(codes.NotFound, err.Error())
	}
	reply := &shardlogpb.ReadReply{Base: uint64(group.Status().Base)}
	if s.recoveryGap != nil {
		reply.RecoveryGap = uint64(s.recoveryGap(r.Shard))
	}
	if r.From <= reply.Base {
		return reply, nil
	}
	entries, err := group.Read(paxosgroup.Slot(r.From), int(min(r.MaxBytes, readBytesMax)))
	if err != nil {
		return nil, status.Error(codes.Unavailable, fmt.Sprintf("read slot %d: %v", r.From, err))
	}
	for _, d := range entries {
		e := &d.Entry
		reply.Entries = append(reply.Entries, &shardlogpb.Entry{
			Kind: uint32(e.Kind), TermCounter: e.Term.Counter, TermReplica: uint64(e.Term.Replica), Number: e.Number, Region: e.Region,
			Incarnation: uint64(e.Incarnation), Payload: e.Payload, Verdict: uint32(d.Verdict),
		})
	}
	return reply, nil
}
