package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"quorate/deploy/sandbox"
	"quorate/sidecar/admin/adminpb"
)

// Some faults matter only if they hit one region at one point of a fold or an unfold, which
// independent draws rarely bring about. The faults here are such combinations.

// stepWithin bounds each step of them. Other faults may keep a step from happening at all.
const stepWithin = 8 * time.Second

// workloadOf returns the shard's workload of a type.
func workloadOf[W workload](r *run) W {
	for _, w := range r.works {
		if found, ok := w.(W); ok {
			return found
		}
	}
	panic("the shard has no such workload")
}

// move folds or unfolds the shard, unless it is so already, and waits for a write after that.
func (r *run) move(ctx context.Context, asked string, apart bool) error {
	ctx, cancel := context.WithTimeout(ctx, stepWithin)
	defer cancel()
	step := map[bool]string{false: "fold", true: "unfold"}[apart]
	if err := r.place(ctx, asked, step, &adminpb.ShardPlaceRequest{}); err != nil && r.shows(asked, apart) != nil {
		return err
	}
	return r.awaitWrite(ctx)
}

// shows checks how a region's database has the shard.
func (r *run) shows(region string, apart bool) error {
	is, err := ask[bool](r, region, `SELECT apart FROM quorate.shards WHERE shard = $1`, r.shard)
	if err == nil && is != apart {
		err = fmt.Errorf("%s has not seen %s move", region, r.shard)
	}
	return err
}

// awaitWrite returns when the shard has acknowledged another write.
func (r *run) awaitWrite(ctx context.Context) error {
	since := time.Now()
	return r.eventually(ctx, stepWithin, func(context.Context) error {
		if r.lastAcknowledged().Before(since) {
			return errors.New("no write was acknowledged in " + r.shard)
		}
		return nil
	})
}

// moveUnseen folds and unfolds a shard, each time while a region is cut off. A linearizable
// read begins there just before the region hears of it.
func moveUnseen(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	s, lead := r.moved(f), r.leading()
	if lead == "" {
		return nil, errors.New("no region leads main")
	}
	bystanders := r.without(lead, r.Names[(1+f.n%(len(r.shards)-1))%len(r.Names)]) // the shard's preferred region
	region, w := bystanders[f.n/2%len(bystanders)], workloadOf[*levels](s)
	once := func(apart bool) error {
		if err := r.eventually(ctx, stepWithin, func(context.Context) error { return s.shows(region, !apart) }); err != nil {
			return err
		}
		conn, err := connect(ctx, s.gateway(region, "gateway_read", "linearizable"), nil)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		if err := r.Partition(ctx, region); err != nil {
			return err
		}
		if err := s.move(ctx, lead, apart); err != nil {
			return errors.Join(err, r.Heal(ctx, region))
		}
		sleep(ctx, 500*time.Millisecond) // for writes that the read must show
		healed := make(chan error, 1)
		time.AfterFunc(100*time.Millisecond, func() { healed <- r.Heal(ctx, region) })
		w.compare(conn, region, "linearizable", w.before(time.Now()))
		return <-healed
	}
	if err := once(false); err != nil {
		return nil, err
	}
	return nil, once(true)
}

// moveAroundStall has main's leader hand out sequence values of a folded shard, and the shard's
// own leader many more. Then main's leader loses its sessions with PostgreSQL, or its server
// stalls, and it takes the shard's writes again.
func moveAroundStall(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	s, lead := r.moved(f), r.leading()
	if lead == "" {
		return nil, errors.New("no region leads main")
	}
	draw := func() error {
		c := &client{run: s, rng: rand.New(rand.NewPCG(uint64(f.n), 0))}
		defer func() {
			if c.conn != nil {
				c.conn.Close(ctx)
			}
		}()
		return r.eventually(ctx, stepWithin, func(ctx context.Context) error {
			if result := workloadOf[*tickets](s).draw(ctx, c, 3000); result != acknowledged {
				return fmt.Errorf("a draw is %v", result)
			}
			return nil
		})
	}
	stall := func() error {
		if f.n/2%2 == 0 {
			var n int
			return r.maintenance(ctx, lead, `SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE datname = 'app' AND application_name LIKE 'quorate%'`, &n)
		}
		if err := r.Pause(ctx, lead, sandbox.Postgres); err != nil {
			return err
		}
		sleep(ctx, 100*time.Millisecond) // for answers that were on their way
		return errors.Join(r.awaitWrite(ctx), r.Resume(ctx, lead, sandbox.Postgres))
	}
	leadAgain := func() error {
		return r.eventually(ctx, stepWithin, func(ctx context.Context) error {
			if err := r.awaitWrite(ctx); err != nil {
				return err
			}
			return r.handOver(ctx, lead, lead)
		})
	}
	move := func(apart bool) func() error { return func() error { return s.move(ctx, lead, apart) } }
	unfold := func(context.Context) error { return move(true)() }
	for _, step := range []func() error{move(false), draw, move(true), draw, stall, leadAgain, move(false), draw} {
		if err := step(); err != nil {
			return unfold, err
		}
	}
	return unfold, nil
}
