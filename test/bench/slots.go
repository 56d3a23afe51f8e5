package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres"
)

const (
	slotConsumers = 10
	// slotCommitsPerSecond is a rate that both publishers keep with all consumers, so that they do the same work.
	slotCommitsPerSecond = 500
	plainPublisherIs     = "PostgreSQL, replication slots of one server"
)

// publisher is a contender that has replication slots.
type publisher struct {
	writer   string // URLs of a superuser,
	consumer string // and of the role that has the slots
	settle   func(context.Context) error
	cpu      func(context.Context) cpu
}

// slots measures the cluster's replication slots, through the leader's gateway, beside those of a plain server.
func (b *bench) slots(ctx context.Context) error {
	dir := filepath.Join(b.dir, "slots")
	plain := &quorumCommit{spawn: newChildren()}
	defer plain.stop()
	for _, name := range []string{"publisher", "subscriber"} {
		s, err := plain.server(dir, name, b.pgBin)
		if err != nil {
			return err
		}
		s.Settings["max_wal_senders"], s.Settings["max_replication_slots"] = "20", "20"
		if err := s.Init(ctx); err != nil {
			return err
		}
		if _, err := s.Start(ctx); err != nil {
			return err
		}
		if plain.primary == nil {
			plain.primary = s
		} else {
			plain.standbys = []*postgres.Server{s}
		}
	}
	cluster, err := b.startQuorate(ctx, filepath.Join(dir, "quorate"), sandbox.WANNone, 3)
	if err != nil {
		return fmt.Errorf("start quorate: %w", err)
	}
	defer cluster.stop()
	both := [2]publisher{{
		writer: cluster.dsn(), consumer: asCopier(cluster.dsn(), cluster.Status(ctx).Regions[0].Addresses["gateway"]),
		settle: cluster.decoded, cpu: func(ctx context.Context) cpu { return cluster.processes(ctx).cpu() },
	}, {
		writer: plain.primary.DSN("postgres"), consumer: asCopier(plain.primary.DSN("postgres"), ""),
		settle: func(context.Context) error { return nil }, cpu: func(ctx context.Context) cpu { return plain.processes(ctx).cpu() },
	}}
	for i, attributes := range []string{"", "REPLICATION"} {
		if err := execAll(ctx, both[i].writer, "CREATE ROLE copier LOGIN "+attributes+" PASSWORD 'copier' IN ROLE pg_read_all_data", insertTable, "CREATE PUBLICATION inserts FOR TABLE bench_insert"); err != nil {
			return err
		}
	}
	if err := cluster.allowCopier(ctx); err != nil {
		return err
	}
	return errors.Join(b.slotBacklog(ctx, both), b.slotCost(ctx, both), b.slotCopy(ctx, both, plain.standbys[0].DSN("postgres")))
}

// asCopier returns a URL for the role that has the slots, at another address if one is given.
func asCopier(dsn, address string) string {
	u, _ := url.Parse(dsn) // it has been connected to
	if u.User, u.RawQuery = url.UserPassword("copier", "copier"), "sslmode=disable"; address != "" {
		u.Host = address
	}
	return u.String()
}

