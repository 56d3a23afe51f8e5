package cluster

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// The followers have small disks for their logs, and the leader has a large one. A transaction that does not fit
// fails with the reason, and writes go on.
func TestTransactionOutgrowsTheLogs(t *testing.T) {
	postgrestest.SkipIfShort(t)
	needMounts(t)
	t.Parallel()
	const reason = "needs more of the log than"
	settings := map[string]string{"log.segment_bytes": "1MiB", "log.keep_bytes": "2MiB", "log.max_bytes": "16MiB", "consensus.window_bytes_max": "2MiB"}
	for _, region := range []string{"r2", "r3"} {
		disk := t.TempDir()
		mount(t, "tmpfs", disk, "tmpfs", 0, "size=32m")
		t.Cleanup(func() { unmount(t, disk) })
		settings[region+":log.dir"] = filepath.Join(disk, "log")
	}
	c := Start(t, Options{Regions: 3, Settings: settings, AllowCopies: true}) // the budget may overtake the slower follower
	if c.Leader() != "r1" {
		c.HandOver("r1")
	}
	// The server counts a compressed value as small, so that it sends such a transaction only at its commit.
	c.Exec("r1", "CREATE TABLE plain (v text)", "ALTER TABLE plain ALTER v SET STORAGE EXTERNAL", "CREATE TABLE compressed (v text)")
	c.AwaitEqual()
	insert := func(table string, mebibytes int) string {
		return fmt.Sprintf("INSERT INTO %s SELECT repeat('x', 1 << 17) FROM generate_series(1, 8 * %d)", table, mebibytes)
	}
	fails := func(t *testing.T, dsn, sql string) error {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		conn, err := pgx.Connect(ctx, dsn)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(ctx)
		if _, err = conn.Exec(ctx, sql); err == nil || ctx.Err() != nil {
			t.Fatalf("a transaction that does not fit has not failed: %v", err)
		}
		return err
	}
	goesOn := func(t *testing.T, c *Cluster) {
		c.Eventually(time.Minute, "the small logs are truncated", func(context.Context) error {
			if logs := c.logs(); logs["r2"].LogBytes > 16<<20 || logs["r3"].LogBytes > 16<<20 {
				return fmt.Errorf("%+v, held by %+v", logs, c.logHolds())
			}
			return nil
		})
		c.Exec(c.Leader(), "INSERT INTO plain VALUES ('goes on')")
		c.AwaitEqual()
		if n := query[int](c, "r1", "SELECT count(*) FROM (TABLE plain UNION ALL TABLE compressed) t WHERE v <> 'goes on'"); n != 0 {
			t.Errorf("%d rows of the transaction are left", n)
		}
		if text := c.ctl("status"); !strings.Contains(text, reason) {
			t.Errorf("paxosctl status does not say why the transaction has failed:\n%s", text)
		}
	}

	c.scenario(t, "while_it_runs", func(t *testing.T, c *Cluster) {
		err := fails(t, c.GatewayDSN(), insert("plain", 40)+"; SELECT pg_sleep(600)")
		if ended, ok := errors.AsType[*pgconn.PgError](err); !ok || ended.Code != "57P01" || !strings.Contains(ended.Message, reason) {
			t.Fatalf("the transaction ends with %v", err)
		}
		goesOn(t, c)
	})
	c.scenario(t, "at_its_commit", func(t *testing.T, c *Cluster) {
		if c.Leader() != "r1" {
			c.HandOver("r1")
		}
		_ = fails(t, c.DSN("r1"), insert("compressed", 40)) // PostgreSQL words the error
		c.Leader("r2", "r3")
		goesOn(t, c)
	})
}
