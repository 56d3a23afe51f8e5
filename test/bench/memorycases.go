package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"quorate/deploy/sandbox"
	"quorate/sidecar/postgres/pgserver"
)

const (
	cappedShards    = 20
	cappedDatabases = 16
	crowdClients    = 2000

	// The writers of a case share floodMegabytes, which is more than any bound. A megabyte has a hundred rows.
	floodMegabytes = 480
	floodTable     = "CREATE TABLE %s (id bigserial PRIMARY KEY, body text COMPRESSION lz4)"
	floodRows      = "INSERT INTO %s (body) SELECT repeat(md5(n::text), 320) FROM generate_series(1, 100 * %d) n"
	// lateRegion misses a flood, and catches up afterwards.
	lateRegion = "r3"
	feedStream = "quorate_demo_main"
)

// flooded is a table, and where it is written.
type flooded struct{ region, database, table string }

func (c *cappedCluster) urlOf(region string, f flooded) string {
	if f.database == "" {
		return c.dsns[region]
	}
	return pgserver.WithDatabase(c.dsns[region], f.database)
}

// flood writes in all tables at once, in transactions of one and of five megabytes.
func (c *cappedCluster) flood(ctx context.Context, tables []flooded) error {
	var writers errgroup.Group
	for _, f := range tables {
		writers.Go(func() error {
			conn, err := pgx.Connect(ctx, c.urlOf(f.region, f))
			if err != nil {
				return err
			}
			defer closeNow(conn)
			for range floodMegabytes / len(tables) / 6 {
				for _, megabytes := range []int{1, 5} {
					if _, err := conn.Exec(ctx, fmt.Sprintf(floodRows, f.table, megabytes)); err != nil {
						return fmt.Errorf("write in %v: %w", f, err)
					}
				}
			}
			return nil
		})
	}
	return writers.Wait()
}

