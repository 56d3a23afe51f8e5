package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"quorate/deploy/sandbox"
	"quorate/sidecar/postgres/pgserver"
)

const (
	// dumpLasts is how long a reader holds its locks on the catalogs, and reindexWaitMax how long commits may wait meanwhile.
	dumpLasts      = 8 * time.Second
	reindexWaitMax = 3 * time.Second
	// slowConstraint takes 30 s to check on any machine.
	slowConstraint = `CREATE TABLE few AS SELECT generate_series(1, 300) AS id;
		CREATE FUNCTION sound(int) RETURNS bool LANGUAGE plpgsql IMMUTABLE AS 'BEGIN PERFORM pg_sleep(0.1); RETURN true; END';
		ALTER TABLE few ADD CHECK (sound(id))`
)

// neighbour is a contender of part neighbours. Its DSN is that of the first database, through the gateway if it has one.
type neighbour struct {
	migrated
	dsn string
}

func (n neighbour) in(database string) string { return pgserver.WithDatabase(n.dsn, database) }

// neighbours measures how long commits in the first database wait for work in another one, beside a physical standby.
func (b *bench) neighbours(ctx context.Context) error {
	pair, err := b.startJobPair(ctx, "neighbour", sandbox.WANNone, jobTables[:1])
	if err != nil {
		return err
	}
	defer pair.stop()
	gateway, err := pair.ours.gatewayIn(pair.ours.leads, "gateway", plainText)
	if err != nil {
		return err
	}
	both := [2]neighbour{{pair.both[0], gateway}, {pair.both[1], pair.peer.dsn()}}
	for _, step := range []struct {
		name    string
		work    func(neighbour, context.Context) (experience, error)
		allowed time.Duration // 0: as for a job
	}{
		{name: "creation", work: neighbour.create}, {name: "copy", work: neighbour.copy}, {name: "four_creations", work: neighbour.createFour},
		{name: "renaming", work: neighbour.rename}, {name: "reindex", work: neighbour.reindex, allowed: reindexWaitMax},
	} {
		var waits [2]time.Duration
		for i, n := range both {
			seen, err := step.work(n, ctx)
			if err != nil {
				return fmt.Errorf("%s: %w", step.name, err)
			}
			waits[i] = slices.Max(seen.commits)
			b.progress("  %s: took %.2f s, and a commit waited %.2f s", step.name, seen.took.Seconds(), waits[i].Seconds())
		}
		allowed, peerIs := jobFactor*waits[1]+jobWaitMargin, allowedBesideStandby(jobWaitMargin)
		if step.allowed != 0 {
			allowed, peerIs = step.allowed, fmt.Sprintf("the bound; beside %s a commit waited %.2f s", standbyIs, waits[1].Seconds())
		}
		b.report.add(figure{name: "neighbour_" + step.name + "_wait", quorate: waits[0].Seconds(), peer: allowed.Seconds(), target: "<=1", unit: "s", peerIs: peerIs})
	}
	pair.peer.stop()
	return b.failoverAfterConstraint(ctx, pair.ours)
}

func (n neighbour) runs(ctx context.Context, sql string) (experience, error) {
	return n.during(ctx, func() error { return exec1(ctx, n.dsn, sql) })
}

func (n neighbour) create(ctx context.Context) (experience, error) {
	return n.runs(ctx, "CREATE DATABASE staging")
}

// copy has a template of 40 MiB.
func (n neighbour) copy(ctx context.Context) (experience, error) {
	if err := exec1(ctx, n.in("staging"), "CREATE TABLE filled (note text); INSERT INTO filled SELECT repeat(md5(n::text), 3) FROM generate_series(1, 250000) n"); err != nil {
		return experience{}, err
	}
	return n.runs(ctx, "CREATE DATABASE copy TEMPLATE staging")
}

func (n neighbour) createFour(ctx context.Context) (experience, error) {
	return n.during(ctx, func() error {
		var all errgroup.Group
		for i := range 4 {
			all.Go(func() error { return exec1(ctx, n.dsn, fmt.Sprint("CREATE DATABASE review", i)) })
		}
		return all.Wait()
	})
}

// rename runs beside a transaction that has been open for 180 MB of WAL. A scratch database writes that soonest.
func (n neighbour) rename(ctx context.Context) (experience, error) {
	old, err := begin(ctx, n.primary, smallCommit)
	if err != nil {
		return experience{}, err
	}
	defer closeNow(old)
	if err := exec1(ctx, n.dsn, "CREATE DATABASE test_filler"); err != nil {
		return experience{}, err
	}
	if err := exec1(ctx, n.in("test_filler"), "CREATE TABLE t AS SELECT generate_series(1, 3000000)"); err != nil {
		return experience{}, err
	}
	return n.runs(ctx, "ALTER DATABASE copy RENAME TO renamed")
}

// reindex has REINDEX wait for a reader of the catalogs, as it does for a dump, while a transaction commits in their database.
func (n neighbour) reindex(ctx context.Context) (experience, error) {
	if err := exec1(ctx, n.in("staging"), "CREATE TABLE jobs (id int)"); err != nil {
		return experience{}, err
	}
	job, err := begin(ctx, n.in("staging"), "INSERT INTO jobs VALUES (1)")
	if err != nil {
		return experience{}, err
	}
	defer closeNow(job)
	dump, err := begin(ctx, n.in("staging"), "SELECT FROM pg_class WHERE oid = 1")
	if err != nil {
		return experience{}, err
	}
	defer closeNow(dump)
	return n.during(ctx, func() error {
		var all errgroup.Group
		all.Go(func() error {
			err := exec1(ctx, n.in("staging"), "REINDEX SYSTEM staging")
			if pg, is := errors.AsType[*pgconn.PgError](err); is && pg.Code == "57014" { // Quorate cancels it
				return nil
			}
			return err
		})
		for conn, after := range map[*pgx.Conn]time.Duration{job: time.Second / 2, dump: dumpLasts} {
			all.Go(func() error {
				sleep(ctx, after)
				_, err := conn.Exec(ctx, "COMMIT")
				return err
			})
		}
		return all.Wait()
	})
}

// begin returns a session whose open transaction has run a statement.
func begin(ctx context.Context, dsn, sql string) (*pgx.Conn, error) {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return nil, err
	}
	if _, err := conn.Exec(ctx, "BEGIN; "+sql); err != nil {
		closeNow(conn)
		return nil, fmt.Errorf("%s: %w", sql, err)
	}
	return conn, nil
}

// failoverAfterConstraint kills the leader as soon as another database has got a constraint that takes long to check.
func (b *bench) failoverAfterConstraint(ctx context.Context, c *quorateCluster) error {
	if err := createBeat(ctx, c); err != nil {
		return err
	}
	usual, err := b.kill(ctx, c)
	if err != nil {
		return err
	}
	if err := c.leadFirst(ctx); err != nil {
		return err
	}
	if err := exec1(ctx, c.in("staging").dsn(), slowConstraint); err != nil {
		return err
	}
	after, err := b.killNow(ctx, c)
	if err != nil {
		return err
	}
	b.report.add(figure{name: "failover_after_constraint", quorate: after.Seconds(), peer: (usual + jobLagMargin).Seconds(), target: "<=1", unit: "s",
		peerIs: fmt.Sprintf("a usual failover of the same cluster, plus %v", jobLagMargin)})
	return nil
}
