package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"quorate/deploy/sandbox"
	"quorate/sidecar/status/admin/adminpb"
)

// Some faults matter only if they hit one region at one point of a fold or an unfold, which
// independent draws rarely bring about. The faults here are such combinations.

// stepWithin bounds each step of them. Other faults may keep a step from happening at all.
const stepWithin = 8 * time.Second

// oneAtATime leaves out a combined fault while another lasts: they would undo each other's steps.
func oneAtATime(inject injection) injection {
	return func(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
		if !r.combining.CompareAndSwap(false, true) {
			return nil, errors.New("another combined fault lasts")
		}
		defer r.combining.Store(false)
		return inject(ctx, r, f)
	}
}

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

// once repeats what a client of its own does in the shard until that is acknowledged.
func (r *run) once(ctx context.Context, do func(context.Context, *client) outcome) error {
	c := &client{run: r, rng: rand.New(rand.NewPCG(1, 1))}
	defer func() {
		if c.conn != nil {
			c.conn.Close(ctx)
		}
	}()
	return r.eventually(ctx, stepWithin, func(ctx context.Context) error {
		if result := do(ctx, c); result != acknowledged {
			return fmt.Errorf("a transaction in %s is %v", r.shard, result)
		}
		return nil
	})
}

// moveUnseen folds and unfolds a shard, each time while a region is cut off. A linearizable
// read begins there just before the region hears of it, and a lock holds up the first rows that
// the shard has written since, so that their log is the last to be applied.
func moveUnseen(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	s, lead := r.moved(f), r.leading()
	if lead == "" {
		return nil, errors.New("no region leads main")
	}
	bystanders := r.without(lead, r.Names[(1+f.n%(len(r.shards)-1))%len(r.Names)]) // the shard's preferred region
	region, w := bystanders[f.n/2%len(bystanders)], workloadOf[*levels](s)
	// A gateway makes one request for all its readers. Ours would wait for one that began before
	// the move, and then make its own when the region knows of it.
	r.reserved.Store(&region)
	defer r.reserved.Store(nil)
	unseen := func(apart bool) error {
		if err := r.eventually(ctx, stepWithin, func(context.Context) error { return s.shows(region, !apart) }); err != nil {
			return err
		}
		conn, err := connect(ctx, s.gateway(region, "gateway_read", "linearizable"), nil)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		// This prepares the statement. The gateway makes a request for that too.
		if !w.compare(conn, region, "linearizable", w.before(time.Now()), stepWithin) {
			return errors.New("the region answers no read")
		}
		holder, err := connect(ctx, s.tables(region), nil)
		if err != nil {
			return err
		}
		defer holder.Close(ctx)
		if _, err := holder.Exec(ctx, `BEGIN; LOCK obstacle IN SHARE MODE`); err != nil {
			return err
		}
		if err := r.Partition(ctx, region); err != nil {
			return err
		}
		err = s.move(ctx, lead, apart)
		if err == nil {
			err = s.once(ctx, func(ctx context.Context, c *client) outcome {
				if result := c.single(ctx, `INSERT INTO obstacle VALUES (1)`); result != acknowledged {
					return result
				}
				return w.write(ctx, c)
			})
		}
		if err != nil {
			return errors.Join(err, r.Heal(ctx, region))
		}
		least, answered := w.before(time.Now()), make(chan bool, 1)
		go func() { answered <- w.compare(conn, region, "linearizable", least, 2*stepWithin) }()
		sleep(ctx, 200*time.Millisecond)
		err = errors.Join(r.Heal(ctx, region), r.eventually(ctx, stepWithin, func(ctx context.Context) error {
			var waiting int
			return holder.QueryRow(ctx, `SELECT pid FROM pg_locks WHERE NOT granted AND relation = 'obstacle'::regclass`).Scan(&waiting)
		}))
		sleep(ctx, 2*time.Second) // for the other logs to be applied
		holder.Close(ctx)
		if !<-answered {
			return errors.Join(err, errors.New("the read was not answered"))
		}
		return err
	}
	apart := s.shows(lead, true) == nil
	if err := unseen(!apart); err != nil {
		return nil, err
	}
	return nil, unseen(apart)
}

// moveAroundStall has main's leader hand out sequence values of a folded shard, and the shard's
// own leader many more. Then the server of main's leader restarts in place, or
// stalls, and it takes the shard's writes again.
func moveAroundStall(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	s, lead := r.moved(f), r.leading()
	if lead == "" {
		return nil, errors.New("no region leads main")
	}
	draw := func() error {
		return s.once(ctx, func(ctx context.Context, c *client) outcome { return workloadOf[*tickets](s).draw(ctx, c, 3000) })
	}
	stall := func() error {
		if f.n/2%4 != 1 {
			_, err := killBackend(ctx, r, fault{region: lead})
			return err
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
	for _, step := range []func() error{move(false), draw, move(true), draw, stall, leadAgain, move(false), draw, move(true)} {
		if err := step(); err != nil {
			return nil, err
		}
	}
	return nil, nil
}
