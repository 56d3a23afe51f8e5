package main

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
)

//go:embed hot_tpcb.sql
var hotTPCBScript string

const hotCounterScript = "UPDATE pgbench_branches SET bbalance = bbalance + 1 WHERE bid = 1;\n"

// hotWarmUp is how long the rate on one row goes on rising after the clients have begun.
const hotWarmUp = 4 * time.Second

// viaGateway is a cluster whose clients go through the leader's gateway.
type viaGateway struct {
	*quorateCluster
	address string
}

func (g viaGateway) dsn() string { return g.address }

// gatewayDSN returns a URL to a port of the leader's gateway, with one setting.
func (c *quorateCluster) gatewayDSN(port, setting string) (string, error) {
	return c.gatewayIn(c.leads, port, "options="+url.QueryEscape("-c"+setting))
}

// gatewayIn returns a URL to a port of a region's gateway.
func (c *quorateCluster) gatewayIn(name, port, query string) (string, error) {
	d, err := sandbox.Load(c.dir)
	if err != nil {
		return "", err
	}
	region, err := d.Region(name)
	if err != nil {
		return "", err
	}
	u, err := url.Parse(d.GatewayDSN())
	if err != nil {
		return "", err
	}
	u.Host, u.RawQuery = region.Address(port), query
	return u.String(), nil
}

// hotAlone is hot without the rest of commits.
func (b *bench) hotAlone(ctx context.Context) error {
	_, ours, peer, err := b.startBoth(ctx, filepath.Join(b.dir, "hot"), "wan", sandbox.WANGlobal, 0)
	if err != nil {
		return err
	}
	defer peer.stop()
	defer ours.stop()
	return b.hot(ctx, ours, peer)
}

// hot measures early commits on rows that every transaction updates, and what they cost readers.
func (b *bench) hot(ctx context.Context, ours *quorateCluster, servers *quorumCommit) (err error) {
	peer, err := servers.behindBouncer(ctx)
	if err != nil {
		return err
	}
	early := viaGateway{quorateCluster: ours}
	if early.address, err = ours.gatewayDSN("gateway", "quorate.commit=early"); err != nil {
		return err
	}
	stop, err := keepAsking(ctx, early.address)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	for _, one := range []struct {
		workload, target string
		clients          int
	}{{hotTPCB, ">=10", 32}, {hotCounter, ">=30", 64}} {
		t, err := b.turnsOfThree(ctx, early, peer, one.workload, one.clients, b.hotTurns)
		if err != nil {
			return err
		}
		t.note(&b.report, fmt.Sprintf("%s, %d clients", one.workload, one.clients))
		b.report.add(t.rates(one.workload, one.target, "tps")...)
	}
	t, err := b.turnsOfThree(ctx, early, peer, insert, 1, b.earlyTurns)
	if err != nil {
		return err
	}
	b.report.add(t.figures("commit_early_wan_p50", "<=1.05", "ms", func(r result) float64 { return r.p(0.5) })...)
	return b.hotReads(ctx, early, peer)
}

// keepAsking asks for an early commit five times a second, and rolls back. Otherwise early commits would end while the
// peer has its turn, and each turn would measure how they begin.
func keepAsking(ctx context.Context, dsn string) (stop func() error, err error) {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return nil, err
	}
	asking, cancel := context.WithCancel(ctx)
	var failed error
	var running sync.WaitGroup
	running.Go(func() {
		for ; asking.Err() == nil && failed == nil; sleep(asking, 200*time.Millisecond) {
			_, failed = conn.Exec(ctx, "BEGIN; DELETE FROM bench_insert WHERE false; ROLLBACK")
		}
	})
	return func() error {
		cancel()
		running.Wait()
		return errors.Join(failed, conn.Close(ctx))
	}, nil
}

// hotReads measures a read at the leader during hot_tpcb.
func (b *bench) hotReads(ctx context.Context, early viaGateway, peer behindBouncer) error {
	held, err := early.gatewayDSN("gateway_read", "quorate.read=local")
	if err != nil {
		return err
	}
	unconfirmed, err := early.gatewayDSN("gateway_read", "quorate.read=unconfirmed")
	if err != nil {
		return err
	}
	ours, err := b.readsBeside(ctx, early, held, unconfirmed)
	if err != nil {
		return err
	}
	theirs, err := b.readsBeside(ctx, peer, peer.quorumCommit.dsn(), peer.dsn())
	if err != nil {
		return err
	}
	for i, name := range []string{"hot_read_held_p50", "hot_read_unconfirmed_p50"} {
		const read = "; a read of the hot row on the primary"
		b.report.add(figure{name: name, quorate: ours[i], peer: theirs[0], unit: "ms", peerIs: quorumCommitIs + read},
			figure{name: name + bouncerSuffix, quorate: ours[i], peer: theirs[1], unit: "ms", peerIs: peer.is() + read})
	}
	return nil
}

// readsBeside returns the median time, in milliseconds, of a read by each URL while a contender runs hot_tpcb.
func (b *bench) readsBeside(ctx context.Context, c contender, dsns ...string) (medians []float64, err error) {
	var conns []*pgx.Conn
	for _, dsn := range dsns {
		conn, err := pgx.Connect(ctx, dsn)
		if err != nil {
			return nil, err
		}
		defer conn.Close(ctx)
		conns = append(conns, conn)
	}
	l, err := b.startLoad(ctx, c.dsn(), hotTPCB, 32, time.Hour)
	if err != nil {
		return nil, err
	}
	took := make([][]time.Duration, len(conns))
	err = await(ctx, time.Minute, "the clients to queue for the row", func() error {
		return conns[0].QueryRow(ctx, "SELECT FROM pg_locks WHERE NOT granted LIMIT 1").Scan()
	})
	for end := time.Now().Add(b.earlyTurns.turn * time.Duration(b.earlyTurns.rounds)); time.Now().Before(end) && err == nil; sleep(ctx, 5*time.Millisecond) {
		for i := 0; i < len(conns) && err == nil; i++ {
			begun := time.Now()
			err = conns[i].QueryRow(ctx, "SELECT FROM pgbench_branches WHERE bid = 1").Scan()
			took[i] = append(took[i], time.Since(begun))
		}
	}
	l.signal(syscall.SIGALRM) // tells pgbench that its time is up
	_, failed := l.wait()
	for _, all := range took {
		medians = append(medians, millis(percentile(all, 0.5)))
	}
	return medians, errors.Join(err, failed, c.settle(ctx))
}