func (c *quorateCluster) allowCopier(ctx context.Context) error {
	return await(ctx, time.Minute, "paxosctl slot allow", func() error { // a new cluster has yet to raise its log level
		if out, err := exec.CommandContext(ctx, filepath.Join(c.bin, "paxosctl"), "slot", "allow", "copier", "--tables", "by-name", "--dir", c.dir).CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}

func execAll(ctx context.Context, dsn string, statements ...string) error {
	for _, sql := range statements {
		if err := exec1(ctx, dsn, sql); err != nil {
			return err
		}
	}
	return nil
}

// inTurns measures each publisher once a round, after a round that warms up, and adds the medians as a figure.
func (b *bench) inTurns(ctx context.Context, f figure, both [2]publisher, rounds int, measure func(publisher) (float64, error)) error {
	var results [2][]float64
	for round := range rounds + 1 {
		for i, p := range both {
			if err := both[0].settle(ctx); err != nil {
				return err
			}
			v, err := measure(p)
			if err != nil {
				return fmt.Errorf("%s: %w", f.name, err)
			}
			if round > 0 {
				results[i] = append(results[i], v)
			}
		}
	}
	b.report.note("%s, in %s: quorate %.4g, peer %.4g", f.name, f.unit, results[0], results[1])
	f.quorate, f.peer, f.peerIs = median(results[0]), median(results[1]), plainPublisherIs
	b.report.add(f)
	return nil
}

// slotBacklog measures how fast transactions of one row are sent to a consumer that only counts them.
func (b *bench) slotBacklog(ctx context.Context, both [2]publisher) error {
	for _, p := range both {
		if err := exec1(ctx, p.consumer, "SELECT pg_create_logical_replication_slot('backlog', 'pgoutput')"); err != nil {
			return err
		}
		err := exec1(ctx, p.writer, fmt.Sprintf(`DO $$ BEGIN SET synchronous_commit = off; FOR n IN 1..%d LOOP
			INSERT INTO bench_insert VALUES (-n, repeat('x', 100)); COMMIT; END LOOP; SET synchronous_commit = on; DELETE FROM bench_insert WHERE id = -1; END $$`, b.backlogTransactions))
		if err != nil {
			return err
		}
	}
	err := b.inTurns(ctx, figure{name: "slots_backlog", target: ">=1.5", unit: "transactions/s"}, both, 2*b.backlogRounds+1, func(p publisher) (float64, error) {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
		defer cancel()
		conn, err := pgconn.Connect(ctx, p.consumer+"&replication=database")
		if err != nil {
			return 0, err
		}
		defer conn.Close(ctx)
		begun, commits := time.Now(), 0
		// Nothing is confirmed, so each round reads the same.
		err = consume(ctx, conn, "backlog", "inserts", false, func() bool { commits++; return commits < b.backlogTransactions })
		return float64(commits) / time.Since(begun).Seconds(), err
	})
	for _, p := range both {
		err = errors.Join(err, await(ctx, 30*time.Second, "the end of the stream", func() error { return exec1(ctx, p.consumer, "SELECT pg_drop_replication_slot('backlog')") }))
	}
	return err
}

// consume reads a slot, and calls more at each commit. If it confirms, it does so once a second.
func consume(ctx context.Context, conn *pgconn.PgConn, slot, publication string, confirms bool, more func() bool) error {
	err := pglogrepl.StartReplication(ctx, conn, slot, 0, pglogrepl.StartReplicationOptions{PluginArgs: []string{"proto_version '1'", "publication_names '" + publication + "'"}})
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { conn.Conn().Close() })() // cheaper than watching ctx at each message
	for confirmed := time.Now(); ; {
		m, err := conn.ReceiveMessage(context.Background())
		if err != nil {
			return err
		}
		const header = 25 // of XLogData
		data, ok := m.(*pgproto3.CopyData)
		if refusal, failed := m.(*pgproto3.ErrorResponse); failed {
			return pgconn.ErrorResponseToPgError(refusal)
		} else if !ok || data.Data[0] != pglogrepl.XLogDataByteID || data.Data[header] != 'C' {
			continue
		}
		if !more() {
			return nil
		}
		if confirms && time.Since(confirmed) > time.Second {
			x, err := pglogrepl.ParseXLogData(data.Data[1:])
			if err == nil {
				err = pglogrepl.SendStandbyStatusUpdate(ctx, conn, pglogrepl.StandbyStatusUpdate{WALWritePosition: x.WALStart})
			}
			if err != nil {
				return err
			}
			confirmed = time.Now()
		}
	}
}

// slotCost measures the processor time that consumers add to a commit, in the server and the sidecar that lead.
func (b *bench) slotCost(ctx context.Context, both [2]publisher) error {
	f := figure{name: "slots_cost_of_" + strconv.Itoa(slotConsumers), target: "<=1", unit: "µs/commit"}
	return b.inTurns(ctx, f, both, b.loadRounds, func(p publisher) (float64, error) {
		without, err := b.costWith(ctx, p, 0)
		if err != nil {
			return 0, err
		}
		with, err := b.costWith(ctx, p, slotConsumers)
		return with - without, err
	})
}

func (b *bench) costWith(ctx context.Context, p publisher, consumers int) (float64, error) {
	var running sync.WaitGroup
	defer running.Wait()
	reading, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var received atomic.Int64
	for i := range consumers {
		conn, err := pgconn.Connect(ctx, p.consumer+"&replication=database")
		if err != nil {
			return 0, err
		}
		slot := fmt.Sprintf("cost_%d_%d", time.Now().UnixNano(), i)
		if _, err := pglogrepl.CreateReplicationSlot(ctx, conn, slot, "pgoutput", pglogrepl.CreateReplicationSlotOptions{Temporary: true, SnapshotAction: "NOEXPORT_SNAPSHOT"}); err != nil {
			conn.Close(ctx)
			return 0, err
		}
		running.Go(func() {
			defer conn.Close(ctx)
			stop(consume(reading, conn, slot, "inserts", true, func() bool { received.Add(1); return true }))
		})
	}
	// A stream loads catalogs at its first row, which is no cost of later commits.
	if err := exec1(ctx, p.writer, "INSERT INTO bench_insert VALUES (-txid_current() * 1000000, '')"); err != nil {
		return 0, err
	}
	awaitAll := func(commits int) error {
		return await(reading, time.Minute, "the consumers to get all commits", func() error {
			if n := int(received.Load()); n < consumers*commits {
				return fmt.Errorf("%d of %d", n, consumers*commits)
			}
			return nil
		})
	}
	if err := awaitAll(1); err != nil {
		return 0, errors.Join(err, context.Cause(reading))
	}
	before := p.cpu(ctx)
	l, err := b.startLoad(ctx, p.writer, insert, 4, time.Duration(b.loadSeconds)*time.Second, rateOption, strconv.Itoa(slotCommitsPerSecond))
	if err != nil {
		return 0, err
	}
	commits, err := l.wait()
	if err != nil {
		return 0, err
	}
	err = awaitAll(1 + len(commits))
	used := p.cpu(ctx).micros(len(commits), leaderServer, leaderSidecar) - before.micros(len(commits), leaderServer, leaderSidecar)
	return used, errors.Join(err, context.Cause(reading))
}

// slotCopy measures how long a new subscription takes to copy pgbench's accounts.
func (b *bench) slotCopy(ctx context.Context, both [2]publisher, subscriberDSN string) error {
	for _, p := range both {
		if err := b.initTPCB(ctx, p.writer, b.seedScale); err != nil {
			return err
		}
		if err := exec1(ctx, p.writer, "CREATE PUBLICATION accounts FOR TABLE pgbench_accounts"); err != nil {
			return err
		}
	}
	subscriber, err := pgx.Connect(ctx, subscriberDSN)
	if err != nil {
		return err
	}
	defer subscriber.Close(context.WithoutCancel(ctx))
	f := figure{name: fmt.Sprintf("slots_copy_%dMB", 15*b.seedScale), target: "<=1.2", unit: "s"}
	return b.inTurns(ctx, f, both, b.seedRounds, func(p publisher) (float64, error) {
		err := execAll(ctx, subscriberDSN, "CREATE TABLE pgbench_accounts (aid int PRIMARY KEY, bid int, abalance int, filler char(84))", "CHECKPOINT")
		if err != nil {
			return 0, err
		}
		begun := time.Now()
		if _, err := subscriber.Exec(ctx, "CREATE SUBSCRIPTION accounts CONNECTION '"+p.consumer+"' PUBLICATION accounts"); err != nil {
			return 0, err
		}
		err = await(ctx, 10*time.Minute, "the copy", func() error {
			return subscriber.QueryRow(ctx, "SELECT FROM pg_subscription_rel WHERE srsubstate IN ('s', 'r')").Scan()
		})
		took := time.Since(begun)
		if err != nil {
			return 0, err
		}
		return took.Seconds(), execAll(ctx, subscriberDSN, fmt.Sprintf("DO $$ BEGIN ASSERT (SELECT count(*) FROM pgbench_accounts) = %d; END $$", 100_000*b.seedScale),
			"DROP SUBSCRIPTION accounts", "DROP TABLE pgbench_accounts")
	})
}
