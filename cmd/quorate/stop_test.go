package main

import (
	"context"
	"errors"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/test/cluster"
)

// TestStoppedLeaderIsReadOnly: drivers that look for a server that takes writes skip that
// of a leader whose sidecar was stopped, and a write there is told which region leads.
func TestStoppedLeaderIsReadOnly(t *testing.T) {
	c := cluster.Start(t, cluster.Options{Regions: 3})
	old := c.Leader()
	c.Exec(old, "CREATE TABLE kept (id int PRIMARY KEY)")
	pid := c.Region(old).SidecarPID
	if err := syscall.Kill(pid, syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	c.Eventually(30*time.Second, "the end of the sidecar", func(context.Context) error {
		if c.Region(old).SidecarPID == pid {
			return errors.New("it runs")
		}
		return nil
	})
	conn := c.Connect(old)
	var readOnly string
	if err := conn.QueryRow(t.Context(), "SHOW default_transaction_read_only").Scan(&readOnly); err != nil || readOnly != "on" {
		t.Errorf("default_transaction_read_only is %q: %v", readOnly, err)
	}
	if _, err := conn.Exec(t.Context(), "SET default_transaction_read_only = off"); err != nil {
		t.Fatal(err)
	}
	_, err := conn.Exec(t.Context(), "INSERT INTO kept VALUES (1)")
	if pg, ok := errors.AsType[*pgconn.PgError](err); !ok || !strings.Contains(pg.Hint, "is region "+c.Leader()) {
		t.Errorf("a write there, while %s leads: %v", c.Leader(), err)
	}
}
