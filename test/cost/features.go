package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"go.yaml.in/yaml/v3"

	"quorate/deploy/sandbox"
)

// The live part of the grid turns on one feature at a time, as an operator does. It counts beside the feature, and again
// when that is gone.

// feature is something that a cluster may use.
type feature struct {
	name     string
	use, end func(c *liveCluster, ctx context.Context) error
	// A feature may be a place with tables of its own. A session with this database and these settings does the cell there.
	database, settings string
	inside             string
	// notInLeader: whether the sidecar permits an early commit depends on the clock. The variant "early" has a lasting permit.
	notInLeader bool
}

// features has those of the gate first, so that their counts are the same in a release.
var features = []feature{
	{name: "shard", use: (*liveCluster).createShard, end: (*liveCluster).dropShard, settings: "quorate.shard=eu", inside: insertInShard},
	{name: "early", use: (*liveCluster).commitEarly, end: (*liveCluster).waitAgain, notInLeader: true},
	{name: "consumers", use: (*liveCluster).startConsumers, end: (*liveCluster).endConsumers},
	{name: "further", use: (*liveCluster).createFurther, end: (*liveCluster).dropFurther, database: furtherName, inside: insertRow},
}

const featuresOfGate = 1

// countLive returns the rows of the follower. With all it uses every feature, and returns the leader's rows too.
func countLive(ctx context.Context, dir, program, valgrind string, all bool) (rows []row, err error) {
	runtime.LockOSThread() // the servers get their parent-death signal when this thread ends
	defer runtime.UnlockOSThread()
	c := &liveCluster{dir: dir, program: program, valgrind: valgrind, countsLeader: all}
	defer func() { err = errors.Join(err, c.stop(ctx)) }()
	if err := c.start(ctx); err != nil {
		return nil, fmt.Errorf("start the live cluster: %w", err)
	}
	count := func(state string, s *liveSession, write string, inFollower, inLeader []cell) error {
		counted, err := c.countFollower(ctx, s, prepared(write), inFollower)
		if err != nil {
			return fmt.Errorf("follower_%s: %w", state, err)
		}
		rows = append(rows, row{"follower_" + state, inFollower, counted})
		if !c.countsLeader || inLeader == nil {
			return nil
		}
		if counted, err = c.countLeader(ctx, s, prepared(write), inLeader); err != nil {
			return fmt.Errorf("leader_%s: %w", state, err)
		}
		rows = append(rows, row{"leader_" + state, inLeader, counted})
		return nil
	}
	if err := count("grid", c.first, insertRow, slices.Concat(usualCells, tableCells()), usualCells); err != nil {
		return rows, err
	}
	used := features
	if !all {
		used = features[:featuresOfGate]
	}
	for _, f := range used {
		if err := f.use(c, ctx); err != nil {
			return rows, fmt.Errorf("begin to use %s: %w", f.name, err)
		}
		inLeader := usualCells
		if f.notInLeader {
			inLeader = nil
		}
		if err := count(f.name, c.first, insertRow, usualCells, inLeader); err != nil {
			return rows, err
		}
		if f.inside != "" {
			s, err := c.open(ctx, f.database, f.settings)
			if err != nil {
				return rows, err
			}
			cells := []cell{repeated("insert", prepared(f.inside))}
			err = count("in_"+f.name, s, f.inside, cells, cells)
			s.close(ctx)
			if err != nil {
				return rows, err
			}
		}
		if err := f.end(c, ctx); err != nil {
			return rows, fmt.Errorf("cease to use %s: %w", f.name, err)
		}
		if err := count("after_"+f.name, c.first, insertRow, usualCells, usualCells); err != nil {
			return rows, err
		}
	}
	return rows, nil
}

func (c *liveCluster) createShard(ctx context.Context) error {
	return c.paxosctl(ctx, "shard", "create", "eu", "--schema", "eu", "--leader", c.regions[liveLeader].Region, "--timeout", "5m")
}

func (c *liveCluster) dropShard(ctx context.Context) error {
	return c.paxosctl(ctx, "shard", "drop", "eu", "--timeout", "5m")
}

// commitEarly returns when the sidecar has permitted an early commit to the client.
func (c *liveCluster) commitEarly(ctx context.Context) error {
	if err := c.first.conn.Exec(ctx, "SET quorate.commit = early").Close(); err != nil {
		return err
	}
	for range 100 {
		if err := queries([]string{"BEGIN", insertRow}, nil)(ctx, c.first.conn, 0); err != nil {
			return err
		}
		waits, err := queryText(ctx, c.first.conn, "SHOW synchronous_commit")
		if err = errors.Join(err, c.first.conn.Exec(ctx, "COMMIT").Close()); err != nil || waits == "off" {
			return err
		}
		if err := sleep(ctx, 50*time.Millisecond); err != nil {
			return err
		}
	}
	return errors.New("no transaction was permitted to commit early")
}

