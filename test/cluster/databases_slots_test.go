package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestSlotsInFurtherDatabase has a subscription and pg_recvlogical read a further database through a killed leader. The
// first database has a table and a publication of the same names, whose rows must not arrive.
func TestSlotsInFurtherDatabase(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	const table, publication = "CREATE TABLE item (n int, origin text)", "CREATE PUBLICATION shop FOR TABLE item"
	c.gatewayClient(leader, "gateway", "postgres", "").run("CREATE DATABASE shop").leave()
	c.Exec(leader, table, publication)
	written := 0
	write := func(region, origin string) {
		t.Helper()
		conn := c.connectIn(region, "shop")
		defer conn.Close(context.Background())
		for range 20 {
			written++
			postgrestest.Exec(t, conn, fmt.Sprintf("INSERT INTO item VALUES (%d, '%s')", written, origin))
		}
		c.Exec(region, "INSERT INTO item VALUES (0, 'another database')")
	}
	maker := c.connectIn(leader, "shop")
	postgrestest.Exec(t, maker, table, publication)
	write(leader, "copied")
	c.AllowSlots("copier", "--tables", "by-name")
	dsn := strings.Replace(c.ConsumerDSN("copier"), "/"+c.Connect(leader).Config().Database+"?", "/shop?", 1)

	s := c.StartSubscriber()
	s.Exec(table)
	s.Subscribe("shop", dsn)
	received := filepath.Join(t.TempDir(), "received")
	recvlogical := func(args ...string) *exec.Cmd {
		return exec.CommandContext(t.Context(), "pg_recvlogical", append([]string{"--dbname", dsn, "--slot", "tail"}, args...)...)
	}
	if out, err := recvlogical("--create-slot", "--plugin", "pgoutput").CombinedOutput(); err != nil {
		t.Fatalf("pg_recvlogical --create-slot: %v\n%s", err, out)
	}
	tail := recvlogical("--start", "--file", received, "-o", "proto_version=1", "-o", "publication_names=shop")
	if err := tail.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _, _ = tail.Process.Kill(), tail.Wait() }()
	write(leader, "before the kill")
	s.AwaitCopies()
	// It connects again after a stream has broken, but exits if its first connection fails.
	c.Eventually(time.Minute, "pg_recvlogical streams", func(context.Context) error {
		_, err := os.Stat(received)
		return err
	})

	c.KillNow(leader, sandbox.Both)
	next := c.Leader(c.Others(leader)...)
	c.awaitIn("shop", "quorate.is_open()", "true", next)
	write(next, "after the kill")
	s.awaitCount("rows in the subscriber", "SELECT count(*) FROM item WHERE n > 0", written)
	var rows, distinct int
	if err := s.Connect().QueryRow(t.Context(), "SELECT count(*), count(DISTINCT n) FROM item").Scan(&rows, &distinct); err != nil || rows != written || distinct != written {
		t.Errorf("the subscriber has %d rows with %d numbers, want %d: %v", rows, distinct, written, err)
	}
	c.Eventually(time.Minute, "pg_recvlogical", func(context.Context) error {
		b, err := os.ReadFile(received)
		if got := string(b); strings.Contains(got, "another database") || strings.Contains(got, "copied") {
			t.Fatal("pg_recvlogical has got rows of another database, or from before its slot")
		} else if strings.Count(got, "before the kill") < 20 || strings.Count(got, "after the kill") < 20 {
			return errors.Join(err, errors.New("rows are missing"))
		}
		return nil
	})
	c.awaitListed("shop: ok", "tail: ok")
	c.awaitIn("shop", "SELECT count(*) FROM quorate.slots", "2", c.Others(leader)...)
	if out := c.Command("slot", "list"); strings.Count(out, "shop") != 3 {
		t.Errorf("the list does not name the database of both slots:\n%s", out)
	}

	admin := c.gatewayClient(next, "gateway", "postgres", "")
	admin.gets("DROP DATABASE shop", "55006")
	s.pause("shop")
	_ = tail.Process.Kill()
	admin.run("DROP DATABASE shop WITH (FORCE)")
	c.awaitListed()
}
