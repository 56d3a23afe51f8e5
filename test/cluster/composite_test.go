package cluster

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
)

// Through a gateway, a transaction can store values of a type that it has created or changed.
// COMMIT returns only when a majority of the regions has it.
func TestTypeAndItsValuesInOneTransaction(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	others := c.Others(leader)
	transactions := [][]string{
		{"CREATE TYPE part AS (a int, b text)", "CREATE TABLE whole (id int PRIMARY KEY, p part, ps part[])", "INSERT INTO whole VALUES (1, (1, 'x'), ARRAY[(2, 'y')::part])"},
		{"ALTER TYPE part ADD ATTRIBUTE c int", "INSERT INTO whole VALUES (2, (1, 'x', 3))"},
		{"ALTER TYPE part RENAME ATTRIBUTE c TO d", "INSERT INTO whole VALUES (3, (1, 'x', 3))"},
		{"CREATE TABLE strip (n int)", "CREATE TABLE kept (s strip)", "INSERT INTO kept VALUES (ROW(1))"},
		{"ALTER TABLE strip ADD m int", "INSERT INTO kept VALUES (ROW(1, 2))"},
		{"DROP TABLE whole, kept, strip", "DROP TYPE part"},
	}
	for _, region := range []string{leader, others[0]} {
		conn, err := pgx.Connect(t.Context(), c.GatewayAt(region, "gateway", ""))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(context.WithoutCancel(t.Context()))
		for _, statements := range transactions {
			must(t, conn, slices.Concat([]string{"BEGIN"}, statements, []string{"COMMIT"})...)
		}
	}
	if out, err := c.Paxosctl("status"); err != nil || strings.Contains(string(out), "a COMMIT returned") {
		t.Errorf("%v: %s", err, out)
	}

	// Without a majority the client is not told of success, also when it gives up.
	conn, err := pgx.Connect(t.Context(), c.GatewayAt(leader, "gateway", ""))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.WithoutCancel(t.Context()))
	must(t, conn, append([]string{"BEGIN"}, transactions[0]...)...)
	for _, region := range others {
		c.Do("pause "+region, func(ctx context.Context) error { return c.Pause(ctx, region, sandbox.Sidecar) })
	}
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	_, err = conn.Exec(ctx, "COMMIT")
	for _, region := range others {
		c.Do("resume "+region, func(ctx context.Context) error { return c.Resume(ctx, region, sandbox.Sidecar) })
	}
	var refused *pgconn.PgError
	if err == nil || errors.As(err, &refused) && refused.Code != "08007" {
		t.Errorf("COMMIT without a majority: %v", err)
	}
}
