package cluster

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
	"quorate/replication/catalog"
	"quorate/sidecar/status/admin"
)

// formerLeaderClosesFirst: the sidecar of a leader that was replaced closes its database before it does anything slow. Here
// it never gets as far as reading its commits, because the test has taken its replication slot.
func formerLeaderClosesFirst(t *testing.T, c *Cluster) {
	old := c.Leader()
	c.AwaitEqual()
	slot := query[string](c, old, "SELECT slot_name::text FROM pg_replication_slots")
	c.KillNow(old, sandbox.Sidecar)
	c.Leader(c.without(old)...)
	holder, err := pgconn.Connect(t.Context(), c.DSN(old)+"?replication=database&wal_sender_timeout=0")
	if err != nil {
		t.Fatal(err)
	}
	defer holder.Close(context.Background())
	c.Eventually(30*time.Second, "the replication slot is free", func(ctx context.Context) error {
		if query[bool](c, old, "SELECT active FROM pg_replication_slots WHERE slot_name = $1", slot) {
			return errors.New("it is in use")
		}
		return nil
	})
	options := pglogrepl.StartReplicationOptions{Mode: pglogrepl.LogicalReplication, PluginArgs: []string{"proto_version '1'", "publication_names '" + catalog.DefaultPublication + "'"}}
	if err := pglogrepl.StartReplication(t.Context(), holder, slot, 0, options); err != nil {
		t.Fatal(err)
	}
	reader := c.Connect(old)
	c.StartAgain(old)
	c.Eventually(time.Minute, "the database is closed", func(context.Context) error {
		if _, err := reader.Exec(t.Context(), "SELECT"); err == nil {
			return errors.New("a direct connection is still served")
		}
		return nil
	})
	holder.Close(context.Background())
	c.AwaitEqual()
}

// A former leader restarts with a commit that the cluster lacks. A superuser keeps connecting to it. Once the
// sidecar has closed the database, at most one of those sessions sees the commit, and none is ended after the repair.
func repairedDatabaseOpensForGood(t *testing.T, c *Cluster) {
	old := c.Leader()
	c.Exec(old, "CREATE TABLE void (id int PRIMARY KEY)")
	c.AwaitEqual()
	c.KillNow(old, sandbox.Sidecar)
	reader := c.Connect(old)
	must(t, reader, "SET synchronous_commit = local", "INSERT INTO void VALUES (1)")
	next := c.Leader(c.without(old)...)
	c.Exec(next, "INSERT INTO void VALUES (2)")
	c.StartAgain(old)
	defer func() { reader.Close(context.Background()) }()
	for rows, ended, deadline := "1", 0, time.Now().Add(2*time.Minute); ; time.Sleep(2 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("%s does not follow, and shows rows %q", old, rows)
		}
		if reader.IsClosed() {
			if again, err := pgx.Connect(t.Context(), c.DSN(old)); err == nil {
				reader, rows = again, "1"
			}
			continue
		}
		follows := rows == "2" && c.replica(old).State == admin.StateFollowing
		err := reader.QueryRow(t.Context(), "SELECT coalesce(string_agg(id::text, ' '), '') FROM void").Scan(&rows)
		if err == nil && follows {
			break
		}
		if err == nil {
			continue
		}
		if ended++; !strings.Contains(rows, "1") || ended > 2 {
			t.Fatalf("session %d was ended too, after it had seen rows %q: %v", ended, rows, err)
		}
	}
	c.AwaitEqual()
}
