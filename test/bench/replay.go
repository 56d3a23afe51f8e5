package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/ports"
	"quorate/deploy/sandbox/postgres"
)

// backlog is what a follower has to apply.
type backlog struct {
	name   string
	target string // of the rate beside that of the peer
	schema []string
	before []string                    // rows that exist already
	load   func(from, many int) string // of transactions from one number on
	whole  bool                        // one transaction of many rows
	weight int                         // each transaction counts as so many; 0: one
}

var singleInserts = backlog{name: "inserts", target: ">=2.5",
	schema: []string{"CREATE TABLE inserts (id int PRIMARY KEY, v text)"},
	load: func(from, many int) string {
		return each(from, many, "INSERT INTO inserts VALUES (i, 'value ' || i);")
	}}

var tpcbRows = backlog{name: "tpcb", target: ">=2.5",
	schema: []string{"CREATE TABLE accounts (aid int PRIMARY KEY, bid int, abalance int, filler char(84))",
		"CREATE TABLE branches (bid int PRIMARY KEY, bbalance int, filler char(88))",
		"CREATE TABLE tellers (tid int PRIMARY KEY, bid int, tbalance int, filler char(84))",
		"CREATE TABLE history (tid int, bid int, aid int, delta int, mtime timestamp, filler char(22))"},
	before: []string{"INSERT INTO branches SELECT g, 0, '' FROM generate_series(0, 9) g", "INSERT INTO tellers SELECT g, g / 10, 0, '' FROM generate_series(0, 99) g",
		"INSERT INTO accounts SELECT g, g / 100000, 0, '' FROM generate_series(0, 299999) g"},
	load: func(from, many int) string {
		return each(from, many, `UPDATE accounts SET abalance = abalance + i % 1000 WHERE aid = (i::bigint * 7919) % 300000;
				UPDATE tellers SET tbalance = tbalance + i % 1000 WHERE tid = i % 100; UPDATE branches SET bbalance = bbalance + i % 1000 WHERE bid = i % 10;
				INSERT INTO history VALUES (i % 100, i % 10, i, i % 1000, now(), '');`)
	}}

// backlogs are written by one session, which does not wait for each commit.
var backlogs = []backlog{
	singleInserts,
	{name: "updates", target: ">=2.5",
		schema: []string{"CREATE TABLE updates (id int PRIMARY KEY, v text)"},
		before: []string{"INSERT INTO updates SELECT g, 'value' FROM generate_series(0, 99999) g"},
		load: func(from, many int) string {
			return each(from, many, "UPDATE updates SET v = 'changed ' || i WHERE id = (i::bigint * 7919) % 100000;")
		}},
	tpcbRows,
	{name: "wide", target: ">=1.6",
		schema: []string{"CREATE TABLE wide (id int PRIMARY KEY, a int, b int, c bigint, d bigint, e numeric, f numeric, g float8, h bool, i date, j timestamptz, k uuid, l text, m text, n text, o text, p varchar(50), q jsonb, r jsonb, s int[])"},
		load: func(from, many int) string {
			return each(from, many, `INSERT INTO wide VALUES (i, i, i, i, i, i / 7.0, i, i / 3.0, i % 2 = 0, '2026-01-01', now(), md5(i::text)::uuid, 'one', repeat('two ', 10), md5(i::text), NULL, 'three',
				jsonb_build_object('id', i, 'tags', jsonb_build_array('a', 'b', i), 'note', md5(i::text)), '{"a": {"b": [1, 2, 3]}}', ARRAY[i, i + 1]);`)
		}},
	{name: "large", target: ">=2.5", whole: true,
		schema: []string{"CREATE TABLE large (id int PRIMARY KEY, v text)"},
		load: func(from, many int) string {
			return fmt.Sprintf("INSERT INTO large SELECT g, 'value ' || g FROM generate_series(%d, %d) g", from, from+many-1)
		}},
}

// each returns a block that runs statements once for each number i, and commits.
func each(from, many int, statements string) string {
	return fmt.Sprintf("DO $$ BEGIN FOR i IN %d..%d LOOP %s COMMIT; END LOOP; END $$", from, from+many-1, statements)
}

// replay measures how fast a follower applies a backlog, beside a subscriber of native
// logical replication with the same one. Both have it before they begin: the follower in
// its log, the subscriber in the publisher's WAL.
func (b *bench) replay(ctx context.Context) error {
	return b.replayBacklogs(ctx, "replay", backlogs, b.visible)
}

// markerTable has a row before each backlog, and one after it.
const markerTable = "CREATE TABLE marker (n int PRIMARY KEY)"

