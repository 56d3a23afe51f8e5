package cluster

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
	"quorate/replication/catalog"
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
