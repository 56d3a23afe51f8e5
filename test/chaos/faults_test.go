package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"

	"quorate/deploy/sandbox"
	"quorate/sidecar/status/admin/adminpb"
)

// injection injects a fault and returns the function that ends it, or nil if it ends by
// itself. A fault that cannot break anything (a pause of a process that does not run)
// returns an error, and is not counted.
type injection func(ctx context.Context, r *run, f fault) (mend func(context.Context) error, err error)

var both = []role{leader, leader, follower}

// kinds are the faults of processes, of the network and of clients' sessions.
var kinds = []kind{
	{"kill sidecar", 6, both, kill(sandbox.Sidecar)},
	{"kill PostgreSQL", 6, both, kill(sandbox.Postgres)},
	{"kill both", 6, both, kill(sandbox.Both)},
	{"kill two regions", 3, []role{leader, follower}, killTwo},
	{"kill all", 2, []role{anybody}, killAll},
	{"pause sidecar", 6, both, pause(sandbox.Sidecar)},
	{"pause PostgreSQL", 4, both, pause(sandbox.Postgres)},
	{"partition one", 6, both, partition(1)},
	{"partition two", 4, both, partition(2)},
	{"one-way", 5, both, oneWay},
	{"one-way to one", 3, both, oneWayToOne},
	{"slow links", 3, both, slow},
	{"lossy links", 4, both, lossy},
	{"immediate shutdown", 4, both, shutdown(syscall.SIGQUIT)},
	{"fast shutdown", 2, both, shutdown(syscall.SIGINT)},
	{"kill backend", 3, both, killBackend},
	{"cancel waits", 4, []role{leader}, endWaits("pg_cancel_backend", "wait_event = 'SyncRep'")},
	{"terminate waits", 4, []role{leader}, endWaits("pg_terminate_backend", "wait_event = 'SyncRep'")},
	{"terminate sessions", 2, both, endWaits("pg_terminate_backend", "true")},
	{"transfer", 5, []role{anybody}, transfer},
	{"transfer storm", 3, []role{anybody}, transferStorm},
	{"crash while cut off", 3, []role{leader}, crashWhileCutOff},
	{"replay held up", 3, []role{follower}, holdUpReplay},
	{"wipe", 1, []role{follower, leader}, wipe},
}

// regionOf returns whom a fault is for.
func (r *run) regionOf(ctx context.Context, f fault) string {
	if f.region != "" {
		return f.region
	}
	lead := r.shards[f.n/3%len(r.shards)].leading()
	if lead == "" {
		for _, s := range r.Status(ctx).Regions {
			if s.Writable {
				lead = s.Region
			}
		}
	}
	if lead == "" {
		lead = r.Names[f.n%len(r.Names)]
	}
	if f.role == leader {
		return lead
	}
	rest := slices.DeleteFunc(slices.Clone(r.Names), func(n string) bool { return n == lead })
	return rest[f.n%len(rest)]
}

// other returns another region.
func (r *run) other(region string, n int) string {
	rest := slices.DeleteFunc(slices.Clone(r.Names), func(n string) bool { return n == region })
	return rest[n%len(rest)]
}

func (r *run) startRegion(region string) func(context.Context) error {
	return func(ctx context.Context) error { return r.StartRegion(ctx, region) }
}

func kill(part sandbox.Part) injection {
	return func(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
		region := r.regionOf(ctx, f)
		return r.startRegion(region), r.Kill(ctx, region, part)
	}
}

func killTwo(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	first := r.regionOf(ctx, f)
	return r.killSome(ctx, first, r.other(first, f.n/7))
}

func killAll(ctx context.Context, r *run, _ fault) (func(context.Context) error, error) {
	return r.killSome(ctx, r.Names...)
}

// killSome ends regions at about the same moment.
func (r *run) killSome(ctx context.Context, regions ...string) (func(context.Context) error, error) {
	each := func(do func(ctx context.Context, region string) error) func(context.Context) error {
		return func(ctx context.Context) error {
			errs := make([]error, len(regions))
			var doing sync.WaitGroup
			for i, region := range regions {
				doing.Go(func() { errs[i] = do(ctx, region) })
			}
			doing.Wait()
			return errors.Join(errs...)
		}
	}
	err := each(func(ctx context.Context, region string) error { return r.Kill(ctx, region, sandbox.Both) })(ctx)
	return each(r.StartRegion), err
}

func pause(part sandbox.Part) injection {
	return func(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
		region := r.regionOf(ctx, f)
		return func(ctx context.Context) error {
			_ = r.Resume(ctx, region, part) // an error: it was killed meanwhile
			return nil
		}, r.Pause(ctx, region, part)
	}
}

func (r *run) heal(regions ...string) func(context.Context) error {
	return func(ctx context.Context) error { return r.Heal(ctx, regions...) }
}

