package main

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
)

//go:embed kept.sql
var keptScript string

// keptTable creates the table that kept.sql writes to. The server makes the key, so that a
// transaction that takes effect twice leaves two rows.
const keptTable = "CREATE TABLE bench_kept (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, round int NOT NULL, client int NOT NULL, n int NOT NULL, at timestamptz NOT NULL DEFAULT clock_timestamp())"

const (
	keptClients = 100
	// keptRest is how long a client rests after each transaction. Without it the clients
	// would use all processors, which the regions share with them.
	keptRest = 200 * time.Millisecond
	// keptGateway is the region whose gateway the clients use.
	keptGateway = "r2"
	withoutTLS  = "sslmode=disable"
	// alwaysKept is for clients that never reconnect, and repeat a transaction on 40001.
	alwaysKept = withoutTLS + "&options=-cquorate.keep_session%3Dalways"
	// goOnWithin bounds the wait for clients after a failover.
	goOnWithin = 10 * time.Second
)

var errorLine = regexp.MustCompile(`(?m)^pgbench: error: .*`)

// failing is a contender whose primary is killed under clients that never reconnect.
type failing interface {
	// clients returns the clients' address, and pgbench's way to send statements.
	clients() (dsn, protocol string)
	// primary returns the address of the server that takes writes, empty if none does.
	primary(context.Context) string
	// fail kills that server, and does what the contender needs to get another.
	fail(context.Context) error
}

// survival is what kills have done to the clients.
type survival struct {
	kills, aborted            int
	commits, lost, doubled    int
	pausesFirst, pausesMedian []float64 // of each kill, in seconds
	pauseWorst                float64
}

func (s *survival) abortedPerKill() float64 { return float64(s.aborted) / float64(s.kills) }

func (s *survival) wrongRows() error {
	if s.lost+s.doubled > 0 {
		return fmt.Errorf("%d rows are lost, and %d are doubled", s.lost, s.doubled)
	}
	return nil
}

// kept measures what clients that never reconnect notice of a killed leader, and what that
// costs while nothing fails.
func (b *bench) kept(ctx context.Context) error {
	return errors.Join(b.keptThroughKills(ctx), b.keptCosts(ctx))
}

func (b *bench) keptThroughKills(ctx context.Context) error {
	ours, failover, err := b.survivalOfQuorate(ctx)
	if err != nil {
		return err
	}
	peer, err := b.survivalOfBouncer(ctx)
	if err != nil {
		return fmt.Errorf("PgBouncer: %w", err)
	}
	for i, s := range []*survival{ours, peer} {
		b.report.note("kept: %s, %d kills under %d clients: %d aborted; %d commits, %d lost, %d doubled; the median client paused for %.2f s, and the slowest for %.2f s",
			[]string{"Quorate", "PgBouncer"}[i], s.kills, keptClients, s.aborted, s.commits, s.lost, s.doubled, median(s.pausesMedian), s.pauseWorst)
	}
	b.report.add(figure{name: "kept_aborted_clients", quorate: ours.abortedPerKill(), peer: peer.abortedPerKill(), target: "<=0", unit: "clients/kill",
		peerIs: "PgBouncer in transaction mode, before a standby that is promoted at once"})
	b.report.add(figure{name: "kept_rows_lost_or_doubled", quorate: float64(ours.lost + ours.doubled), peer: float64(ours.commits), target: "<=0", unit: "rows",
		peerIs: "all acknowledged commits"})
	b.report.add(figure{name: "kept_pause_median", quorate: median(ours.pausesMedian), peer: failover, target: "<=1.25", unit: "s", peerIs: "failover_median"})
	b.report.add(figure{name: "kept_pause_first", quorate: median(ours.pausesFirst), peer: failover, unit: "s", peerIs: "failover_median"})
	return ours.wrongRows()
}

// keeping is Quorate with clients in another region than the leader's.
type keeping struct {
	*quorateCluster
	gateway string
}

func (k keeping) clients() (dsn, protocol string)    { return k.gateway, "prepared" }
func (k keeping) primary(ctx context.Context) string { return k.dsns[k.leader(ctx)] }
func (k keeping) fail(ctx context.Context) error     { return k.Kill(ctx, first, sandbox.Both) }

// survivalOfQuorate also returns failover_median, which it measures unless this run has it.
func (b *bench) survivalOfQuorate(ctx context.Context) (_ *survival, failover float64, err error) {
	b.progress("kept: starting quorate")
	c, err := b.startQuorate(ctx, filepath.Join(b.dir, "kept"), sandbox.WANGlobal, replicas)
	if err != nil {
		return nil, 0, err
	}
	defer c.stop()
	k := keeping{quorateCluster: c}
	if k.gateway, err = c.gatewayIn(keptGateway, "gateway", alwaysKept); err != nil {
		return nil, 0, err
	}
	if failover, err = b.failoverMedian(ctx, c); err != nil {
		return nil, 0, err
	}
	if err := errors.Join(c.leadFirst(ctx), exec1(ctx, c.dsn(), keptTable), c.settle(ctx)); err != nil {
		return nil, 0, err
	}
	s := &survival{}
	for range b.keptKills() {
		if err := b.killUnderClients(ctx, k, s); err != nil {
			return nil, 0, err
		}
		if err := c.restartFirst(ctx); err != nil {
			return nil, 0, err
		}
	}
	return s, failover, nil
}

// keptKills is how often Quorate's leader is killed under the clients. A short run has little time left for that.
func (b *bench) keptKills() int {
	if b.short {
		return min(b.kills, 2)
	}
	return b.kills
}

