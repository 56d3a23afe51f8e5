package cluster

import (
	"os/exec"
	"strings"
	"testing"
)

// TestFollowerRefusesAsStandby reads on listen.postgres_read as soon as the follower has the tables.
func TestFollowerRefusesAsStandby(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	follower := c.without(leader)[0]
	c.Exec(leader, "CREATE ROLE copier LOGIN REPLICATION PASSWORD 'secret' IN ROLE pg_read_all_data")
	c.Exec(leader, "CREATE UNLOGGED TABLE revoked (id serial PRIMARY KEY)", "INSERT INTO revoked DEFAULT VALUES", "CREATE TABLE stock (id int PRIMARY KEY)", "INSERT INTO stock VALUES (7)")
	c.awaitValue([]string{follower}, "the rows", "SELECT count(*)::int FROM pg_class WHERE relname = 'stock'", 1)
	const unlogged, notify, version = "SELECT count(*) FROM revoked", "SELECT pg_notify('jobs', '')", "SELECT count(s.xmin) FROM stock s"
	c.gatewayClient(follower, "gateway_read", "app", "").gets(unlogged, "0A000").gets(notify, "25006").gets(version, "0A000").gets("SELECT count(*) > 0 FROM quorate.status", "t")
	c.gatewayClient(leader, "gateway_read", "app", "").gets(unlogged, "1").gets(notify, "").gets(version, "1")
	// pg_dump asks a server that is in recovery for no unlogged rows. A role with REPLICATION sees none that is.
	if out, err := exec.CommandContext(t.Context(), "pg_dump", c.GatewayAt(follower, "gateway_read", "")).CombinedOutput(); err != nil || strings.Contains(string(out), "COPY public.revoked") {
		t.Errorf("pg_dump: %v, want a dump as of a standby:\n%s", err, out)
	}
	for _, format := range []string{"--format=plain", "--inserts"} {
		out, err := exec.CommandContext(t.Context(), "pg_dump", "--verbose", format, c.GatewayAt(follower, "gateway_read", "")+"?user=copier&password=secret").CombinedOutput()
		if err != nil || !strings.Contains(string(out), "Table public.revoked is unlogged") || !strings.Contains(string(out), "dump complete") {
			t.Errorf("pg_dump %s: %v, want a whole dump and a warning:\n%s", format, err, out)
		}
	}
}