// partition cuts off count regions, which still reach each other.
func partition(count int) injection {
	return func(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
		island := []string{r.regionOf(ctx, f)}
		for len(island) < count {
			island = append(island, r.other(island[0], f.n/5))
		}
		return r.heal(island...), r.Partition(ctx, island...)
	}
}

// oneWay lets a region receive from all others and send to none, or the reverse.
func oneWay(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	region := r.regionOf(ctx, f)
	var errs []error
	for _, other := range r.sidecars() {
		switch {
		case other == region:
		case f.n%2 == 0:
			errs = append(errs, r.Silence(ctx, region, other))
		default:
			errs = append(errs, r.Silence(ctx, other, region))
		}
	}
	return r.heal(region), errors.Join(errs...)
}

// oneWayToOne blocks one direction between a single pair of regions; the others still
// communicate with both.
func oneWayToOne(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	region := r.regionOf(ctx, f)
	other := r.other(region, f.n/3)
	if f.n%2 == 0 {
		region, other = other, region
	}
	return r.heal(region, other), r.Silence(ctx, region, other)
}

func slow(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	region := r.regionOf(ctx, f)
	rate := int64(8<<10) << (f.n % 6)
	return func(ctx context.Context) error { return r.SetRate(ctx, region, 0) }, r.SetRate(ctx, region, rate)
}

// lossy repeatedly stalls a region's links for as long as a lost segment would, and
// sometimes breaks their connections.
func lossy(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	region := r.regionOf(ctx, f)
	rng := rand.New(rand.NewPCG(uint64(f.n), 1))
	until, cancel := context.WithTimeout(context.Background(), f.hold)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for until.Err() == nil {
			if rng.IntN(4) == 0 {
				_ = r.ResetConnections(context.Background(), region)
			} else {
				other := r.other(region, rng.IntN(1<<10))
				_ = r.SetRate(context.Background(), region, 2<<10)
				_ = r.Silence(context.Background(), other, region)
				sleep(until, time.Duration(30+rng.IntN(400))*time.Millisecond)
				_ = r.Heal(context.Background(), other)
				_ = r.SetRate(context.Background(), region, 0)
			}
			sleep(until, time.Duration(20+rng.IntN(200))*time.Millisecond)
		}
	}()
	return func(context.Context) error {
		cancel()
		<-done
		return nil
	}, nil
}

func shutdown(sig syscall.Signal) injection {
	return func(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
		region := r.regionOf(ctx, f)
		if sig == syscall.SIGINT { // it terminates the sessions one by one
			defer r.noteInterruption()
		}
		err := r.StopPostgres(ctx, region, sig)
		if err != nil {
			// A fast shutdown waits for WAL that the sidecar has not confirmed.
			err = r.Kill(ctx, region, sandbox.Postgres)
		}
		return r.startRegion(region), err
	}
}

// maintenance runs a query on a region's server, in another database than the
// replicated one.
func (r *run) maintenance(ctx context.Context, region, sql string, into ...any) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	return r.beside(ctx, region, sql, into...)
}

// beside is maintenance for what may take its time.
func (r *run) beside(ctx context.Context, region, sql string, into ...any) error {
	conn, err := pgx.Connect(ctx, r.besideDSN(region))
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	return conn.QueryRow(ctx, sql).Scan(into...)
}

func (r *run) besideDSN(region string) string {
	return r.In("postgres").DSN(region) + "?synchronous_commit=local&application_name=nemesis"
}

// execBeside runs a command in that other database.
func (r *run) execBeside(ctx context.Context, region, sql string) error {
	conn, err := pgx.Connect(ctx, r.besideDSN(region)+"&default_transaction_read_only=off")
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	_, err = conn.Exec(ctx, sql)
	return err
}

// crashWhileCutOff has a leader's machine crash and start again while COMMITs wait for a majority that it cannot
// reach. Its server then shows their rows.
func crashWhileCutOff(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	region := r.regionOf(ctx, f)
	if err := r.Partition(ctx, region); err != nil {
		return r.heal(region), err
	}
	sleep(ctx, 300*time.Millisecond)
	err := r.Kill(ctx, region, []sandbox.Part{sandbox.Both, sandbox.Postgres}[f.n%2])
	startCtx, cancel := context.WithTimeout(ctx, stepWithin)
	defer cancel()
	err = errors.Join(err, r.StartRegion(startCtx, region))
	sleep(ctx, 3*time.Second) // for readers to come back
	return func(ctx context.Context) error { return errors.Join(r.Heal(ctx, region), r.StartRegion(ctx, region)) }, err
}

// holdUpReplay has a reader lock a table in a follower, which then has the log and does not show it.
func holdUpReplay(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	conn, err := connect(ctx, r.shards[f.n/3%len(r.shards)].tables(r.regionOf(ctx, f)), nil)
	if err != nil {
		return nil, err
	}
	_, err = conn.Exec(ctx, `BEGIN; LOCK list IN SHARE MODE`)
	return conn.Close, err
}

