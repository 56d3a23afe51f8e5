package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
)

const (
	megabyte = 1_000_000
	// rowFactor is how often a sidecar may have its largest row in memory.
	rowFactor = 3
)

// documents has two tables for large values. Replay writes the second with the rights of its owner, which takes another copy.
const documents = `CREATE TABLE documents (body text COMPRESSION lz4, id serial PRIMARY KEY);
	CREATE ROLE author; CREATE TABLE checked (LIKE documents INCLUDING ALL);
	CREATE FUNCTION positive(n int) RETURNS bool LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN n > 0; END';
	ALTER TABLE checked ADD CHECK (positive(id)), OWNER TO author`

// load is a transaction whose need of memory is measured.
type load struct {
	name       string
	sql        string
	largestRow int // in megabytes
}

func insertDocuments(table string, rows, megabytes int) string {
	return fmt.Sprintf("INSERT INTO %s (body) SELECT repeat(repeat('x', 1000), %d000) FROM generate_series(1, %d);", table, megabytes, rows)
}

// loads returns the transactions at some times their usual size.
func loads(times int) []load {
	// After this, followers apply the transaction from the log at its commit, and not while it runs.
	takenBack := "SAVEPOINT s;" + insertDocuments("documents", 2, 3) + "ROLLBACK TO s;"
	return []load{
		{"rows", takenBack + insertDocuments("documents", 6*times, 3), 3},
		{"notifications", fmt.Sprintf("SELECT count(pg_notify('events', n || repeat('x', 7990))) FROM generate_series(1, %d) n;", 2500*times), 0},
		{"values", insertDocuments("documents", 2, 10*times) + insertDocuments("checked", 2, 10*times), 10 * times},
	}
}

// countMemory reports the fixed part of the sidecars' memory: their peak, less rowFactor times the largest row.
func countMemory(ctx context.Context, dir, program string, report *report) (err error) {
	c, err := startCluster(ctx, dir, program, "none")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.stop(ctx)) }()
	if _, err := c.client.Exec(ctx, documents); err != nil {
		return err
	}
	for _, times := range []int{1, 10} {
		for _, l := range loads(times) {
			leader, follower, err := c.peaks(ctx, l)
			if err != nil {
				return fmt.Errorf("measure the memory for %s: %w", l.name, err)
			}
			for i, peak := range []float64{leader, follower} {
				name := fmt.Sprintf("memory_%s_x%d_%s", l.name, times, []string{"leader", "follower"}[i])
				reportPeak(report, name, peak, l.largestRow)
			}
		}
	}
	return c.keptLeader(ctx)
}

func reportPeak(report *report, name string, peak float64, largestRow int) {
	report.addUnneeded(name, max(0, peak-float64(rowFactor*largestRow)), fmt.Sprintf("peak %.0f MB", peak))
}

// peaks returns the most megabytes that the leader's sidecar and any follower's have had during a load.
func (c *cluster) peaks(ctx context.Context, l load) (leader, follower float64, err error) {
	for _, r := range c.regions[1:] {
		listener, err := c.listen(ctx, r)
		if err != nil {
			return 0, 0, err
		}
		defer listener.Close(ctx)
	}
	return c.peaksDuring(func() error {
		if _, err := c.client.Exec(ctx, "BEGIN;"+l.sql+insertRow+"; COMMIT"); err != nil {
			return err
		}
		return errors.Join(c.awaitReplay(ctx), sleep(ctx, forwardedWithin))
	})
}

func (c *cluster) peaksDuring(work func() error) (leader, follower float64, err error) {
	for _, r := range c.regions {
		const forgetPeak = "5"
		if err := os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", r.SidecarPID), []byte(forgetPeak), 0); err != nil {
			return 0, 0, err
		}
	}
	if err := work(); err != nil {
		return 0, 0, err
	}
	peaks := make([]float64, len(c.regions))
	for i, r := range c.regions {
		kibibytes, err := numberAfter(fmt.Sprintf("/proc/%d/status", r.SidecarPID), "VmHWM:")
		if err != nil {
			return 0, 0, err
		}
		peaks[i] = kibibytes * 1024 / megabyte
	}
	return peaks[0], slices.Max(peaks[1:]), nil
}

// forwardedWithin is the time for notifications, which follow their commit. The leader asks for them once a second.
const forwardedWithin = 2 * time.Second

// listen opens a session with a follower that listens, and reads nothing.
func (c *cluster) listen(ctx context.Context, r region) (*pgx.Conn, error) {
	address, err := url.Parse(c.client.Config().ConnString())
	if err != nil {
		return nil, err
	}
	address.Host = r.Addresses["gateway_read"]
	conn, err := pgx.Connect(ctx, address.String())
	if err != nil {
		return nil, err
	}
	if _, err := conn.Exec(ctx, "LISTEN events"); err != nil {
		return nil, errors.Join(err, conn.Close(ctx))
	}
	return conn, nil
}