func (c *liveCluster) waitAgain(ctx context.Context) error {
	return c.first.conn.Exec(ctx, "RESET quorate.commit").Close()
}

func (c *liveCluster) createFurther(ctx context.Context) error {
	if err := c.run(ctx, "", "CREATE DATABASE "+furtherName); err != nil {
		return err
	}
	if err := c.run(ctx, furtherName, createTable, grantAll, fillCounted); err != nil {
		return err
	}
	return c.sandbox.AwaitReady(ctx)
}

func (c *liveCluster) dropFurther(ctx context.Context) error {
	if err := c.run(ctx, "", "DROP DATABASE "+furtherName+" WITH (FORCE)"); err != nil {
		return err
	}
	return c.sandbox.AwaitReady(ctx)
}

// consumer names a role, its password, its publication and its replication slot.
const consumer = "copier"

// startConsumers turns on the change feed, and reads a replication slot of the cluster.
func (c *liveCluster) startConsumers(ctx context.Context) error {
	if err := c.restartWithFeed(ctx, true); err != nil {
		return err
	}
	err := c.run(ctx, "", fmt.Sprintf("CREATE ROLE %s LOGIN PASSWORD '%[1]s' IN ROLE pg_read_all_data", consumer), "CREATE PUBLICATION "+consumer+" FOR ALL TABLES")
	if err != nil {
		return err
	}
	if err := c.paxosctl(ctx, "slot", "allow", consumer, "--tables", "by-name"); err != nil {
		return err
	}
	conn, err := pgconn.Connect(ctx, c.dsn(liveLeader, "gateway", "", fmt.Sprintf("user=%s&password=%[1]s&replication=database&wal_sender_timeout=0", consumer)))
	if err != nil {
		return err
	}
	if _, err = pglogrepl.CreateReplicationSlot(ctx, conn, consumer, "pgoutput", pglogrepl.CreateReplicationSlotOptions{SnapshotAction: "NOEXPORT_SNAPSHOT"}); err == nil {
		err = pglogrepl.StartReplication(ctx, conn, consumer, 0, pglogrepl.StartReplicationOptions{PluginArgs: []string{"proto_version '1'", "publication_names '" + consumer + "'"}})
	}
	if err != nil {
		return errors.Join(err, conn.Close(ctx))
	}
	reading, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() { ended <- consume(reading, conn) }()
	c.stopConsuming = func() error {
		c.stopConsuming = nil
		stop()
		return <-ended
	}
	return nil
}

// consume reads a stream until the context ends, and fails if that has had no changes.
func consume(ctx context.Context, conn *pgconn.PgConn) error {
	defer conn.Close(context.WithoutCancel(ctx))
	fault := errors.New("the replication slot has sent no changes")
	for {
		message, err := conn.ReceiveMessage(ctx)
		if ctx.Err() != nil {
			return fault
		} else if err != nil {
			return fmt.Errorf("read the replication slot: %w", err)
		}
		switch m := message.(type) {
		case *pgproto3.ErrorResponse:
			return fmt.Errorf("read the replication slot: %w", pgconn.ErrorResponseToPgError(m))
		case *pgproto3.CopyData:
			if m.Data[0] == pglogrepl.XLogDataByteID {
				fault = nil
			}
		}
	}
}

func (c *liveCluster) endConsumers(ctx context.Context) error {
	if err := c.stopConsuming(); err != nil {
		return err
	}
	if err := errors.Join(c.paxosctl(ctx, "slot", "drop", consumer, "--force"), c.paxosctl(ctx, "slot", "disallow", consumer), c.run(ctx, "", "DROP PUBLICATION "+consumer)); err != nil {
		return err
	}
	return c.restartWithFeed(ctx, false)
}

func (c *liveCluster) restartWithFeed(ctx context.Context, enabled bool) error {
	c.first.close(ctx)
	for _, r := range c.regions {
		text, err := os.ReadFile(r.ConfigFile)
		if err != nil {
			return err
		}
		var settings map[string]any
		if err := yaml.Unmarshal(text, &settings); err != nil {
			return err
		}
		settings["feed"] = map[string]any{"enabled": enabled}
		if text, err = yaml.Marshal(settings); err != nil {
			return err
		}
		if err := errors.Join(os.WriteFile(r.ConfigFile, text, 0o644), c.sandbox.Kill(ctx, r.Region, sandbox.Sidecar)); err != nil {
			return err
		}
	}
	return c.startSidecars(ctx)
}
