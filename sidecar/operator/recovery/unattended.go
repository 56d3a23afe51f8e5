package recovery

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	"quorate/sidecar/cluster/role"
	"quorate/sidecar/operator/recovery/recoverypb"
	"quorate/tick"
)

const (
	// planAgain is the pause after a plan that was refused.
	planAgain = 5 * time.Second
	// adviceKept is how long the choice of the best database counts. To make it, each region opens its database to superusers.
	adviceKept = 2 * time.Minute
	// attemptAgain is the pause after an attempt that has failed, because each one restarts the sidecars.
	attemptAgain = 20 * time.Second
	// attemptWithin bounds an attempt, which copies each log.
	attemptWithin = 10 * time.Minute
)

// adoptUnattended does what paxosctl recover --from-database does, if this region's database is the last good one.
// Otherwise it finds the database that HEALTH names to the operator. It returns when ctx or the run has ended.
func (r *Region) adoptUnattended(ctx context.Context) {
	if s, _ := r.now(); r.apart {
		if s.Unattended {
			r.completeUnattended(ctx, s)
		}
		return
	}
	var told advice
	for pause := tick.Idle; r.cfg.Database != nil && tick.Wait(ctx, pause) == nil; {
		standing := r.running().Standing()
		if pause = tick.Idle; !standing.Waited {
			told = advice{}
			continue
		}
		why := told.why
		standing.Unrivalled = true // the plan finds that out
		if role.FateOf(standing) == role.Adopt && time.Since(*r.cfg.Failed) >= attemptAgain {
			err := r.beginUnattended(ctx)
			if err == nil || ctx.Err() != nil {
				return
			}
			if pause, why = planAgain, err.Error(); why != told.why {
				r.cfg.Logger.Error("the cluster cannot go on with this database by itself, retrying: paxosctl recover plan --from-database shows what an operator can do", "err", err)
			}
		}
		if why != told.why || time.Now().After(told.until) {
			told = r.advise(ctx, why)
		}
		r.running().NoteUnadopted(told.why, told.best)
	}
}

// advice is what HEALTH tells an operator: see Running.NoteUnadopted.
type advice struct {
	why, best string
	until     time.Time
}

func (r *Region) advise(ctx context.Context, why string) advice {
	a, final := advice{why: why}, false
	err := r.coordinate(ctx, func(ctx context.Context, c *Coordinator) (err error) {
		a.best, final, err = c.bestDatabase(ctx, r.cfg.Region.Region)
		return err
	})
	if a.until = time.Now().Add(adviceKept); err != nil || !final {
		a.until = time.Now().Add(planAgain)
	}
	return a
}

func (r *Region) unattendedOptions() Options {
	return Options{FromDatabase: r.cfg.Region.Region, unattended: true}
}

// beginUnattended freezes this region if a plan succeeds. The next run goes on from there.
func (r *Region) beginUnattended(ctx context.Context) error {
	return r.coordinate(ctx, func(ctx context.Context, c *Coordinator) error {
		if _, err := c.Plan(ctx, r.unattendedOptions()); err != nil {
			return err
		}
		r.cfg.Logger.Error("no other region has a sound database: the cluster goes on with this one, under a new cluster id")
		id, _ := r.cfg.Member.Current()
		return r.freezeAs(&recoverypb.FreezeRequest{Target: &recoverypb.Target{ClusterId: id.ClusterID, Attempt: rand.Uint64()}, FromDatabase: id.Region}, true)
	})
}

// completeUnattended carries out the attempt for which this region has frozen itself, or takes it back.
func (r *Region) completeUnattended(ctx context.Context, s state) {
	err := r.coordinate(ctx, func(ctx context.Context, c *Coordinator) error {
		plan, err := c.Plan(ctx, r.unattendedOptions())
		if now, _ := r.now(); err == nil && now.Attempt != s.Attempt {
			err = errTakenOver
		}
		if err == nil {
			a := &attempt{Coordinator: c, clusterID: s.ClusterID, id: s.Attempt, survivors: plan.survivors()}
			_, err = a.apply(ctx, plan)
		}
		return err
	})
	if err == nil || ctx.Err() != nil { // the switch ends ctx
		return
	}
	*r.cfg.Failed = time.Now()
	err = errors.Join(err, r.cancel(&recoverypb.Target{ClusterId: s.ClusterID, Attempt: s.Attempt}))
	r.cfg.Logger.Error("the attempt to go on with this database has failed", "err", err)
}

// coordinate calls do with a coordinator that is connected to this region within the process.
func (r *Region) coordinate(ctx context.Context, do func(context.Context, *Coordinator) error) error {
	ctx, cancel := context.WithTimeout(ctx, attemptWithin)
	defer cancel()
	pipe, server := bufconn.Listen(partBytes), grpc.NewServer(grpc.WaitForHandlers(true))
	r.RegisterAdmin(server)
	go func() { _ = server.Serve(pipe) }() // it ends with Stop
	defer server.Stop()
	conn, err := grpc.NewClient("passthrough:///"+r.cfg.Region.Region, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return pipe.DialContext(ctx) }))
	if err != nil {
		return err
	}
	defer conn.Close()
	return do(ctx, &Coordinator{Conn: conn, Say: func(step string) { r.cfg.Logger.Info("recovery", "step", step) }})
}

// rejoin makes a region that has missed an adoption a new replica of the recovered cluster. The caller holds working.
func (r *Region) rejoin(ctx context.Context, heardFrom string) error {
	if db := r.cfg.Database; db != nil {
		if err := db.ShutOut(ctx); err != nil {
			return err
		}
	}
	r.dropDraft()
	id, _ := r.cfg.Member.Current()
	next := *id
	next.Superseded = "the cluster has gone on with the database of another region"
	if err := r.set(state{Phase: rejoining, ClusterID: id.ClusterID, Next: &next}); err != nil {
		return err
	}
	r.cfg.Logger.Warn("the cluster was recovered while this region did not answer: it joins again, and is seeded", "peer_region", heardFrom)
	r.cfg.Restart()
	return nil
}
