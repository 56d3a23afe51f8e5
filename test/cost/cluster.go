package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/replication/pgsession"
)

// The table and the statements whose cost is counted.
const (
	createTable = "CREATE TABLE counted (id bigserial PRIMARY KEY, payload text NOT NULL)"
	insertRow   = "INSERT INTO counted (payload) VALUES (repeat('x', 100))"
)

func createAnotherTable(n int) string {
	return fmt.Sprintf("CREATE TABLE counted_%d (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text NOT NULL)", n)
}

// cluster is a sandbox with default settings, and the sessions that use and observe it.
type cluster struct {
	sandbox  *sandbox.Supervisor
	database string
	regions  []region  // the leader first
	client   *pgx.Conn // through the leader's gateway
}

type region struct {
	sandbox.RegionStatus
	observer *pgx.Conn // its own queries are not counted
	only     string    // the database whose queries are counted; empty: all
}

// startCluster starts a sandbox. track is the value of pg_stat_statements.track.
func startCluster(ctx context.Context, dir, program, track string) (*cluster, error) {
	return startWith(ctx, sandbox.Options{Dir: dir, QuorateBin: program}, track)
}

func startWith(ctx context.Context, o sandbox.Options, track string) (_ *cluster, err error) {
	o.Regions = new(3)
	o.PostgresSettings = map[string]string{"shared_preload_libraries": "plpgsql,pg_stat_statements", "pg_stat_statements.track": track, "autovacuum": "off", pgsession.ShowSetting: "on"}
	s, err := sandbox.New(ctx, o)
	if err != nil {
		return nil, err
	}
	c := &cluster{sandbox: s}
	defer func() {
		if err != nil {
			err = errors.Join(err, c.stop(ctx))
		}
	}()
	if err := s.Start(ctx); err != nil {
		return nil, err
	}
	if err := s.AwaitReady(ctx); err != nil {
		return nil, err
	}
	status := s.Status(ctx)
	leader := slices.IndexFunc(status.Regions, func(r sandbox.RegionStatus) bool { return r.Writable })
	if leader < 0 {
		return nil, errors.New("the new cluster has lost its leader: is the machine overloaded?")
	}
	for _, r := range slices.Concat(status.Regions[leader:], status.Regions[:leader]) {
		observer, err := pgx.Connect(ctx, r.DSN+"?pg_stat_statements.track=none")
		if err != nil {
			return nil, err
		}
		c.regions = append(c.regions, region{RegionStatus: r, observer: observer})
	}
	gateway, err := url.Parse(status.GatewayDSN)
	if err != nil {
		return nil, err
	}
	gateway.Host, c.database = c.regions[0].Addresses["gateway"], strings.TrimPrefix(gateway.Path, "/")
	if c.client, err = pgx.Connect(ctx, gateway.String()); err != nil {
		return nil, err
	}
	if _, err := c.client.Exec(ctx, "CREATE EXTENSION pg_stat_statements; "+createTable); err != nil {
		return nil, err
	}
	return c, c.awaitReplay(ctx)
}

// awaitReplay returns when every region shows what the leader shows.
func (c *cluster) awaitReplay(ctx context.Context) error {
	const state = `SELECT format('%s %s', (SELECT count(*) FROM counted), count(*)) FROM pg_class WHERE relname LIKE 'counted%'`
	var want string
	if err := c.regions[0].observer.QueryRow(ctx, state).Scan(&want); err != nil {
		return err
	}
	for _, r := range c.regions[1:] {
		for {
			var got string
			err := r.observer.QueryRow(ctx, state).Scan(&got) // fails until the table is there
			if got == want {
				break
			}
			if r.observer.IsClosed() || sleep(ctx, 50*time.Millisecond) != nil {
				return errors.Join(fmt.Errorf("%s does not catch up", r.Region), err)
			}
		}
	}
	return nil
}

// keptLeader returns an error if another region leads than at the start.
func (c *cluster) keptLeader(ctx context.Context) error {
	if leader := c.sandbox.Status(ctx).Leader; leader != c.regions[0].Region {
		return fmt.Errorf("the leader changed from %s to %q, so the counts mean nothing: is the machine overloaded?", c.regions[0].Region, leader)
	}
	return nil
}

func (c *cluster) stop(ctx context.Context) error {
	for _, r := range c.regions {
		r.observer.Close(ctx)
	}
	if c.client != nil {
		c.client.Close(ctx)
	}
	return c.sandbox.Down()
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}