// backlogOptions describes a cluster in which a lock can hold up replay for as long as a backlog is written.
func backlogOptions(dir string) sandbox.Options {
	o := quorateOptions(dir, sandbox.WANNone, 3)
	o.Settings["replay.max_reader_delay"] = "1h"
	o.PostgresSettings = map[string]string{"autovacuum": "off"}
	return o
}

// replayBacklogs measures that for some backlogs, after it has given the idle cluster to visible.
func (b *bench) replayBacklogs(ctx context.Context, part string, backlogs []backlog, visible func(context.Context, *quorateCluster) error) error {
	ours, err := b.startQuorateAs(ctx, backlogOptions(filepath.Join(b.dir, part, "quorate")))
	if err != nil {
		return err
	}
	defer ours.stop()
	native, err := startSubscription(ctx, filepath.Join(b.dir, part, "peer"), b.pgBin)
	if err != nil {
		return fmt.Errorf("start the peer: %w", err)
	}
	defer native.stop()
	for _, dsn := range []string{ours.dsn(), native.publisher.DSN(benchDatabase), native.subscriber.DSN(benchDatabase)} {
		if err := exec1(ctx, dsn, markerTable); err != nil {
			return err
		}
	}
	if err := visible(ctx, ours); err != nil {
		return fmt.Errorf("visible: %w", err)
	}
	from, marker := 1, 0
	applies := []string{ours.dsns[ours.names[len(ours.names)-1]], native.subscriber.DSN(benchDatabase)}
	for _, l := range backlogs {
		many := b.backlogTransactions / max(l.weight, 1)
		if l.whole {
			many = b.backlogRows
		}
		for _, sql := range l.schema {
			for _, dsn := range []string{ours.dsn(), native.publisher.DSN(benchDatabase), native.subscriber.DSN(benchDatabase)} {
				if err := exec1(ctx, dsn, sql); err != nil {
					return err
				}
			}
		}
		if err := native.refresh(ctx); err != nil {
			return err
		}
		for _, sql := range l.before {
			for _, dsn := range []string{ours.dsn(), native.publisher.DSN(benchDatabase)} {
				if err := exec1(ctx, dsn, sql); err != nil {
					return err
				}
			}
		}
		if err := ours.settle(ctx); err != nil {
			return err
		}
		for _, dsn := range applies { // autovacuum would do that during a turn
			if err := exec1(ctx, dsn, "VACUUM ANALYZE"); err != nil {
				return err
			}
			if err := exec1(ctx, dsn, "CHECKPOINT"); err != nil {
				return err
			}
		}
		var rates [2][]float64
		for range b.backlogRounds {
			for i, drain := range []func(context.Context, string, int) (time.Duration, error){ours.drain, native.drain} {
				marker++
				if err := ours.settle(ctx); err != nil {
					return err
				}
				took, err := drain(ctx, l.load(from, many), marker)
				if err != nil {
					return fmt.Errorf("%s: %w", l.name, err)
				}
				rates[i] = append(rates[i], float64(many)/took.Seconds())
			}
			b.progress("  %s: quorate %.0f/s, natively %.0f/s", l.name, rates[0][len(rates[0])-1], rates[1][len(rates[1])-1])
			from += many
		}
		unit := "transactions/s"
		if l.whole {
			unit = "rows/s"
		}
		b.report.add(figure{name: "replay_" + l.name, quorate: median(rates[0]), peer: median(rates[1]), target: l.target, unit: unit, peerIs: "native logical replication"})
	}
	return nil
}

// write runs a load between two rows of table marker. The schema change ends the batch with
// the first of them, so that replay shows it before it applies the load.
func write(ctx context.Context, dsn, load string, marker int) error {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	for _, sql := range []string{fmt.Sprintf("INSERT INTO marker VALUES (-%d)", marker), fmt.Sprintf("COMMENT ON TABLE marker IS '%d'", marker), "SET synchronous_commit = off", load,
		"SET synchronous_commit = on", fmt.Sprintf("INSERT INTO marker VALUES (%d)", marker)} {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return fmt.Errorf("%.60s: %w", sql, err)
		}
	}
	return nil
}

// between returns how long after the first row of a load a server shows the last one.
func between(ctx context.Context, dsn string, marker int) (time.Duration, error) {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return 0, err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	var at [2]time.Time
	for i, n := range []int{-marker, marker} {
		for there := false; !there; {
			if err := conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM marker WHERE n = $1)", n).Scan(&there); err != nil {
				return 0, err
			}
			at[i] = time.Now()
			if !there {
				sleep(ctx, time.Millisecond)
			}
		}
	}
	return at[1].Sub(at[0]), nil
}

