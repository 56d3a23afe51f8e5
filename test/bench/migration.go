package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
)

const (
	// migrationLagMargin is by how much a follower may be further behind than a physical standby.
	migrationLagMargin = 2 * time.Second
	// migrationWriteEvery is the interval between the commits of the writer beside a migration.
	migrationWriteEvery = 10 * time.Millisecond
	// largeRows are updated by one transaction.
	largeRows = 200_000

	standbyIs = "a synchronous physical standby"
)

// migrated is a contender of part migration: its primary, and the other servers.
type migrated struct {
	primary string
	others  []string
	settle  func(context.Context) error
}

// experience is what a writer of another table has seen during a command.
type experience struct {
	took    time.Duration   // the command
	commits []time.Duration // of the writer
	lag     time.Duration   // the longest of the fastest other server
}

// migration measures what an index build, a validation and a large transaction cost other clients,
// beside PostgreSQL with two physical standbys of which one must have each commit.
func (b *bench) migration(ctx context.Context) error {
	c, err := b.startQuorate(ctx, filepath.Join(b.dir, "migration", "quorate"), sandbox.WANNone, 3)
	if err != nil {
		return err
	}
	defer c.stop()
	q, err := startQuorumCommit(ctx, filepath.Join(b.dir, "migration", "peer"), b.pgBin, sandbox.WANNone, 0, 3)
	if err != nil {
		return fmt.Errorf("start the peer: %w", err)
	}
	defer q.stop()
	both := [2]migrated{{primary: c.dsn(), settle: c.decoded}, {primary: q.dsn(), settle: q.settle}}
	for i, standby := range q.standbys {
		both[0].others = append(both[0].others, c.dsns[c.names[i+1]])
		both[1].others = append(both[1].others, standby.DSN(benchDatabase))
	}
	for _, m := range both {
		if err := m.load(ctx, b.migrationRows); err != nil {
			return err
		}
	}
	if err := c.vacuum(ctx); err != nil {
		return err
	}
	for _, step := range []struct{ name, sql string }{
		{"index", "CREATE INDEX CONCURRENTLY ON orders (note)"},
		{"validation", "ALTER TABLE orders VALIDATE CONSTRAINT noted"},
		{"slow_index", "CREATE INDEX CONCURRENTLY ON few (sleeps(id))"},
		{"large", largeUpdate},
	} {
		var seen [2]experience
		for i, m := range both {
			if seen[i], err = m.run(ctx, step.sql); err != nil {
				return fmt.Errorf("%s: %w", step.name, err)
			}
		}
		b.reportMigration(step.name, seen[0], seen[1])
	}
	q.stop()
	if err := b.large(ctx, c); err != nil {
		return err
	}
	return b.failoverAfterBuild(ctx, c)
}

func (b *bench) reportMigration(name string, ours, peer experience) {
	b.progress("  %s: took %v and %v, lag %v and %v", name, ours.took, peer.took, ours.lag, peer.lag)
	switch name {
	case "large":
		b.report.add(figure{name: "commit_worst_beside_large", quorate: slices.Max(ours.commits).Seconds(), peer: slices.Max(peer.commits).Seconds(), unit: "s",
			peerIs: fmt.Sprintf("%s; beside an UPDATE of %d rows", standbyIs, largeRows)})
	case "slow_index": // its time does not depend on how many servers share the machine
		b.report.add(figure{name: "index_duration", quorate: ours.took.Seconds(), peer: peer.took.Seconds(), target: "<=1.3", unit: "s", peerIs: standbyIs + "; a function that sleeps"})
	default:
		b.report.add(figure{name: name + "_lag", quorate: ours.lag.Seconds(), peer: (peer.lag + migrationLagMargin).Seconds(), target: "<=1", unit: "s",
			peerIs: fmt.Sprintf("%s, plus %v", standbyIs, migrationLagMargin)})
		b.report.add(figure{name: name + "_commit_p50", quorate: millis(percentile(ours.commits, 0.5)), peer: millis(percentile(peer.commits, 0.5)), target: "<=1.25", unit: "ms", peerIs: standbyIs})
	}
}

