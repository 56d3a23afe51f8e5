package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestALoginWorksAtTheNextLeader: the next leader also has a role that was created on
// the leader, with its password and rights, and no output shows the password's
// verifier.
func TestALoginWorksAtTheNextLeader(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3, Feed: true, Postgres: map[string]string{"quorate.show_statements": "on", "log_statement": "all"}})
	for _, region := range c.Names {
		hba := filepath.Join(c.Dir, region, "postgres", "data", "pg_hba.conf")
		rules, err := os.ReadFile(hba)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(hba, append([]byte("host all clerk 0.0.0.0/0 scram-sha-256\n"), rules...), 0o600); err != nil {
			t.Fatal(err)
		}
		c.Exec(region, "SELECT pg_reload_conf()")
	}
	first := c.Leader()
	c.Exec(first, "CREATE TABLE ledger (id int PRIMARY KEY)")
	c.AwaitEqual()
	others := c.others(first)
	c.Exec(first, "CREATE ROLE clerk LOGIN PASSWORD 'not yet'")
	for _, region := range others {
		conn := c.Connect(region)
		c.Eventually(30*time.Second, "the role in "+region, func(ctx context.Context) error {
			_, err := conn.Exec(ctx, "SELECT 'clerk'::regrole")
			return err
		})
	}
	c.Exec(first, `BEGIN; ALTER ROLE clerk PASSWORD 'open sesame'; GRANT pg_write_all_data, pg_read_all_data TO clerk; ALTER ROLE clerk SET application_name = 'till';
		ALTER DATABASE app SET statement_timeout = '77s'; COMMIT`)
	c.KillNow(first, sandbox.Both)

	next := c.Leader(others...)
	login := func(password string) (*pgx.Conn, error) {
		cfg, err := pgx.ParseConfig(c.DSN(next))
		if err != nil {
			t.Fatal(err)
		}
		cfg.Host, cfg.User, cfg.Password = "127.0.0.1", "clerk", password
		cfg.RuntimeParams = map[string]string{}
		ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
		defer cancel()
		return pgx.ConnectConfig(ctx, cfg)
	}
	conn, err := login("open sesame")
	if err != nil {
		t.Fatalf("log in at %s: %v", next, err)
	}
	defer conn.Close(context.Background())
	must(t, conn, "INSERT INTO ledger VALUES (2)")
	var settings string
	if err := conn.QueryRow(t.Context(), "SELECT current_setting('application_name') || ' ' || current_setting('statement_timeout')").Scan(&settings); err != nil || settings != "till 77s" {
		t.Errorf("the session has the settings %q, %v", settings, err)
	}
	if _, err := login("another"); err == nil || !strings.Contains(err.Error(), "28P01") {
		t.Errorf("a wrong password is answered with %v", err)
	}
	c.StartAgain(first)
	c.AwaitEqual()

	out, err := exec.Command(filepath.Join(Binaries(t), "paxosctl"), "log", "read", "--changes", "--dir", c.Dir).CombinedOutput()
	if err != nil || !bytes.Contains(out, []byte("quorate.ddl.globals")) || bytes.Contains(out, []byte("SCRAM-SHA-256")) {
		t.Errorf("log read shows a verifier, or nothing of roles: %v\n%.2000s", err, out)
	}
	c.shownNowhere("SCRAM-SHA-256$")
}

// TestRolesWhereOnlyAShardIsLed: a command on roles in a region that does not lead main is
// not acknowledged. It is set back there, and HEALTH and paxosctl doctor say so. That holds for one that ran while
// no sidecar did, too. What the leader of main changes stays.
func TestRolesWhereOnlyAShardIsLed(t *testing.T) {
	postgrestest.SkipIfShort(t)
	t.Parallel() // it mostly waits
	c, writes := startWithShard(t)
	roles := func(ctx context.Context, region string) (roles string, err error) {
		conn, err := pgx.Connect(ctx, c.DSN(region))
		if err != nil {
			return "", err
		}
		defer conn.Close(context.WithoutCancel(ctx))
		err = conn.QueryRow(ctx, "SELECT coalesce(string_agg(concat_ws(' ', rolname, rolpassword), ', ' ORDER BY rolname), '') FROM pg_authid WHERE rolname IN ('clerk', 'here')").Scan(&roles)
		return roles, err
	}
	equal := func(what string) {
		t.Helper()
		c.Eventually(time.Minute, what, func(ctx context.Context) error {
			one, err := roles(ctx, "r1")
			if err != nil {
				return err
			}
			if two, err := roles(ctx, "r2"); err != nil || one != two {
				return fmt.Errorf("r1 has %s, r2 %s, %w", one, two, err)
			}
			return nil
		})
	}
	c.Exec("r1", "CREATE ROLE clerk LOGIN PASSWORD 'one'")
	equal("the role in r2")
	if _, err := c.Connect("r2").Exec(t.Context(), "ALTER ROLE clerk PASSWORD 'two'; CREATE ROLE here"); err == nil {
		t.Error("r2 acknowledged a change that it sets back")
	}
	// What is not set back is acknowledged.
	c.Exec("r2", "COMMENT ON ROLE postgres IS 'of r2'", "CREATE TEMPORARY TABLE scratch (); DROP TABLE scratch")
	equal("r2 has the leader's roles again")
	want := "changed in this region alone, and are set back to the leader's: role clerk, role here. Run such commands in region r1, which leads main"
	if health := c.Region("r2").Health; !strings.Contains(health, want) {
		t.Errorf("HEALTH of r2: %s", health)
	}
	if out, err := c.Paxosctl("doctor"); err == nil || !strings.Contains(out, want) {
		t.Errorf("doctor: %v, %s", err, out)
	}

	c.Eventually(time.Minute, "r2 to write down what it has applied", func(context.Context) error {
		var saved struct{ Mark int64 }
		text, err := os.ReadFile(filepath.Join(c.Dir, "r2", "quorate", "roles.json"))
		if err := errors.Join(err, json.Unmarshal(text, &saved)); err != nil {
			return err
		}
		if applied := query[int64](c, "r2", "SELECT mark FROM quorate.globals"); saved.Mark != applied {
			return fmt.Errorf("the file has mark %d, and the database %d", saved.Mark, applied)
		}
		return nil
	})
	conn := c.Connect("r2")
	c.KillNow("r2", sandbox.Sidecar)
	must(t, conn, "SET synchronous_commit = local; ALTER ROLE clerk PASSWORD 'three'")
	c.StartAgain("r2")
	equal("r2 has the leader's roles again after a restart of its sidecar")

	c.Exec("r1", "ALTER ROLE clerk PASSWORD 'four'; CREATE ROLE here")
	equal("r2 has what the leader of main has changed")
	time.Sleep(7 * time.Second)
	equal("it stays")
	writes(t)

	if _, err := c.Connect("r2").Exec(t.Context(), "ALTER DATABASE "+query[string](c, "r2", "SELECT current_database()::text")+" CONNECTION LIMIT 90"); err == nil {
		t.Error("r2 acknowledged a connection limit that it sets back")
	}
	c.HandOver("r3")
	c.Eventually(time.Minute, "HEALTH of r2 to name the new leader", func(context.Context) error {
		if health := c.Region("r2").Health; !strings.Contains(health, "connection limit of the database") || !strings.Contains(health, "Run such commands in region r3") {
			return errors.New(health)
		}
		return nil
	})
	t.Run("the rows of a refused transaction are not shown before a majority has them", func(t *testing.T) { refusedRowsAreHeldBack(t, c.in(t)) })
}