// awaitFlood returns when every region has all rows of a flood.
func (c *cappedCluster) awaitFlood(ctx context.Context, tables []flooded) error {
	for _, f := range tables {
		for _, region := range c.names {
			complete := fmt.Sprintf("DO $$ BEGIN ASSERT (SELECT count(*) FROM %s) = %d; END $$", f.table, 100*floodMegabytes/len(tables))
			err := await(ctx, 5*time.Minute, fmt.Sprint("the rows of ", f, " in ", region), func() error {
				err := exec1(ctx, c.urlOf(region, f), complete)
				if err != nil {
					sleep(ctx, time.Second)
				}
				return err
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

func (c *cappedCluster) floodAll(ctx context.Context, tables []flooded) error {
	if err := c.flood(ctx, tables); err != nil {
		return err
	}
	return c.awaitFlood(ctx, tables)
}

// floodAndCatchUp has one follower apply a flood as it comes, and the other afterwards.
func (c *cappedCluster) floodAndCatchUp(ctx context.Context, tables []flooded) error {
	if err := c.settle(ctx); err != nil {
		return err
	}
	if err := c.without(ctx, lateRegion, func() error { return c.flood(ctx, tables) }); err != nil {
		return err
	}
	return c.awaitFlood(ctx, tables)
}

// writeInShards gives each shard a log of its own, by a leader that is not main's.
func writeInShards(ctx context.Context, c *cappedCluster) error {
	var tables []flooded
	var makers errgroup.Group
	makers.SetLimit(makersAtOnce)
	for i := range cappedShards {
		shard := fmt.Sprint("s", i+1)
		f := flooded{region: "r2", table: shard + ".flood"}
		if err := execAll(ctx, c.dsn(), "CREATE SCHEMA "+shard, fmt.Sprintf(floodTable, f.table)); err != nil {
			return err
		}
		tables = append(tables, f)
	}
	for i, f := range tables {
		makers.Go(func() error {
			shard := fmt.Sprint("s", i+1)
			_, err := c.shard(ctx, "create", shard, "--schema", shard, "--leader", f.region)
			return err
		})
	}
	if err := makers.Wait(); err != nil {
		return err
	}
	return c.floodAndCatchUp(ctx, tables)
}

func writeInDatabases(ctx context.Context, c *cappedCluster) error {
	gateway, err := c.gatewayIn(first, "gateway", plainText)
	if err != nil {
		return err
	}
	var tables []flooded
	for i := range cappedDatabases {
		f := flooded{region: first, table: "flood"}
		if i > 0 {
			f.database = fmt.Sprint("further", i)
			if err := exec1(ctx, gateway, "CREATE DATABASE "+f.database); err != nil {
				return err
			}
		}
		if err := exec1(ctx, c.urlOf(first, f), fmt.Sprintf(floodTable, f.table)); err != nil {
			return err
		}
		tables = append(tables, f)
	}
	return c.floodAndCatchUp(ctx, tables)
}

// consumedTables creates the tables of a flood that has a consumer.
func (c *cappedCluster) consumedTables(ctx context.Context) (tables []flooded, _ error) {
	for i := range 4 {
		tables = append(tables, flooded{region: first, table: fmt.Sprint("flood", i)})
		if err := exec1(ctx, c.dsn(), fmt.Sprintf(floodTable, tables[i].table)); err != nil {
			return nil, err
		}
	}
	return tables, nil
}

// stallSlot has the consumer of a replication slot read nothing during a flood. Afterwards it must get all of it.
func stallSlot(ctx context.Context, c *cappedCluster) error {
	tables, err := c.consumedTables(ctx)
	if err != nil {
		return err
	}
	err = execAll(ctx, c.dsn(), "CREATE ROLE copier LOGIN PASSWORD 'copier' IN ROLE pg_read_all_data", "CREATE PUBLICATION floods FOR TABLE flood0, flood1, flood2, flood3")
	if err != nil {
		return err
	}
	if err := c.allowCopier(ctx); err != nil {
		return err
	}
	dsn := asCopier(c.dsn(), c.regions(ctx)[0].Addresses["gateway"])
	if err := exec1(ctx, dsn, "SELECT pg_create_logical_replication_slot('stalled', 'pgoutput')"); err != nil {
		return err
	}
	conn, err := pgconn.Connect(ctx, dsn+"&replication=database")
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	flooding := make(chan error, 1)
	go func() { flooding <- c.floodAll(ctx, tables) }()
	reading, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	var failed error
	commits := 0
	err = consume(reading, conn, "stalled", "floods", true, func() bool {
		// The consumer says that it is alive, or it would be disconnected after a minute.
		for stalls := commits == 0; stalls && failed == nil; {
			select {
			case failed = <-flooding:
				stalls = false
			case <-time.After(time.Second):
				failed = pglogrepl.SendStandbyStatusUpdate(ctx, conn, pglogrepl.StandbyStatusUpdate{})
			}
		}
		commits++
		return failed == nil && commits < floodMegabytes/3
	})
	return errors.Join(err, failed)
}

// stallingDialer opens connections that stop reading when they are told to.
type stallingDialer struct {
	stalls atomic.Bool
	ended  chan struct{}
}

type stallingConn struct {
	net.Conn
	dialer *stallingDialer
}

func (d *stallingDialer) Dial(network, address string) (net.Conn, error) {
	conn, err := net.Dial(network, address)
	return stallingConn{conn, d}, err
}

func (c stallingConn) Read(b []byte) (int, error) {
	if c.dialer.stalls.Load() {
		<-c.dialer.ended
	}
	return c.Conn.Read(b)
}

// stallFeed has a consumer of the change feed ask for all of a flood, and read none of it.
func stallFeed(ctx context.Context, c *cappedCluster) error {
	tables, err := c.consumedTables(ctx)
	if err != nil {
		return err
	}
	dialer := &stallingDialer{ended: make(chan struct{})}
	js, err := c.connectToFeed(ctx, nats.SetCustomDialer(dialer))
	if err != nil {
		return err
	}
	defer js.Conn().Close()
	defer close(dialer.ended)
	var consumer jetstream.Consumer
	err = await(ctx, 2*time.Minute, "the stream of the feed", func() (err error) {
		consumer, err = js.CreateConsumer(ctx, feedStream, jetstream.ConsumerConfig{AckPolicy: jetstream.AckNonePolicy, InactiveThreshold: time.Hour})
		return err
	})
	if err != nil {
		return err
	}
	if _, err := consumer.Fetch(200*floodMegabytes, jetstream.FetchMaxWait(10*time.Minute)); err != nil {
		return err
	}
	if err := js.Conn().Flush(); err != nil {
		return err
	}
	dialer.stalls.Store(true)
	if err := c.floodAll(ctx, tables); err != nil {
		return err
	}
	return c.awaitFeed(ctx, 100*floodMegabytes)
}

func (c *cappedCluster) connectToFeed(ctx context.Context, options ...nats.Option) (jetstream.JetStream, error) {
	file := func(name string) string { return filepath.Join(sandbox.CertificateDir(c.dir), name) }
	conn, err := nats.Connect(c.regions(ctx)[0].NATSURL, append(options, nats.RootCAs(file("ca.crt")), nats.ClientCert(file("feed.crt"), file("feed.key")))...)
	if err != nil {
		return nil, err
	}
	return jetstream.New(conn)
}

// awaitFeed returns when a number of messages have been published.
func (c *cappedCluster) awaitFeed(ctx context.Context, messages uint64) error {
	js, err := c.connectToFeed(ctx)
	if err != nil {
		return err
	}
	defer js.Conn().Close()
	return await(ctx, 5*time.Minute, "the feed", func() error {
		stream, err := js.Stream(ctx, feedStream)
		if err == nil && stream.CachedInfo().State.LastSeq < messages {
			sleep(ctx, time.Second)
			err = fmt.Errorf("it has %d messages of %d", stream.CachedInfo().State.LastSeq, messages)
		}
		return err
	})
}

// reconnectCrowd has all clients of a follower's gateway connect at the same moment, three times, with TLS.
func reconnectCrowd(ctx context.Context, c *cappedCluster) error {
	dsn, err := c.gatewayIn(keptGateway, "gateway", "sslmode=require")
	if err != nil {
		return err
	}
	config, err := pgconn.ParseConfig(dsn)
	if err != nil {
		return err
	}
	for range 3 {
		conns := make([]*pgconn.PgConn, crowdClients)
		var crowd errgroup.Group
		for i := range conns {
			crowd.Go(func() error {
				// As a pool does, a client tries again if it is refused.
				return await(ctx, 5*time.Minute, "a session", func() error {
					conn, err := pgconn.ConnectConfig(ctx, config)
					if err != nil {
						sleep(ctx, time.Second)
						return err
					}
					conns[i] = conn
					return conn.Exec(ctx, "SELECT repeat('x', 100000)").Close()
				})
			})
		}
		err := crowd.Wait()
		for _, conn := range conns {
			if conn != nil {
				conn.Conn().Close()
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}