// load writes the rows in transactions of moderate size. An index on few takes 15 s on any machine.
func (m migrated) load(ctx context.Context, rows int) error {
	const each = 100_000
	statements := []string{"CREATE TABLE small (id serial PRIMARY KEY, at timestamptz NOT NULL DEFAULT clock_timestamp())", "CREATE TABLE orders (id int PRIMARY KEY, amount int, note text)",
		"CREATE TABLE few AS SELECT generate_series(1, 150) AS id",
		"CREATE FUNCTION sleeps(n int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN PERFORM pg_sleep(0.1); RETURN n; END'"}
	for from := 1; from <= rows; from += each {
		statements = append(statements, fmt.Sprintf("INSERT INTO orders SELECT n, n %% 1000, md5(n::text) FROM generate_series(%d, %d) n", from, min(from+each-1, rows)))
	}
	for _, sql := range append(statements, "ALTER TABLE orders ADD CONSTRAINT noted CHECK (md5(note) <> '') NOT VALID", "VACUUM ANALYZE") {
		if err := exec1(ctx, m.primary, sql); err != nil {
			return err
		}
	}
	return m.settle(ctx)
}

// run runs a command beside a writer, which goes on until another server has what followed the command.
func (m migrated) run(ctx context.Context, sql string) (experience, error) {
	return m.during(ctx, func() error { return exec1(ctx, m.primary, sql) })
}

// during is run for any work.
func (m migrated) during(ctx context.Context, work func() error) (e experience, err error) {
	if err := m.settle(ctx); err != nil {
		return e, err
	}
	var others []*pgx.Conn
	for _, dsn := range m.others {
		conn, err := pgx.Connect(ctx, dsn)
		if err != nil {
			return e, err
		}
		defer closeNow(conn)
		others = append(others, conn)
	}
	if err := exec1(ctx, m.primary, smallCommit); err != nil {
		return e, err
	}
	begun := time.Now()
	e.commits, err = commitsEvery(ctx, m.primary, migrationWriteEvery, func() error {
		ended := make(chan error, 1)
		go func() { ended <- work() }()
		for until := (time.Time{}); ; sleep(ctx, 50*time.Millisecond) {
			select {
			case err := <-ended:
				if err != nil {
					return err
				}
				e.took, until = time.Since(begun), time.Now()
			default:
			}
			newest, err := newestWrite(ctx, others)
			if err != nil {
				return err
			}
			if newest.Before(begun) {
				newest = begun
			}
			e.lag = max(e.lag, time.Since(newest))
			if !until.IsZero() && newest.After(until) {
				return nil
			}
		}
	})
	return e, err
}

// newestWrite returns when the newest row was written that any of the servers shows.
func newestWrite(ctx context.Context, servers []*pgx.Conn) (newest time.Time, err error) {
	for _, conn := range servers {
		var at time.Time
		if err := conn.QueryRow(ctx, "SELECT at FROM small ORDER BY id DESC LIMIT 1").Scan(&at); err != nil && !errors.Is(err, pgx.ErrNoRows) {
			return newest, err
		}
		if at.After(newest) {
			newest = at
		}
	}
	return newest, nil
}

// failoverAfterBuild kills the leader a second after an index build has returned, in turn with usual kills.
func (b *bench) failoverAfterBuild(ctx context.Context, c *quorateCluster) error {
	if err := createBeat(ctx, c); err != nil {
		return err
	}
	var usual, after []float64
	for range min(b.kills, 5) {
		took, err := b.kill(ctx, c)
		if err != nil {
			return err
		}
		usual = append(usual, took.Seconds())
		if err := c.leadFirst(ctx); err != nil {
			return err
		}
		if err := exec1(ctx, c.dsn(), "CREATE INDEX CONCURRENTLY again ON orders (note, amount)"); err != nil {
			return err
		}
		sleep(ctx, time.Second)
		if took, err = b.kill(ctx, c); err != nil {
			return err
		}
		after = append(after, took.Seconds())
		if err := c.leadFirst(ctx); err != nil {
			return err
		}
		if err := exec1(ctx, c.dsn(), "DROP INDEX again"); err != nil {
			return err
		}
	}
	b.report.add(figure{name: "failover_after_index", quorate: median(after), peer: median(usual), target: "<=1.5", unit: "s", peerIs: "a usual failover of the same cluster"})
	return nil
}