// Only roles.json tells a stray role from one that the server has always had. If the file is damaged, replay
// goes on, and HEALTH names the roles that stay.
func TestDamagedRolesFileIsReported(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3})
	follower := c.other(c.Leader())
	conn := c.Connect(follower)
	c.KillNow(follower, sandbox.Sidecar)
	must(t, conn, "SET default_transaction_read_only = off")
	must(t, conn, "SET synchronous_commit = local; CREATE ROLE here")
	file := filepath.Join(c.Dir, follower, "quorate", "roles.json")
	if err := os.WriteFile(file, []byte(`{"state":`), 0o644); err != nil {
		t.Fatal(err)
	}
	c.StartAgain(follower)
	c.Exec(c.Leader(), "CREATE ROLE clerk")
	c.Eventually(time.Minute, "HEALTH to name the role", func(context.Context) error {
		if health := c.Region(follower).Health; !strings.Contains(health, "now count as this server's own: here. Drop") {
			return errors.New(health)
		}
		return nil
	})
	c.Eventually(time.Minute, "a new file with the leader's role", func(context.Context) error {
		if text, err := os.ReadFile(file); !bytes.Contains(text, []byte("clerk")) {
			return fmt.Errorf("it has %d bytes: %w", len(text), err)
		}
		return nil
	})
}

// refusedRowsAreHeldBack has r2, which leads only the shard eu, terminate sessions that have written a row there and changed a role.
func refusedRowsAreHeldBack(t *testing.T, c *Cluster) {
	reader, err := pgx.Connect(t.Context(), c.GatewayAt("r2", "gateway_read", "local"))
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close(context.Background())
	writeAndRead := func(id int, within time.Duration) (shown bool, err error) {
		if _, err := c.Connect("r2").Exec(t.Context(), fmt.Sprintf("INSERT INTO eu.orders VALUES (%d); CREATE ROLE refused_%[1]d", id)); err == nil {
			t.Fatal("r2 acknowledged a change that it sets back")
		}
		ctx, cancel := context.WithTimeout(t.Context(), within)
		defer cancel()
		for !shown && err == nil {
			err = reader.QueryRow(ctx, "SELECT EXISTS (SELECT FROM eu.orders WHERE id = $1)", id).Scan(&shown)
		}
		return shown, err
	}
	if shown, err := writeAndRead(1001, time.Minute); !shown {
		t.Fatalf("a row that a majority has: %v", err)
	}
	c.Do("partition", func(ctx context.Context) error { return c.Partition(ctx, "r2") })
	if shown, _ := writeAndRead(1002, time.Second); shown {
		t.Error("the gateway of r2 shows a row that no majority has")
	}
	c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
	c.Eventually(time.Minute, "the gateway of r2 to answer again", func(ctx context.Context) error {
		conn, err := pgx.Connect(ctx, c.GatewayAt("r2", "gateway_read", "linearizable"))
		if err != nil {
			return err
		}
		defer conn.Close(context.WithoutCancel(ctx))
		return conn.Ping(ctx)
	})
}

// shownNowhere searches every log file of the cluster's processes. It leaves out the
// Paxos log, which contains all committed data.
func (c *Cluster) shownNowhere(secret string) {
	c.t.Helper()
	read := 0
	err := filepath.WalkDir(c.Dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && strings.HasSuffix(path, "/quorate/log") {
			return fs.SkipDir
		}
		if err != nil || d.IsDir() || filepath.Ext(path) != ".log" {
			return nil // gone meanwhile, or not text
		}
		content, err := os.ReadFile(path)
		if err == nil && bytes.Contains(content, []byte(secret)) {
			err = fmt.Errorf("%s holds %s", path, secret)
		}
		read++
		return err
	})
	if err == nil && read < 2*len(c.Names) {
		err = errors.New("there are too few log files")
	}
	if err != nil {
		c.t.Error(err)
	}
}
