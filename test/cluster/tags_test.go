package cluster

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/replication/entry"
)

// While another region leads, a gateway may find that a request is not in the log. That stays true if the
// request still runs in the old server, and its region leads again.
func TestVerdictIsFinal(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	c.Exec(c.Leader(), "CREATE TABLE t (v text)", "CREATE TABLE signal (v text)")
	for _, loss := range []struct {
		name  string
		cause func(c *Cluster, old string)
	}{
		{"transfer", func(c *Cluster, old string) { c.HandOver(c.other(old)) }},
		{"killed_sidecar", func(c *Cluster, old string) {
			c.KillNow(old, sandbox.Sidecar)
			c.Leader(c.without(old)...)
			c.StartAgain(old)
		}},
	} {
		c.scenario(t, loss.name, func(t *testing.T, c *Cluster) {
			old := c.Leader()
			insert := fmt.Sprintf("INSERT INTO t VALUES ('%s');", loss.name)
			wait := fmt.Sprintf("WHILE NOT EXISTS (SELECT FROM signal WHERE v = '%s') LOOP PERFORM pg_sleep(0.05); END LOOP;", loss.name)
			requests := []string{wait + insert, wait + "COMMIT;" + insert}
			if loss.name != "transfer" { // which would wait for it
				requests = append(requests, insert+wait)
			}
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
			defer cancel()
			ended := make(chan error, len(requests))
			for _, request := range requests {
				conn := c.connectWithTag(ctx, old)
				go func() {
					defer conn.Close(ctx)
					_, err := conn.Exec(ctx, "DO $$ BEGIN "+request+" END $$")
					ended <- err
				}()
			}
			c.awaitCountIn(old, len(requests), "pg_stat_activity WHERE wait_event = 'PgSleep' AND query LIKE 'DO %signal%'")

			loss.cause(c, old)
			c.HandOver(old)
			c.Exec(old, fmt.Sprintf("INSERT INTO signal VALUES ('%s')", loss.name))
			for range requests {
				err := <-ended
				if t.Log(err); err == nil || ctx.Err() != nil {
					t.Errorf("a request of the earlier term ends with %v", err)
				}
			}

			conn := c.connectWithTag(ctx, old)
			defer conn.Close(ctx)
			if _, err := conn.Exec(ctx, insert); err != nil {
				t.Fatalf("a request of the new term: %v", err)
			}
			c.AwaitEqual()
			c.awaitCountIn(c.other(old), 1, fmt.Sprintf("t WHERE v = '%s'", loss.name))
		})
	}
}

// connectWithTag opens a session with a region's server as a gateway does.
func (c *Cluster) connectWithTag(ctx context.Context, region string) *pgx.Conn {
	c.t.Helper()
	cfg, err := pgx.ParseConfig(c.DSN(region))
	if err != nil {
		c.t.Fatal(err)
	}
	cfg.RuntimeParams["quorate.announced"], cfg.RuntimeParams[entry.TagSetting] = "0", entry.NewTag().String()
	cfg.RuntimeParams["default_transaction_read_only"] = "off"
	conn, err := pgx.ConnectConfig(ctx, cfg)
	if err != nil {
		c.t.Fatal(err)
	}
	return conn
}

// awaitCountIn waits until a FROM clause has so many rows in a region.
func (c *Cluster) awaitCountIn(region string, want int, from string) {
	c.t.Helper()
	conn := c.Connect(region)
	c.Eventually(time.Minute, fmt.Sprint(want, " rows of ", from), func(ctx context.Context) error {
		var got int
		if err := conn.QueryRow(ctx, "SELECT count(*) FROM "+from).Scan(&got); err != nil || got == want {
			return err
		}
		return fmt.Errorf("there are %d", got)
	})
}
