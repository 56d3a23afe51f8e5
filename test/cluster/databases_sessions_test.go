package cluster

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/postgres/pgserver"
)

// TestDatabaseAtRest counts the sidecar's sessions with a database in which nobody writes. Then clients take all
// connections that are left, and those sessions must be enough for what commits wait for.
func TestDatabaseAtRest(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	c.gatewayClient(leader, "gateway", "postgres", "").run("CREATE DATABASE shop").leave()
	c.gatewayClient(c.Others(leader)[0], "gateway", "shop", "").run("CREATE TABLE item (id serial)", "INSERT INTO item DEFAULT VALUES", "ANALYZE item").leave()
	production, shop := c.Connect(leader), c.connectIn(leader, "shop")
	postgrestest.Exec(t, production, "CREATE TABLE busy (id serial)")
	const sessions = "SELECT array_agg(application_name ORDER BY 1) FROM pg_stat_activity WHERE datname = 'shop' AND application_name LIKE 'quorate%'"
	for _, region := range c.Names {
		c.Eventually(time.Minute, region+": the sessions of a database at rest", func(ctx context.Context) error {
			postgrestest.Exec(t, production, "INSERT INTO busy DEFAULT VALUES") // another database's work does not wake it
			names, err := queryIn[[]string](ctx, c.DSN(region), sessions)
			if err == nil && len(names) > 4 {
				err = fmt.Errorf("they are %q", names)
			}
			return err
		})
	}

	for {
		conn, err := pgx.Connect(t.Context(), c.DSN(leader))
		if pgserver.Crowded(err) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(context.Background())
	}
	postgrestest.Exec(t, shop, "SELECT setval('item_id_seq', 100000)", "INSERT INTO item DEFAULT VALUES", "ALTER DATABASE shop SET work_mem = '7MB'", "CREATE ROLE crowded")
	postgrestest.Exec(t, production, "INSERT INTO busy DEFAULT VALUES")
	c.awaitIn("shop", "concat_ws(' ', (SELECT max(id) FROM item), (SELECT last_value > 100001 FROM item_id_seq), current_setting('work_mem'))", "100001 t 7MB", c.Others(leader)...)
}
