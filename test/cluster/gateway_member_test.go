package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
)

// TestGatewayMember takes a member of kind gateway through its life, in a cluster with a second shard.
func TestGatewayMember(t *testing.T) {
	c := Start(t, Options{Regions: 3, Settings: map[string]string{"log.segment_bytes": "1MiB", "log.keep_bytes": "1MiB"}})
	g := c.newBareMachine("app1", "peer", "admin", "probes", "gateway")
	c.Exec(c.Leader(), "CREATE TABLE t (v text)", "CREATE SCHEMA eu", "CREATE TABLE eu.t (v text)")
	c.Command("cluster", "adopt")
	r3 := c.desc.Regions[2].Admin
	dsn := c.GatewayAt(g.Name, "gateway", "")
	written := 0
	// writes waits until the gateway is ready, and then writes a row in a schema through it.
	writes := func(schema string) {
		t.Helper()
		c.Eventually(time.Minute, "a write in "+schema+" through the gateway", func(ctx context.Context) error {
			if code := g.probe(ctx, "/readyz"); code != http.StatusOK {
				return fmt.Errorf("/readyz answers %d", code)
			}
			conn, err := pgx.Connect(ctx, dsn+"?search_path="+schema)
			if err != nil {
				return err
			}
			defer conn.Close(ctx)
			written++
			_, err = conn.Exec(ctx, "INSERT INTO t VALUES ($1)", fmt.Sprint(written))
			return err
		})
	}

	adding := c.background("member", "add", g.Name, "--kind", "gateway", "--peer", g.Address("peer"), "--ca-dir", sandbox.CertificateDir(c.Dir))
	listen := fmt.Sprintf("admin=%s,probes=%s,postgres=%s", g.Address("admin"), g.Address("probes"), g.Address("gateway"))
	launch(t, filepath.Join(g.dir, "join.log"), adding.tokenFor(t, g.Name)+"\n", Daemon(t), "join", "--token-file", "-",
		"--out", filepath.Join(g.dir, "region.yaml"), "--data-dir", filepath.Join(g.dir, "quorate"), "--listen", listen).ends(t, "")
	g.start()
	adding.ends(t, "")
	writes("public")
	c.awaitOutput(`(?s)^3 voting regions.*app1 +4 +gateway +ok`, "member", "list", "--addr", r3)
	c.awaitOutput(`(?m)^app1 +4 +gateway +gateway +no .* ok$`, "status", "--addr", r3)
	c.refuses("is a gateway and has no database", "member", "set", g.Name, "--kind", "voter")
	c.refuses("app1", "leader", "transfer", "--to", g.Name, "--addr", r3)
	c.listensAndCancels(dsn, "r2")

	leader := c.Leader()
	c.KillNow(leader, sandbox.Both)
	writes("public")
	second := c.other(leader)
	c.KillNow(second, sandbox.Sidecar)
	c.Eventually(time.Minute, "a gateway that is not ready, because it has no vote to give", func(ctx context.Context) error {
		if code := g.probe(ctx, "/readyz"); code != http.StatusServiceUnavailable {
			return fmt.Errorf("/readyz answers %d", code)
		}
		return nil
	})
	c.StartAgain(second)
	c.StartAgain(leader)
	c.AwaitEqual()

	// While it is down, a shard is made, and all regions truncate their logs far below log.max_bytes.
	g.sidecar.kill()
	leader = c.Leader()
	c.ctl("shard", "create", "eu", "--schema", "eu", "--leader", c.other(leader))
	missed := c.logs()[leader].Chosen
	c.Eventually(2*time.Minute, "logs that are truncated beyond the gateway's", func(context.Context) error {
		c.Exec(leader, "INSERT INTO t SELECT repeat(md5(random()::text), 80) FROM generate_series(1, 200)", "CHECKPOINT")
		for region, l := range c.logs() {
			if l.Base <= missed {
				return fmt.Errorf("that of %s begins after slot %d", region, l.Base)
			}
		}
		return nil
	})
	g.start()
	g.sidecar.await(t, "gateway was too far behind")
	writes("public")
	writes("eu")

	g.sidecar.kill()
	if err := os.RemoveAll(filepath.Join(g.dir, "quorate")); err != nil {
		t.Fatal(err)
	}
	g.start()
	writes("eu")
	c.awaitOutput(`(?m)^app1 +5 +gateway +ok`, "member", "list", "--addr", r3)

	g.sidecar.kill()
	c.AwaitAccepted("member", "remove", g.Name)
	mustHold(t, "paxosctl member remove", c.Command("member", "remove", g.Name), "delete its data_dir")
	c.AwaitEqual()
}

// probe returns the status with which the machine's listen.probes answers; 0 if it does not.
func (m *machine) probe(ctx context.Context, path string) int {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+m.Address("probes")+path, nil)
	if err != nil {
		return 0
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0
	}
	defer response.Body.Close()
	return response.StatusCode
}

// listensAndCancels checks that a session of a gateway gets a notification, has its server's process id, and
// can be cancelled at the gateway of another region, as happens behind a load balancer.
func (c *Cluster) listensAndCancels(dsn, other string) {
	c.Do("listen and cancel", func(ctx context.Context) error {
		cfg, err := pgx.ParseConfig(dsn)
		if err != nil {
			return err
		}
		elsewhere, err := c.desc.Region(other)
		if err != nil {
			return err
		}
		dial, dialled := cfg.DialFunc, false
		cfg.SSLNegotiation, cfg.TLSConfig, cfg.Fallbacks = "", nil, nil
		cfg.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
			if dialled {
				address = elsewhere.Address("gateway")
			}
			dialled = true
			return dial(ctx, network, address)
		}
		conn, err := pgx.ConnectConfig(ctx, cfg)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		var process uint32
		if err := conn.QueryRow(ctx, "SELECT pg_backend_pid()").Scan(&process); err != nil || process != conn.PgConn().PID() {
			return fmt.Errorf("the driver got process %d, and the server has %d: %w", conn.PgConn().PID(), process, err)
		}
		if _, err := conn.Exec(ctx, "LISTEN news"); err != nil {
			return err
		}
		c.Exec(c.Leader(), "NOTIFY news")
		if _, err := conn.WaitForNotification(ctx); err != nil {
			return err
		}
		slept := make(chan error, 1)
		go func() {
			_, err := conn.Exec(ctx, "SELECT pg_sleep(600)")
			slept <- err
		}()
		for {
			select {
			case err := <-slept:
				if pg, ok := errors.AsType[*pgconn.PgError](err); !ok || pg.Code != "57014" {
					return fmt.Errorf("the statement was not cancelled: %w", err)
				}
				return nil
			case <-time.After(200 * time.Millisecond):
				_ = conn.PgConn().CancelRequest(ctx) // the statement's end tells
			}
		}
	})
}
