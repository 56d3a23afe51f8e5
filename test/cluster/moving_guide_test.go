package cluster

import (
	"context"
	"fmt"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/eventually"
)

// shopper places orders as an application does, which connects again after any error.
type shopper struct {
	cancel       context.CancelFunc
	ended        chan struct{}
	acknowledged []int64
}

func startShopper(t *testing.T, dsn string, pause time.Duration) *shopper {
	ctx, cancel := context.WithCancel(t.Context())
	s := &shopper{cancel: cancel, ended: make(chan struct{})}
	go func() {
		defer close(s.ended)
		for ; ctx.Err() == nil; sleep(ctx, 100*time.Millisecond) {
			conn, err := pgx.Connect(ctx, dsn)
			if err != nil {
				continue
			}
			for _, err = conn.Exec(ctx, "SET default_transaction_read_only = off"); err == nil; sleep(ctx, pause) {
				var id int64
				if err = conn.QueryRow(ctx, "WITH counted AS (UPDATE visits SET n = n + 1) INSERT INTO orders DEFAULT VALUES RETURNING id").Scan(&id); err == nil {
					s.acknowledged = append(s.acknowledged, id)
				}
			}
			conn.Close(context.Background())
		}
	}()
	t.Cleanup(func() { s.stop() })
	return s
}

func (s *shopper) stop() []int64 {
	s.cancel()
	<-s.ended
	return s.acknowledged
}

func wantOrders(t *testing.T, dsn string, ids []int64) {
	t.Helper()
	var missing []int64
	conn, err := pgx.Connect(t.Context(), dsn)
	if err == nil {
		defer conn.Close(context.Background())
		err = conn.QueryRow(t.Context(), "SELECT ARRAY(SELECT unnest($1::int8[]) EXCEPT SELECT id FROM orders)", ids).Scan(&missing)
	}
	if err != nil || len(missing) > 0 || len(ids) == 0 {
		t.Fatalf("of %d acknowledged orders %v are missing: %v", len(ids), missing, err)
	}
}

func awaitMoreOrders(t *testing.T, dsn string) {
	t.Helper()
	first := -1
	eventually.NoError(t, time.Minute, "more orders", func(ctx context.Context) error {
		n, err := queryIn[int](ctx, dsn, "SELECT count(*)::int FROM orders")
		if err == nil && first < 0 {
			first = n
		}
		if err == nil && n < first+10 {
			err = fmt.Errorf("there are %d", n)
		}
		return err
	})
}

// managedServer has a database whose owner is no superuser, and an application with a role of its own.
func managedServer(t *testing.T) (old *postgres.Server, as func(role string) string) {
	old = postgrestest.Start(t, map[string]string{"wal_level": "logical", "wal_retrieve_retry_interval": "200ms"})
	as = func(role string) string {
		return fmt.Sprintf("host=127.0.0.1 port=%d dbname=app user=%s", old.Port, role)
	}
	fill(t, t.Context(), old.DSN("postgres"), "CREATE ROLE dba LOGIN REPLICATION CREATEROLE CREATEDB IN ROLE pg_signal_backend", "CREATE DATABASE app OWNER dba")
	fill(t, t.Context(), as("dba"), "CREATE ROLE web LOGIN", "GRANT CONNECT ON DATABASE app TO web",
		"CREATE TABLE orders (id bigserial PRIMARY KEY, at timestamptz DEFAULT now(), price float8 DEFAULT random())",
		"CREATE TABLE visits AS SELECT 0 AS n", `CREATE TABLE "Odd name" (t int PRIMARY KEY) PARTITION BY RANGE (t)`, `CREATE TABLE part PARTITION OF "Odd name" DEFAULT`,
		"INSERT INTO part VALUES (1)", "CREATE MATERIALIZED VIEW parts AS TABLE part", "GRANT ALL ON orders, orders_id_seq, visits TO web",
		"CREATE TABLE deferred (n int PRIMARY KEY DEFERRABLE)", "CREATE SEQUENCE unused", "ALTER SEQUENCE unused RESTART 5000",
		"ALTER TABLE visits ENABLE ROW LEVEL SECURITY", "CREATE POLICY counts ON visits TO web USING (true)")
	return old, as
}

