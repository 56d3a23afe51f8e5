package calm

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
)

// transfer hands the leadership to a follower while the load goes on. Each follower has a dump and a report in progress, and each
// gateway an idle session with some state.
func (r *run) transfer(random *rand.Rand, load *load, watch *watch) {
	load.nightly.stop() // the manual says not to transfer during a migration
	ctx, cancel := context.WithTimeout(context.Background(), 2*hangsAfter)
	defer cancel()
	followers := r.Others(r.Leader())
	target := followers[random.IntN(len(followers))]

	for _, region := range followers { // or a report would block the replay of the last migration
		r.record("reads", region, r.awaitApplied(region))
	}

	transferred := make(chan struct{})
	finish := sync.OnceFunc(func() { close(transferred) })
	var ready, ended sync.WaitGroup
	defer ended.Wait()
	defer finish()
	// across runs a client that calls wait where the transfer is to happen.
	across := func(what, region string, client func(wait func()) error) {
		ready.Add(1)
		ended.Go(func() {
			wait := sync.OnceFunc(func() { ready.Done(); <-transferred })
			defer wait()
			if err := client(wait); err != nil {
				r.find(notKept, "%s in %s, at the transfer to %s: %v", what, region, target, err)
			}
		})
	}
	for _, region := range followers {
		across("a dump", region, func(wait func()) error { return r.dump(region, wait) })
		across("a report", region, session(ctx, r.DSN(region),
			"BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT count(*) FROM orders", "SELECT count(*) FROM events; COMMIT"))
	}
	for _, region := range r.Names {
		across("an idle session", region, session(ctx, r.GatewayAt(region, "gateway", ""),
			"SET app.divisor = 1; PREPARE divide AS SELECT 1 / current_setting('app.divisor')::int", "EXECUTE divide"))
	}
	ready.Wait()

	r.note("transfer to %s", target)
	watch.transferring.Store(true)
	r.note("%s", r.HandOver(target))
	r.Leader(target)
	time.Sleep(3 * time.Second) // to show that the new leader ends no session a little later
}

// session returns a client that runs one text before the transfer, and one after it.
func session(ctx context.Context, dsn, before, after string) func(wait func()) error {
	return func(wait func()) error {
		conn, err := pgx.Connect(ctx, dsn)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		for _, sql := range []string{before, after} {
			if _, err := conn.Exec(ctx, sql); err != nil {
				return fmt.Errorf("%s: %w", sql, err)
			}
			wait()
		}
		return nil
	}
}
