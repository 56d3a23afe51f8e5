package control

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/cluster/placement"
	"quorate/sidecar/operator/control/controlpb"
	"quorate/sidecar/shard"
	"quorate/sidecar/status/admin"
)

// stepWithin bounds each fold, the change itself, and each unfold. These do not end with the command, so that an
// interrupted one leaves no shard folded, and no schema between two shards.
const stepWithin = time.Minute

// turnWithin bounds how long a command waits for earlier ones, as those of other sign-ups do.
const turnWithin = 90 * time.Second

// wholeStep returns the context of such a step.
func wholeStep(command context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(command), stepWithin)
}

// ChangeService implements controlpb.ShardChangesServer for operators.
type ChangeService struct {
	controlpb.UnimplementedShardChangesServer
	Serving func() (*Placer, error)
}

// Change implements controlpb.ShardChangesServer.
func (m *ChangeService) Change(r *controlpb.ChangeRequest, stream grpc.ServerStreamingServer[controlpb.Progress]) error {
	p, err := m.Serving()
	if err == nil {
		err = p.changeAnywhere(stream.Context(), r, reporter(stream))
	}
	return admin.Refusal(err)
}

// changeService implements it for other regions.
type changeService struct {
	controlpb.UnimplementedShardChangesServer
	placer *Placer
}

// Change implements controlpb.ShardChangesServer.
func (m *changeService) Change(r *controlpb.ChangeRequest, stream grpc.ServerStreamingServer[controlpb.Progress]) error {
	if r.ClusterId != m.placer.clusterID {
		return status.Errorf(codes.FailedPrecondition, "this sidecar belongs to cluster %016x, not %016x", m.placer.clusterID, r.ClusterId)
	}
	return admin.Refusal(m.placer.change(stream.Context(), r, reporter(stream)))
}

// report tells the operator of a step.
type report func(format string, args ...any)

func reporter(stream grpc.ServerStreamingServer[controlpb.Progress]) report {
	return func(format string, args ...any) {
		_ = stream.Send(&controlpb.Progress{Step: fmt.Sprintf(format, args...)}) // the context ends if the operator has gone
	}
}