// TestGuideToMovingIn runs the commands of the guide while an application writes, and then takes the way back.
func TestGuideToMovingIn(t *testing.T) {
	t.Parallel() // it mostly waits
	blocks := codeOf(t, "guides/moving-in.md", "sh")
	next := func(with string) (block string) {
		if len(blocks) == 0 || !strings.Contains(blocks[0], with) {
			t.Fatalf("the guide's next commands have no %q: %q", with, blocks)
		}
		block, blocks = blocks[0], blocks[1:]
		return block
	}
	programs := Binaries(t) // before prepareWith, which has a time limit
	old, as := managedServer(t)
	var first *postgres.Server
	dir, supervisor := prepareWith(t, func(_ context.Context, server *postgres.Server) { first = server }, "r1")
	if _, err := first.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	stopFirst := func() { _ = first.Stop(context.Background(), syscall.SIGINT) } // the sandbox fails if it still runs
	t.Cleanup(stopFirst)
	before := startShopper(t, as("web"), 20*time.Millisecond)
	sh := startShell(t, "PATH="+first.BinDir+":/usr/bin:/bin", "PGHOST=127.0.0.1", fmt.Sprint("PGPORT=", first.Port), "PGUSER=postgres")
	next("old='host=")
	admin := "postgres"
	if canGrant, err := queryIn[bool](t.Context(), as(admin), "SELECT to_regrole('pg_create_subscription') IS NOT NULL"); err != nil {
		t.Fatal(err)
	} else if canGrant {
		fill(t, t.Context(), as(admin), "GRANT pg_create_subscription TO dba")
		admin = "dba"
	}
	sh.run(fmt.Sprintf("old='%s' old_admin='%s' way_back_password=secret", as("dba"), as(admin)))
	sh.run(next("equal() {"))
	sh.run(next("CREATE PUBLICATION"))
	fill(t, t.Context(), as("dba"), "UPDATE deferred SET n = 1")
	sh.run(next("CREATE SUBSCRIPTION move"))
	awaitMoreOrders(t, first.DSN("app"))
	sh.run(next("pg_terminate_backend"))
	sh.run(next("equal"))
	if out := sh.run(`psql app -qc 'UPDATE visits SET n = -n'; equal "$old" app || echo differs; psql app -qc 'UPDATE visits SET n = -n'`); !strings.Contains(out, "differs") {
		t.Errorf("the comparison misses a changed row: %s", out)
	}
	sh.run(next("DROP SUBSCRIPTION move"))
	sh.run(`[ "$(psql app -Atc "SELECT nextval('unused')")" = 5000 ]`)
	next("systemctl start quorate")
	stopFirst()
	c := startPrepared(t, dir, supervisor)
	c.HandOver("r1")

	var ports []string
	for _, r := range c.desc.Regions {
		_, port, _ := net.SplitHostPort(r.Address("gateway"))
		ports = append(ports, port)
	}
	sh.run(fmt.Sprintf(`cluster='host=127.0.0.1,127.0.0.1,127.0.0.1 port=%s dbname=app'; paxosctl() { %s/paxosctl --dir %s "$@"; }`, strings.Join(ports, ","), programs, dir))
	sh.run(next("CREATE SUBSCRIPTION way_back"))
	after := startShopper(t, c.GatewayAt("r3", "gateway", ""), 20*time.Millisecond)
	for _, leader := range []string{"r2", "r1"} {
		c.HandOver(leader)
		awaitMoreOrders(t, old.DSN("app"))
	}
	acknowledged := append(before.stop(), after.stop()...) // the first has tried all the time
	c.AwaitEqual()
	wantOrders(t, c.DSN("r2"), acknowledged)

	sh.run(next("DROP SUBSCRIPTION way_back"))
	wantOrders(t, as("web"), acknowledged)
	fill(t, t.Context(), as("web"), "INSERT INTO orders DEFAULT VALUES")
	next(`"$new"`) // TestPgcopydb runs these
	if len(blocks) > 0 {
		t.Errorf("these commands of the guide were not run: %q", blocks)
	}
}
