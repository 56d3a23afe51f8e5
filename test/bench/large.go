package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
)

// discarded names the replication slot and the publication of the consumer that keeps nothing.
const discarded = "discarded"

// largeUpdate is the large transaction.
var largeUpdate = fmt.Sprintf("UPDATE orders SET amount = amount + 1 WHERE id <= %d", largeRows)

// largeAlone is large without the rest of migration.
func (b *bench) largeAlone(ctx context.Context) error {
	c, err := b.startQuorate(ctx, filepath.Join(b.dir, "large"), sandbox.WANNone, 3)
	if err != nil {
		return err
	}
	defer c.stop()
	if err := (migrated{primary: c.dsn(), settle: c.decoded}).load(ctx, largeRows); err != nil {
		return err
	}
	if err := c.vacuum(ctx); err != nil {
		return err
	}
	return b.large(ctx, c)
}

// large compares the longest wait of other commits beside a large transaction with the time that the
// leader's server then needs to decode the same transaction again, for a consumer that throws it away.
func (b *bench) large(ctx context.Context, c *quorateCluster) error {
	const rounds = 5
	if err := exec1(ctx, c.dsn(), "CREATE PUBLICATION "+discarded+" FOR TABLE orders"); err != nil {
		return err
	}
	var waits, decodings []float64
	for range rounds {
		if err := exec1(ctx, c.dsn(), "SELECT pg_create_logical_replication_slot('"+discarded+"', 'pgoutput')"); err != nil {
			return err
		}
		commits, err := commitsDuring(ctx, c.dsn(), func() error {
			return errors.Join(exec1(ctx, c.dsn(), largeUpdate), c.decoded(ctx))
		})
		if err != nil {
			return err
		}
		decoding, err := discardTransaction(ctx, c.dsn())
		if err != nil {
			return fmt.Errorf("decode the large transaction: %w", err)
		}
		waits, decodings = append(waits, slices.Max(commits).Seconds()), append(decodings, decoding.Seconds())
		err = await(ctx, 30*time.Second, "the end of the stream", func() error {
			return exec1(ctx, c.dsn(), "SELECT pg_drop_replication_slot('"+discarded+"')")
		})
		if err != nil {
			return err
		}
	}
	b.report.note("beside an UPDATE of %d rows, other commits waited %.2f s; decoding it took %.2f s", largeRows, waits, decodings)
	b.report.add(figure{name: "commit_worst_by_decoding", quorate: median(waits), peer: median(decodings), target: "<=1.2", unit: "s",
		peerIs: "the server's time to decode the transaction for a consumer that throws it away"})
	return exec1(ctx, c.dsn(), "DROP PUBLICATION "+discarded)
}

// discardTransaction returns how long the replication slot takes to deliver its first transaction. The
// consumer uses the server's Unix socket and as much memory for decoding as the sidecar does.
func discardTransaction(ctx context.Context, dsn string) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	session, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return 0, err
	}
	defer session.Close(ctx)
	var socketDir string
	if err := session.QueryRow(ctx, "SHOW unix_socket_directories").Scan(&socketDir); err != nil {
		return 0, err
	}
	cfg := session.Config()
	conn, err := pgconn.Connect(ctx, fmt.Sprintf("host='%s' port=%d user=%s dbname=%s replication=database logical_decoding_work_mem=256MB", socketDir, cfg.Port, cfg.User, cfg.Database))
	if err != nil {
		return 0, err
	}
	defer conn.Close(ctx)
	begun := time.Now()
	err = consume(ctx, conn, discarded, discarded, false, func() bool { return false })
	return time.Since(begun), err
}
