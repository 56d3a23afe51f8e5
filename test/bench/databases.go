package main

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/replication/pgsession"
	"quorate/sidecar/postgres/pgserver"
	"quorate/tick"
)

const (
	restingSessionsMax = 4
	// restWithin is how long the databases may take to come to rest. Autovacuum wakes a new one once more.
	restWithin = time.Minute
	// createDatabaseAbout is about how many seconds a creation takes.
	createDatabaseAbout = 2
)

// databases measures a cluster with many databases beside one that has only the first. Each has three regions with
// the delays of real places. Every database has the same tables, and the clients write in the one that was created last.
func (b *bench) databases(ctx context.Context) error {
	var both []*quorateCluster
	for _, name := range []string{"many", "one"} {
		b.progress("databases: starting quorate for %s", name)
		options := quorateOptions(filepath.Join(b.dir, "databases-"+name), sandbox.WANGlobal, 3)
		options.PostgresSettings = map[string]string{"max_replication_slots": "40", "max_wal_senders": "20"}
		c, err := b.startQuorateAs(ctx, options)
		if err != nil {
			return err
		}
		defer c.stop()
		if err := fillDatabase(ctx, c); err != nil {
			return err
		}
		both = append(both, c)
	}
	many, one := both[0], both[1]
	last, err := b.createDatabases(ctx, many)
	if err != nil {
		return err
	}
	if err := b.countSessions(ctx, many); err != nil {
		return err
	}
	if err := b.commitInDatabases(ctx, many, one, last); err != nil {
		return err
	}
	return b.failOverDatabases(ctx, many.in(last), one)
}

// in returns the cluster with another database in the URLs of its servers.
func (c *quorateCluster) in(database string) *quorateCluster {
	in := *c
	in.dsns = map[string]string{}
	for region, dsn := range c.dsns {
		in.dsns[region] = pgserver.WithDatabase(dsn, database)
	}
	return &in
}

// fillDatabase creates the tables, and uses a sequence so that a new leader has one to move.
func fillDatabase(ctx context.Context, c *quorateCluster) error {
	if err := exec1(ctx, c.dsn(), serialTable+";"+serialScript); err != nil {
		return err
	}
	return createBeat(ctx, c)
}

// createDatabases measures the creation of each further database, and returns the name of the last.
func (b *bench) createDatabases(ctx context.Context, c *quorateCluster) (name string, _ error) {
	gateway, err := c.gatewayIn(c.leads, "gateway", plainText)
	if err != nil {
		return "", err
	}
	var took []float64
	for i := 1; i < b.manyDatabases; i++ {
		name = fmt.Sprint("further", i)
		begun := time.Now()
		if err := exec1(ctx, gateway, "CREATE DATABASE "+name); err != nil {
			return "", err
		}
		took = append(took, time.Since(begun).Seconds())
		b.progress("  %s was created in %.2f s", name, took[i-1])
		if err := fillDatabase(ctx, c.in(name)); err != nil {
			return "", err
		}
	}
	b.report.note("databases: seconds for each CREATE DATABASE: %.2f", took)
	b.report.add(figure{name: "create_database", quorate: median(took), peer: createDatabaseAbout, unit: "s",
		peerIs: fmt.Sprintf("about what it should take; median of %d empty databases, through the gateway", len(took))})
	return name, c.decoded(ctx)
}

// countSessions counts those of the leader's sidecar in the further databases, when these rest.
func (b *bench) countSessions(ctx context.Context, c *quorateCluster) error {
	conn, err := pgx.Connect(ctx, c.dsn())
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	var all, most float64
	for begun := time.Now(); most == 0 || most > restingSessionsMax && time.Since(begun) < restWithin; {
		if err := tick.Sleep(ctx, time.Second); err != nil {
			return err
		}
		err = conn.QueryRow(ctx, `SELECT sum(n), max(n) FILTER (WHERE starts_with(datname, 'further'))
			FROM (SELECT datname, count(*) FROM pg_stat_activity WHERE application_name LIKE 'quorate%' GROUP BY 1) s (datname, n)`).Scan(&all, &most)
		if err != nil {
			return fmt.Errorf("count the sidecar's sessions: %w", err)
		}
	}
	b.report.note("databases: the leader's sidecar has %.0f sessions while %d databases rest", all, b.manyDatabases)
	b.report.add(figure{name: "database_sessions", quorate: most, peer: restingSessionsMax, target: "<=1", unit: "sessions", peerIs: "the bound for a further database at rest"})
	return nil
}

// commitInDatabases measures the commits of one client through the gateway, with a serial key.
func (b *bench) commitInDatabases(ctx context.Context, many, one *quorateCluster, database string) error {
	toMany, err := many.gatewayIn(many.leads, "gateway", plainText)
	if err != nil {
		return err
	}
	toOne, err := one.gatewayIn(one.leads, "gateway", plainText)
	if err != nil {
		return err
	}
	both := []contender{viaGateway{many, pgserver.WithDatabase(toMany, database)}, viaGateway{one, toOne}}
	results, err := b.turns(ctx, both, serial, 1, b.latencyTurns)
	if err != nil {
		return err
	}
	const peerIs = "a cluster with one database"
	name := fmt.Sprintf("commit_wan_%d_databases", b.manyDatabases)
	b.report.add(figure{name: name, quorate: results[0].p(0.5), peer: results[1].p(0.5), target: "<=1.05", unit: "ms", peerIs: peerIs})
	b.report.add(figure{name: name + "_p99", quorate: results[0].p(0.99), peer: results[1].p(0.99), unit: "ms", peerIs: peerIs})
	return nil
}

// failOverDatabases kills the leaders of the two clusters in turns.
func (b *bench) failOverDatabases(ctx context.Context, many, one *quorateCluster) error {
	var took [2][]float64
	for range b.kills {
		for i, c := range []*quorateCluster{many, one} {
			if err := c.leadFirst(ctx); err != nil {
				return err
			}
			if err := c.decoded(ctx); err != nil {
				return err
			}
			pause, err := b.killNow(ctx, c)
			if err != nil {
				return err
			}
			took[i] = append(took[i], pause.Seconds())
		}
	}
	b.report.note("databases: leader killed, seconds to the first acknowledged write: with %d databases %.2f, with one %.2f", b.manyDatabases, took[0], took[1])
	b.report.add(figure{name: fmt.Sprintf("failover_%d_databases", b.manyDatabases), quorate: median(took[0]), peer: median(took[1]), target: "<=2", unit: "s",
		peerIs: fmt.Sprintf("a cluster with one database; medians of %d kills", b.kills)})
	return nil
}
