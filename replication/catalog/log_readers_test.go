package catalog_test

import (
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

// quorate.log tells a role nothing of the tables that it may not read.
func TestLogShowsOnlyReadableTables(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	own, client := sidecar(t, s), postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, client, "CREATE ROLE clerk", "CREATE ROLE watcher IN ROLE pg_monitor", "CREATE SCHEMA closed", `CREATE SCHEMA "a.b" AUTHORIZATION clerk`,
		`CREATE TABLE orders (id int); CREATE TABLE salaries (id int); CREATE TABLE tenants (id int); CREATE TABLE closed.t (id int); CREATE TABLE "a.b"."c.d" (id int)`,
		"ALTER TABLE tenants ENABLE ROW LEVEL SECURITY", `GRANT SELECT ON orders, tenants, closed.t, "a.b"."c.d" TO clerk`)
	if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1"}); err != nil {
		t.Fatal(err)
	}
	batch := catalog.LogBatch{Shard: "main"}
	for i, tables := range [][]string{{"public.orders", "a.b.c.d"}, {"public.salaries", "public.orders"}, {"public.tenants"}, {"closed.t"}, {"public.gone"}} {
		batch.Rows = append(batch.Rows, catalog.LogRow{Slot: uint64(i + 1), Transaction: uint64(700 + i), Time: time.Now(), Region: "r1", Tables: tables, Rows: 3, Bytes: 90})
	}
	appendLog(t, own, batch)
	for role, want := range map[string]string{
		"clerk":   "{public.orders,a.b.c.d} 3 90; {public.orders}; {}; {}; {}",
		"watcher": "{public.orders,a.b.c.d} 3 90; {public.salaries,public.orders} 3 90; {public.tenants} 3 90; {closed.t} 3 90; {public.gone} 3 90",
	} {
		postgrestest.Exec(t, client, "SET ROLE "+role)
		if got := query[string](t, client, "SELECT string_agg(concat_ws(' ', tables, rows, bytes), '; ' ORDER BY slot) FROM quorate.log"); got != want {
			t.Errorf("%s sees %s, want %s", role, got, want)
		}
	}
}