// killBackend kills one process of the server, so that the server restarts in place.
func killBackend(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	region := r.regionOf(ctx, f)
	var pid int
	err := r.maintenance(ctx, region, `SELECT pid FROM pg_stat_activity WHERE datname IN ('app', '`+homeDatabase+`') AND pid <> pg_backend_pid() ORDER BY random() LIMIT 1`, &pid)
	if err != nil {
		return nil, err
	}
	return nil, syscall.Kill(pid, syscall.SIGKILL)
}

// endWaits cancels or ends sessions of clients, several times.
func endWaits(how, which string) injection {
	return func(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
		region := r.regionOf(ctx, f)
		defer r.noteInterruption()
		ended := 0
		until := time.Now().Add(min(f.hold, time.Second))
		for time.Now().Before(until) && ended < 8 {
			var n int
			err := r.maintenance(ctx, region, `SELECT count(`+how+`(pid)) FROM pg_stat_activity WHERE application_name = '`+applicationName+`' AND `+which, &n)
			if err != nil {
				return nil, err
			}
			ended += n
		}
		if ended == 0 {
			return nil, errors.New("nobody waited")
		}
		return nil, nil
	}
}

// transfer hands leadership to another region.
func transfer(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	from := r.regionOf(ctx, fault{role: leader, n: f.n})
	return nil, r.handOver(ctx, from, r.other(from, f.n/11))
}

func (r *run) handOver(ctx context.Context, from, to string) error {
	return r.admin(ctx, from, 5*time.Second, func(ctx context.Context, conn *grpc.ClientConn) error {
		_, err := adminpb.NewAdminClient(conn).Transfer(ctx, &adminpb.TransferRequest{To: to, Force: true})
		return err
	})
}

// admin calls a region's sidecar as paxosctl does.
func (r *run) admin(ctx context.Context, region string, within time.Duration, call func(context.Context, *grpc.ClientConn) error) error {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	d, err := sandbox.Load(r.Dir)
	if err != nil {
		return err
	}
	at, err := d.Region(region)
	if err != nil {
		return err
	}
	how, err := d.Transport(r.Dir)
	if err != nil {
		return err
	}
	conn, err := grpc.NewClient(at.Admin, grpc.WithTransportCredentials(how), grpc.WithNoProxy())
	if err != nil {
		return err
	}
	defer conn.Close()
	return call(ctx, conn)
}

// transferStorm hands leadership round as fast as it goes.
func transferStorm(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	done := 0
	for until := time.Now().Add(f.hold); time.Now().Before(until) && ctx.Err() == nil; {
		if _, err := transfer(ctx, r, fault{n: f.n + done}); err == nil {
			done++
		} else {
			sleep(ctx, 100*time.Millisecond)
		}
	}
	if done < 2 {
		return nil, fmt.Errorf("%d transfers came about", done)
	}
	return nil, nil
}

// wipe destroys all of a region, which then joins as a new one.
func wipe(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	// With another region away that could be one loss more than is allowed for, of
	// what these two alone had.
	if err := r.allFollow(ctx); err != nil {
		return nil, err
	}
	region := r.regionOf(ctx, f)
	return r.startRegion(region), r.wipeDisks(ctx, region)
}

// wipeDisks destroys a region's data, also its log if that lies on a disk of its own.
func (r *run) wipeDisks(ctx context.Context, region string) error {
	r.copies.expect(region, wiped)
	if r.features.has(withSmallDisks) {
		if err := r.takeOwnDisks(ctx, region); err != nil {
			return err
		}
	}
	if err := r.Wipe(ctx, region); err != nil {
		return err
	}
	return os.RemoveAll(r.logDir(region))
}

// mendAll ends all faults that may still be active.
func (r *run) mendAll(ctx context.Context) error {
	errs := []error{r.Heal(ctx)}
	if r.disks != nil {
		r.disks.mode.Store(diskGood)
		_ = os.Remove(r.disks.ballast) // an error: it is gone already
	}
	for _, region := range r.sidecars() {
		errs = append(errs, r.SetRate(ctx, region, 0))
		for _, part := range []sandbox.Part{sandbox.Sidecar, sandbox.Postgres} {
			_ = r.Resume(ctx, region, part) // an error: it does not run
		}
		_ = os.Remove(r.clock(region)) // an error: it is right
		for _, point := range r.points(region) {
			_ = os.Remove(point)
		}
	}
	var starting sync.WaitGroup
	var mu sync.Mutex
	for _, region := range r.sidecars() {
		starting.Go(func() {
			err := r.StartRegion(ctx, region)
			mu.Lock()
			defer mu.Unlock()
			errs = append(errs, err)
		})
	}
	starting.Wait()
	return errors.Join(append(errs, r.restoreMembers(ctx))...)
}

// points returns the files that make a region's sidecar stop at a chosen moment.
func (r *run) points(region string) []string {
	files, _ := filepath.Glob(filepath.Join(r.Dir, region, "point-*"))
	return files
}
