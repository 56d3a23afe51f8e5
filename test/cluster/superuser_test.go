package cluster

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// TestHardeningReachesEveryRegion: what an operator changes or revokes on the leader holds in followers, under the next leader,
// and in a region that is seeded later.
func TestHardeningReachesEveryRegion(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3, SteadyLeader: true})
	shop := c.InFurther("shop")
	c.HandOver("r1")
	cfg, err := pgx.ParseConfig(c.GatewayDSN())
	if err != nil {
		t.Fatal(err)
	}
	cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) { t.Errorf("%s: %s", n.Severity, n.Message) }
	operator, err := pgx.ConnectConfig(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer operator.Close(t.Context())
	for _, sql := range []string{
		"ALTER ROLE postgres SET work_mem = '7MB'", "ALTER ROLE postgres IN DATABASE app SET jit = off", "ALTER ROLE postgres IN DATABASE shop SET geqo = off",
		"CREATE ROLE pooler; GRANT CONNECT ON DATABASE postgres TO pooler", "REVOKE CONNECT ON DATABASE postgres FROM PUBLIC", "ALTER DATABASE template1 SET geqo = off",
		"REVOKE SELECT ON information_schema.tables FROM PUBLIC", "CREATE TABLE audit (id int PRIMARY KEY, address inet DEFAULT inet_client_addr())",
		"INSERT INTO audit VALUES (1)", "ALTER TABLE audit ADD later inet DEFAULT inet_client_addr()",
		"ALTER ROLE postgres PASSWORD 'rotated'",
	} {
		must(t, operator, sql)
	}
	const hardened = `SELECT concat_ws(' ', current_setting('work_mem'), current_setting('jit'),
		has_database_privilege('public', 'postgres', 'CONNECT'), has_database_privilege('pooler', 'postgres', 'CONNECT'),
		(SELECT setconfig FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase WHERE datname = 'template1'),
		has_table_privilege('public', 'information_schema.tables', 'SELECT'), (SELECT concat_ws(' ', address, later) FROM audit))`
	expect := func(region, password string) {
		t.Helper()
		c.Eventually(time.Minute, "the hardening of "+region, func(ctx context.Context) error {
			login := func(password string) (string, error) {
				return queryIn[string](ctx, strings.Replace(c.GatewayAt(region, "gateway_read", ""), ":postgres@", ":"+password+"@", 1), hardened)
			}
			if _, err := login("postgres"); err == nil {
				return fmt.Errorf("the first password is accepted")
			}
			if got, err := login(password); err != nil || got != "7MB off f t {geqo=off} f 127.0.0.1 127.0.0.1" {
				return fmt.Errorf("got %q, %v", got, err)
			}
			if got, err := queryIn[string](ctx, shop.DSN(region), "SHOW geqo"); err != nil || got != "off" {
				return fmt.Errorf("in a further database geqo is %q, %v", got, err)
			}
			return nil
		})
	}
	expect("r2", "rotated")
	expect("r3", "rotated")
	c.HandOver("r2")
	c.Exec("r2", "ALTER ROLE postgres PASSWORD 'again'")
	expect("r1", "again")

	c.Do("wipe r3", func(ctx context.Context) error { return c.Wipe(ctx, "r3") })
	c.StartAgain("r3")
	expect("r3", "again")
	c.AwaitEqual()
	c.awaitOutput(allOK, "status")
}