// changeAnywhere has main's leader carry out a command.
func (p *Placer) changeAnywhere(ctx context.Context, r *controlpb.ChangeRequest, say report) error {
	leader, conn, err := p.main.ToLeader()
	if err != nil {
		return err
	}
	if conn == nil {
		return p.change(ctx, r, say)
	}
	r.ClusterId = p.clusterID
	stream, err := controlpb.NewShardChangesClient(conn).Change(ctx, r)
	for err == nil {
		var progress *controlpb.Progress
		if progress, err = stream.Recv(); err == nil {
			say("%s", progress.Step)
		}
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return admin.Relayed(leader, err)
}

// plan returns the definitions that a command asks for.
func (p *Placer) plan(r *controlpb.ChangeRequest) (placement.Definitions, error) {
	all, main := p.shards.Definitions(), r.Shard == admin.MainShard
	switch {
	case moves(r) && main:
		return all.Move(r.Schemas, "")
	case r.Shard == "":
		return nil, errors.New("the name of the shard is empty")
	case moves(r):
		return all.Move(r.Schemas, r.Shard)
	case r.Action == controlpb.ChangeRequest_ACTION_SET && main:
		return nil, errors.New("main's preferred region is a setting: paxosctl cluster set preferred_leader=" + r.Leader)
	case r.Action == controlpb.ChangeRequest_ACTION_SET:
		if err := p.main.CheckLeader(r.Leader); err != nil {
			return nil, err
		}
		return all.Set(r.Shard, r.Leader)
	case r.Action == controlpb.ChangeRequest_ACTION_DROP && main:
		return nil, errors.New("main cannot be dropped: it has all schemas that belong to no other shard")
	case r.Action == controlpb.ChangeRequest_ACTION_DROP:
		return all.Drop(r.Shard)
	}
	return nil, fmt.Errorf("unknown action %v", r.Action)
}

func moves(r *controlpb.ChangeRequest) bool {
	return r.Action == controlpb.ChangeRequest_ACTION_MOVE || r.Action == controlpb.ChangeRequest_ACTION_MOVE_SEVERAL
}

// movedSchemas lists the schemas that a command gives to another shard.
func (p *Placer) movedSchemas(r *controlpb.ChangeRequest) []string {
	switch {
	case moves(r):
		return r.Schemas
	case r.Action == controlpb.ChangeRequest_ACTION_DROP:
		dropped, _ := p.shards.Definitions().Find(r.Shard) // plan has found it
		return dropped.Schemas
	}
	return nil
}

// change folds the shards concerned, logs their new definitions, and unfolds those that were apart. Schemas of main join a shard without that.
func (p *Placer) change(ctx context.Context, r *controlpb.ChangeRequest, say report) error {
	queued, cancel := context.WithTimeout(ctx, turnWithin)
	defer cancel()
	if p.changing.Acquire(queued, 1) != nil {
		return errors.New("other commands are still changing shards: run this one again when they have ended")
	}
	defer p.changing.Release(1)
	changes, err := p.plan(r)
	if err != nil || len(changes) == 0 {
		return err
	}
	if moved := p.movedSchemas(r); len(moved) > 0 {
		if err := p.CheckSchemas(ctx, moved); err != nil {
			return err
		}
	}
	var apart []*shard.Shard
	for _, d := range changes {
		x, err := p.shards.Find(d.Name)
		if err != nil {
			return err
		}
		if err := p.lockMoving(ctx, x, movedWithin); err != nil {
			return fmt.Errorf("%w: run this command again when that has ended", err)
		}
		defer p.unlockMoving(x)
		if busy := p.migrations.busy(d.Name, "", time.Now()); busy != "" {
			return fmt.Errorf("shard %s: %s: run this command again when that has ended", d.Name, busy)
		}
		if x.Snapshot().Apart {
			apart = append(apart, x)
		}
	}
	if schemas := p.joining(changes); len(schemas) > 0 && len(apart) == 1 {
		if joined, err := p.join(ctx, apart[0], schemas, r.DryRun, say); joined {
			return err
		}
	}
	if err := p.main.CheckRedefinition(ctx, changes); err != nil {
		return err
	}
	if r.DryRun {
		describePlan(changes, apart, say)
		return nil
	}
	err = p.redefineFolded(ctx, changes, apart, say)
	for _, x := range apart {
		err = errors.Join(err, p.unfoldAgain(ctx, x, say))
	}
	if err != nil || r.Action != controlpb.ChangeRequest_ACTION_SET || len(apart) == 0 {
		return err
	}
	if pause, err := apart[0].Transfers().AskTransfer(ctx, r.Leader, admin.TransferOptions{}); err != nil {
		say("region %s takes over when it can: %v", r.Leader, err)
	} else {
		say("region %s leads shard %s%s", r.Leader, r.Shard, paused(pause.Total))
	}
	return nil
}

func (p *Placer) redefineFolded(ctx context.Context, changes placement.Definitions, apart []*shard.Shard, say report) error {
	for _, x := range apart {
		step, cancel := wholeStep(ctx)
		pause, err := p.foldShard(step, x)
		if cancel(); err != nil {
			return err
		}
		say("shard %s is folded%s", x.Name(), paused(pause))
		if err := ctx.Err(); err != nil {
			return err
		}
	}
	ctx, cancel := wholeStep(ctx)
	defer cancel()
	for _, d := range changes {
		if err := p.main.Redefine(ctx, d); err != nil {
			return err
		}
		if len(d.Schemas) == 0 {
			say("shard %s is dropped: its schemas belong to main", d.Name)
		} else {
			say("shard %s has %s", d.Name, describe(d))
		}
	}
	return nil
}

// unfoldAgain gives a shard its log back, unless it was dropped or never folded.
func (p *Placer) unfoldAgain(ctx context.Context, x *shard.Shard, say report) error {
	if x.Dropped() || x.Snapshot().Apart {
		return nil
	}
	ctx, cancel := wholeStep(ctx)
	defer cancel()
	pause, err := p.unfold(ctx, x)
	if err != nil {
		return fmt.Errorf("shard %s may still be folded: %w. Once that is solved, run: paxosctl shard unfold %[1]s", x.Name(), err)
	}
	say("shard %s is unfolded%s", x.Name(), paused(pause))
	return nil
}

func describePlan(changes placement.Definitions, apart []*shard.Shard, say report) {
	for _, d := range changes {
		folded := slices.ContainsFunc(apart, func(x *shard.Shard) bool { return x.Name() == d.Name })
		switch {
		case len(d.Schemas) == 0:
			say("shard %s would be dropped: its schemas would belong to main", d.Name)
		case folded:
			say("shard %s would be folded, get %s, and be unfolded", d.Name, describe(d))
		default:
			say("shard %s would get %s, and stay folded", d.Name, describe(d))
		}
	}
}

func describe(d placement.Definition) string {
	return fmt.Sprintf("preferred region %s and schemas %s", d.Leader, strings.Join(d.Schemas, ", "))
}

func paused(d time.Duration) string {
	if d <= 0 {
		return ""
	}
	return fmt.Sprintf("; its writes paused for %d ms", d.Milliseconds())
}
