package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/status/admin"
)

// logHolds returns what holds the log of each region back.
func (c *Cluster) logHolds() map[string][]admin.LogHold {
	c.t.Helper()
	var v struct {
		Regions []struct {
			Name  string          `json:"name"`
			Holds []admin.LogHold `json:"log_holds"`
		} `json:"regions"`
	}
	if err := json.Unmarshal([]byte(c.ctl("status", "-o", "json")), &v); err != nil {
		c.t.Fatal(err)
	}
	all := map[string][]admin.LogHold{}
	for _, r := range v.Regions {
		all[r.Name] = r.Holds
	}
	return all
}

// The logs of the leader and of a follower have small disks. A transaction stays open on the one, and
// PostgreSQL is down in the other. Both holds are listed, and both yield before the disks are full.
func TestHoldsYieldBeforeTheDiskIsFull(t *testing.T) {
	postgrestest.SkipIfShort(t)
	needMounts(t)
	t.Parallel() // it mostly waits
	const mib = 1 << 20
	settings := map[string]string{"log.segment_bytes": "1MiB", "log.keep_bytes": "2MiB", "log.max_bytes": "16MiB"}
	for _, region := range []string{"r1", "r2"} {
		disk := t.TempDir()
		mount(t, "tmpfs", disk, "tmpfs", 0, "size=44m") // the brink is at 39 MiB
		t.Cleanup(func() { unmount(t, disk) })
		settings[region+":log.dir"] = filepath.Join(disk, "log")
	}
	c := Start(t, Options{Regions: 3, Settings: settings})
	if c.Leader() != "r1" {
		c.HandOver("r1")
	}
	c.Exec("r1", "CREATE TABLE t (id int PRIMARY KEY, v text)", "INSERT INTO t VALUES (0)")
	c.AwaitEqual()
	forgotten, err := pgx.Connect(t.Context(), c.GatewayDSN())
	if err != nil {
		t.Fatal(err)
	}
	defer forgotten.Close(context.Background())
	writer := c.Connect("r1")
	defer writer.Close(context.Background())
	must(t, forgotten, "BEGIN; INSERT INTO t VALUES (-1)")
	c.AllowCopy("r2")
	c.KillNow("r2", sandbox.Postgres)
	commits := 0
	writeUntil := func(bytes uint64) {
		// The holds may yield before the log is seen to have that size.
		for size, last := c.logs()["r1"].LogBytes, uint64(0); size < bytes && size+8*mib > last; size, last = c.logs()["r1"].LogBytes, size {
			for range max(1, (bytes-size)/mib*2) {
				commits++
				must(t, writer, fmt.Sprintf("UPDATE t SET v = repeat(md5(random()::text), 7000) WHERE id = 0; INSERT INTO t VALUES (%d)", commits))
			}
		}
	}

	writeUntil(24 * mib)
	var session string // beyond the budget it goes on, because the disk has room
	if err := forgotten.QueryRow(t.Context(), "SELECT format('session %s of user', pg_backend_pid())").Scan(&session); err != nil {
		t.Fatal(err)
	}
	c.Eventually(time.Minute, "the holds are listed", func(ctx context.Context) error {
		holds := c.logHolds()
		has := func(region, kind, name string) bool {
			return slices.ContainsFunc(holds[region], func(h admin.LogHold) bool {
				return h.Kind == kind && strings.HasPrefix(h.Name, name) && h.Bytes > 8*mib && h.AgeSeconds > 0
			})
		}
		if !has("r1", "transaction", session) || !has("r2", "database", "") || !has("r3", "region", "r2") {
			return fmt.Errorf("%+v", holds)
		}
		var inSQL string
		err := writer.QueryRow(ctx, `SELECT coalesce(string_agg(region || ' ' || kind, ', ' ORDER BY region), '') FROM quorate.log_holds
			WHERE kind IN ('transaction', 'database') AND bytes > 16 * 2^20 AND age_seconds > 0`).Scan(&inSQL)
		if err == nil && inSQL != "r1 transaction, r2 database" {
			err = fmt.Errorf("quorate.log_holds has %q", inSQL)
		}
		return err
	})
	if text := c.ctl("status"); !strings.Contains(text, "are held by: transaction "+session) {
		t.Errorf("paxosctl status does not name the transaction:\n%s", text)
	}

	writeUntil(40 * mib)
	told, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	_, err = forgotten.PgConn().ReceiveMessage(told)
	if refused, ok := errors.AsType[*pgconn.PgError](err); !ok || refused.Code != "57P01" || !strings.Contains(refused.Message, "is about to fill the disk") {
		t.Errorf("the forgotten transaction ends with %v", err)
	}
	c.awaitOutput("was ended, because its transaction had been open", "status") // HEALTH says that only for a minute.
	c.Eventually(2*time.Minute, "both logs are within their budget", func(context.Context) error {
		if logs := c.logs(); logs["r1"].LogBytes > 16*mib || logs["r2"].LogBytes > 16*mib {
			return fmt.Errorf("%+v, held by %+v", logs, c.logHolds())
		}
		return nil
	})

	// The leader has stayed, and the follower comes back with a new copy.
	must(t, writer, "UPDATE t SET v = 'goes on' WHERE id = 0")
	c.StartAgain("r2")
	c.AwaitEqual()
	reader := c.Connect("r2")
	defer reader.Close(context.Background())
	var rows int
	if err := reader.QueryRow(t.Context(), "SELECT count(*) FROM t").Scan(&rows); err != nil || rows != commits+1 {
		t.Errorf("r2 has %d rows of %d: %v", rows, commits+1, err)
	}
}