func (b *bench) failoverMedian(ctx context.Context, c *quorateCluster) (float64, error) {
	if i := slices.IndexFunc(b.report.figures, func(f figure) bool { return f.name == "failover_median" }); i >= 0 {
		return b.report.figures[i].quorate, nil
	}
	if err := createBeat(ctx, c); err != nil {
		return 0, err
	}
	var all []float64
	for range min(b.keptKills(), 5) {
		took, err := b.kill(ctx, c)
		if err != nil {
			return 0, err
		}
		all = append(all, took.Seconds())
	}
	return median(all), nil
}

// killUnderClients starts the clients, kills the primary once, and adds the outcome to s.
func (b *bench) killUnderClients(ctx context.Context, c failing, s *survival) error {
	s.kills++
	round := s.kills
	dsn, protocol := c.clients()
	l, err := b.startLoad(ctx, dsn, neverReconnects, keptClients, time.Hour, "-M", protocol, "--max-tries", "10",
		"-D", "n=0", "-D", "round="+strconv.Itoa(round), "-D", "rest="+strconv.Itoa(int(keptRest.Milliseconds())))
	if err != nil {
		return err
	}
	at, err := killWhenSteady(ctx, c, round)
	sleep(ctx, time.Second)   // pgbench logs a transaction after its rest.
	l.signal(syscall.SIGALRM) // tells pgbench that its time is up
	defer time.AfterFunc(time.Minute, l.kill).Stop()
	all, ended := l.waitForSurvivors()
	if err := errors.Join(err, ended); err != nil {
		return err
	}
	ends := map[string][]time.Time{}
	for _, t := range all {
		ends[t.client] = append(ends[t.client], t.ended.Add(-keptRest))
	}
	lost, doubled, err := countWrongRows(ctx, c.primary(ctx), round, ends)
	if err != nil {
		return err
	}
	var pauses []float64
	for _, times := range ends {
		// A client that has aborted has no commit so long after the kill.
		if times[len(times)-1].Sub(at) > failoverMedianMax*time.Second {
			pauses = append(pauses, pauseAfter(at, times).Seconds())
		}
	}
	aborted := keptClients - len(pauses)
	s.aborted, s.commits, s.lost, s.doubled = s.aborted+aborted, s.commits+len(all), s.lost+lost, s.doubled+doubled
	told := fmt.Sprintf("%d clients aborted, %d rows are lost and %d doubled", aborted, lost, doubled)
	if len(pauses) > 0 {
		s.pausesFirst, s.pausesMedian = append(s.pausesFirst, slices.Min(pauses)), append(s.pausesMedian, median(pauses))
		s.pauseWorst = max(s.pauseWorst, slices.Max(pauses))
		told += fmt.Sprintf("; pauses of %.2f to %.2f s, median %.2f s", slices.Min(pauses), slices.Max(pauses), median(pauses))
	}
	if complaint := errorLine.Find(l.out.Bytes()); complaint != nil {
		told += "; " + string(complaint)
	}
	b.progress("  killed: %s", told)
	return nil
}

// killWhenSteady kills the primary when all clients are at work. It returns the time of the
// kill, when every client that has a session has written again.
func killWhenSteady(ctx context.Context, c failing, round int) (at time.Time, err error) {
	// ask repeats a query of this round until its answer is true.
	ask := func(within time.Duration, what, sql string, args ...any) error {
		return await(ctx, within, what, func() error {
			sleep(ctx, keptRest)
			dsn := c.primary(ctx)
			if dsn == "" {
				return errors.New("no server takes writes")
			}
			conn, err := pgx.Connect(ctx, dsn)
			if err != nil {
				return err
			}
			defer closeNow(conn)
			var done bool
			if err := conn.QueryRow(ctx, sql, append([]any{round}, args...)...).Scan(&done); err != nil || done {
				return err
			}
			return errors.New("some have not")
		})
	}
	if err := ask(time.Minute, "all clients to write", "SELECT count(*) >= $2 FROM bench_kept WHERE round = $1 AND n = 5", keptClients); err != nil {
		return at, err
	}
	at = time.Now()
	if err := c.fail(ctx); err != nil {
		return at, err
	}
	killed := time.Now()
	sleep(ctx, failoverMedianMax*time.Second) // Until then the queries would only take processor time from the regions.
	// This wait runs out if a client has aborted.
	_ = ask(goOnWithin, "the clients to go on", "SELECT count(DISTINCT client) >= $2 FROM bench_kept WHERE round = $1 AND at > $3", keptClients, killed)
	return at, ctx.Err()
}

// pauseAfter returns the time from a kill to the commit that ended a client's longest silence.
// An earlier commit after the kill is one whose answer was on its way.
func pauseAfter(kill time.Time, commits []time.Time) time.Duration {
	var longest, pause time.Duration
	last := kill
	for _, at := range commits {
		if at.After(kill) {
			if at.Sub(last) > longest {
				longest, pause = at.Sub(last), at.Sub(kill)
			}
			last = at
		}
	}
	return pause
}

// countWrongRows compares the rows of a round with the commits that each client was told of.
func countWrongRows(ctx context.Context, dsn string, round int, commits map[string][]time.Time) (lost, doubled int, err error) {
	if dsn == "" {
		return 0, 0, errors.New("no server takes writes")
	}
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return 0, 0, err
	}
	defer closeNow(conn)
	rows, err := conn.Query(ctx, "SELECT client::text, n, count(*) FROM bench_kept WHERE round = $1 GROUP BY 1, 2", round)
	if err != nil {
		return 0, 0, err
	}
	for _, told := range commits {
		lost += len(told)
	}
	var client string
	var n, copies int
	_, err = pgx.ForEachRow(rows, []any{&client, &n, &copies}, func() error {
		if doubled += copies - 1; n < len(commits[client]) {
			lost--
		}
		return nil
	})
	return lost, doubled, err
}