// drain holds up replay in the last region by a lock until its log has the load and the other
// regions show it, and returns how long it takes to apply it.
func (c *quorateCluster) drain(ctx context.Context, load string, marker int) (time.Duration, error) {
	follower := c.names[len(c.names)-1]
	lock, err := pgx.Connect(ctx, c.dsns[follower])
	if err != nil {
		return 0, err
	}
	defer lock.Close(context.WithoutCancel(ctx))
	for _, sql := range []string{"SET default_transaction_read_only = off", "BEGIN", "LOCK TABLE marker IN SHARE MODE"} {
		if _, err := lock.Exec(ctx, sql); err != nil {
			return 0, err
		}
	}
	if err := write(ctx, c.dsn(), load, marker); err != nil {
		return 0, err
	}
	err = await(ctx, time.Minute, "the log of "+follower+" to have everything", func() error {
		var chosen, has uint64
		for _, r := range c.Status(ctx).Regions {
			chosen = max(chosen, r.Chosen)
			if r.Region == follower {
				has = r.Chosen
			}
		}
		if has < chosen {
			return fmt.Errorf("slot %d of %d", has, chosen)
		}
		return nil
	})
	if err != nil {
		return 0, err
	}
	// The peer has one subscriber. Another follower that still applies the load would share the processors.
	for _, other := range c.names[:len(c.names)-1] {
		if _, err := between(ctx, c.dsns[other], marker); err != nil {
			return 0, err
		}
	}
	if _, err := lock.Exec(ctx, "ROLLBACK"); err != nil {
		return 0, err
	}
	return between(ctx, c.dsns[follower], marker)
}

// subscription is native logical replication between two servers.
type subscription struct {
	publisher, subscriber *postgres.Server
	spawn                 *children
}

func startSubscription(ctx context.Context, dir, pgBin string) (_ *subscription, err error) {
	s := &subscription{spawn: newChildren()}
	defer func() {
		if err != nil {
			s.stop()
		}
	}()
	for name, at := range map[string]**postgres.Server{"publisher": &s.publisher, "subscriber": &s.subscriber} {
		port, err := ports.Free()
		if err != nil {
			return nil, err
		}
		settings := serverSettings()
		settings["wal_level"], settings["autovacuum"] = "logical", "off"
		*at = &postgres.Server{BinDir: pgBin, Dir: filepath.Join(dir, name), Port: port, Settings: settings, Spawn: s.spawn.start}
		if err := (*at).Init(ctx); err != nil {
			return nil, err
		}
		if _, err := (*at).Start(ctx); err != nil {
			return nil, err
		}
		if err := exec1(ctx, (*at).DSN("postgres"), "CREATE DATABASE "+benchDatabase); err != nil {
			return nil, err
		}
	}
	if err := exec1(ctx, s.publisher.DSN(benchDatabase), "CREATE PUBLICATION bench FOR ALL TABLES"); err != nil {
		return nil, err
	}
	return s, exec1(ctx, s.subscriber.DSN(benchDatabase), fmt.Sprintf(`CREATE SUBSCRIPTION bench CONNECTION 'host=127.0.0.1 port=%d user=postgres dbname=%s'
		PUBLICATION bench WITH (copy_data = false, synchronous_commit = off)`, s.publisher.Port, benchDatabase))
}

func (s *subscription) stop() {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	for _, server := range []*postgres.Server{s.subscriber, s.publisher} {
		if server == nil {
			continue
		}
		if err := server.Stop(ctx, syscall.SIGQUIT); err != nil {
			fmt.Fprintln(os.Stderr, "bench: stop postgres:", err)
		}
	}
	s.spawn.close()
}

// refresh subscribes to new tables.
func (s *subscription) refresh(ctx context.Context) error {
	return exec1(ctx, s.subscriber.DSN(benchDatabase), "ALTER SUBSCRIPTION bench REFRESH PUBLICATION WITH (copy_data = false)")
}

// drain subscribes again when the load has been written, and returns how long it takes to
// apply it.
func (s *subscription) drain(ctx context.Context, load string, marker int) (time.Duration, error) {
	if err := exec1(ctx, s.subscriber.DSN(benchDatabase), "ALTER SUBSCRIPTION bench DISABLE"); err != nil {
		return 0, err
	}
	if err := write(ctx, s.publisher.DSN(benchDatabase), load, marker); err != nil {
		return 0, err
	}
	if err := exec1(ctx, s.subscriber.DSN(benchDatabase), "ALTER SUBSCRIPTION bench ENABLE"); err != nil {
		return 0, err
	}
	return between(ctx, s.subscriber.DSN(benchDatabase), marker)
}
