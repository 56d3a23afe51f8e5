package chaos

import (
	"context"
	"errors"
	"slices"

	"quorate/deploy/sandbox"
)

// gatewayKinds are the faults of the member of kind gateway. All other faults leave it running.
var gatewayKinds = []kind{
	{"gateway killed", 1, []role{anybody}, killGateway},
	{"gateway paused", 2, []role{anybody}, pauseGateway},
	{"gateway cut off with a region", 3, both, cutOffGateway},
	{"gateway removed and added", 2, []role{anybody}, removeGateway},
}

// sidecars returns the names of all members, with or without a database.
func (r *run) sidecars() []string { return slices.Concat(r.Names, r.Gateways) }

func killGateway(ctx context.Context, r *run, _ fault) (func(context.Context) error, error) {
	return r.startRegion(r.Gateways[0]), r.Kill(ctx, r.Gateways[0], sandbox.Sidecar)
}

// pauseGateway has the gateway sleep while the leader's machine is lost, every second time.
func pauseGateway(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	resume := func(ctx context.Context) error {
		_ = r.Resume(ctx, r.Gateways[0], sandbox.Sidecar) // an error: it was killed meanwhile
		return nil
	}
	lead := r.regionOf(ctx, fault{role: leader, n: f.n})
	if err := r.Pause(ctx, r.Gateways[0], sandbox.Sidecar); err != nil || f.n%2 == 0 {
		return resume, err
	}
	return func(ctx context.Context) error { return errors.Join(resume(ctx), r.StartRegion(ctx, lead)) }, r.Kill(ctx, lead, sandbox.Both)
}

// cutOffGateway leaves the gateway with one region. If that leads, both learn late that another one has taken over.
func cutOffGateway(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	island := []string{r.Gateways[0], r.regionOf(ctx, f)}
	return r.heal(island...), r.Partition(ctx, island...)
}

func removeGateway(ctx context.Context, r *run, _ fault) (func(context.Context) error, error) {
	return r.changeMember(ctx, func() string { return r.Gateways[0] }, "remove")
}

// checkGatewayMembers wants each gateway member to take sessions to the leader of every shard after the faults.
func (r *run) checkGatewayMembers(ctx context.Context) {
	for _, member := range r.Gateways {
		for _, s := range r.shards {
			if err := r.eventually(ctx, *within, func(ctx context.Context) error {
				conn, err := connect(ctx, s.gateway(member, "gateway", ""), nil)
				if err != nil {
					return err
				}
				defer conn.Close(context.WithoutCancel(ctx))
				_, err = conn.Exec(ctx, `DELETE FROM unkeyed WHERE false`) // Only the leader's fence lets it pass.
				return err
			}); err != nil {
				r.violate("%s: %s takes no writes %v after the faults: %v", s.shard, member, *within, err)
			}
		}
	}
}
