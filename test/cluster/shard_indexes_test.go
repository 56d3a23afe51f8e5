package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
)

// TestShardIndexes changes indexes and a materialized view of a shard where that is led, while
// main's leader changes the rest of the schema and the roles. All regions must end with one
// schema, whatever happened to them meanwhile.
func TestShardIndexes(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	main := c.Leader()
	eu, third := c.without(main)[0], c.without(main)[1]
	c.Exec(main, "CREATE SCHEMA eu", "CREATE TABLE eu.orders (id int PRIMARY KEY, item text)", "INSERT INTO eu.orders SELECT n, 'item ' || n FROM generate_series(1, 5000) n",
		"CREATE MATERIALIZED VIEW eu.summary AS SELECT count(*) AS orders FROM eu.orders", "CREATE UNIQUE INDEX summary_key ON eu.summary (orders)")
	place := func(t *testing.T, args ...string) {
		t.Helper()
		if out, err := c.Paxosctl(append([]string{"shard"}, args...)...); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	place(t, "create", "eu", "--schema", "eu", "--leader", eu)
	c.awaitAnswer(t, eu, "SELECT quorate.gate('eu')", "eu") // another region may lead it first
	equal := func(t *testing.T) {
		t.Helper()
		if err := c.in(t).Differences(t.Context(), time.Minute); err != nil {
			t.Error(err)
		}
	}

	t.Run("two leaders", func(t *testing.T) {
		done := make(chan error, 1)
		go func() {
			conn := c.Connect(main)
			var errs []error
			for n := range 20 {
				_, err := conn.Exec(t.Context(), fmt.Sprintf("CREATE ROLE passing_%[1]d; CREATE TABLE beside_%[1]d (id int PRIMARY KEY); DROP ROLE passing_%[1]d", n))
				errs = append(errs, err)
			}
			done <- errors.Join(errs...)
		}()
		var statements []string
		for n := range 20 {
			statements = append(statements, fmt.Sprintf("CREATE INDEX made_%d ON eu.orders (id, lower(item))", n), fmt.Sprintf("INSERT INTO eu.orders VALUES (%d, 'late')", 10_000+n))
			if n%2 == 0 {
				statements = append(statements, fmt.Sprintf("DROP INDEX eu.made_%d", n))
			}
		}
		c.Exec(eu, statements...)
		if err := <-done; err != nil {
			t.Error(err)
		}
		c.Exec(eu, "REFRESH MATERIALIZED VIEW CONCURRENTLY eu.summary", "COMMENT ON INDEX eu.made_1 IS 'first'")
		equal(t)
		if orders := query[int](c, third, "SELECT orders::int FROM eu.summary"); orders != 5020 {
			t.Errorf("the view counts %d orders", orders)
		}
		c.Eventually(30*time.Second, "quorate.log has them in the log of eu", func(ctx context.Context) error {
			n, err := queryIn[int](ctx, c.DSN(third), "SELECT count(*)::int FROM quorate.log WHERE shard = 'eu'")
			if err == nil && n < 52 { // 20 indexes, 20 rows, 10 dropped, the view and the comment
				err = fmt.Errorf("%d entries", n)
			}
			return err
		})
	})
	t.Run("the index of a leader that was cut off", func(t *testing.T) {
		c.in(t).AllowCopy(eu) // A schema change cannot be undone row by row.
		conn := c.Connect(eu)
		c.Do("partition", func(ctx context.Context) error { return c.Partition(ctx, eu) })
		ended := make(chan error, 1)
		go func() {
			_, err := conn.Exec(context.WithoutCancel(t.Context()), "CREATE INDEX cut_off ON eu.orders (item)")
			ended <- err
		}()
		c.Eventually(time.Minute, "another region takes the writes of eu", func(ctx context.Context) error {
			_, err := queryIn[int](ctx, c.DSN(main), "INSERT INTO eu.orders VALUES (20000, 'elsewhere') ON CONFLICT (id) DO UPDATE SET item = 'again' RETURNING id")
			if err != nil {
				_, err = queryIn[int](ctx, c.DSN(third), "INSERT INTO eu.orders VALUES (20000, 'elsewhere') ON CONFLICT (id) DO UPDATE SET item = 'again' RETURNING id")
			}
			return err
		})
		c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
		if err := <-ended; err == nil {
			t.Error("the client got success for an index that no other region has")
		}
		equal(t)
		if n := query[int](c, eu, "SELECT count(*)::int FROM pg_class WHERE relname = 'cut_off'"); n != 0 {
			t.Error("the index is still there")
		}
	})
	t.Run("folded and unfolded", func(t *testing.T) {
		place(t, "fold", "eu")
		c.Exec(c.Leader(), "DROP INDEX eu.made_7", "ALTER INDEX eu.made_9 RENAME TO renamed", "CREATE INDEX CONCURRENTLY while_folded ON eu.orders (item)")
		place(t, "unfold", "eu")
		c.Eventually(time.Minute, "an index is dropped where eu is led", func(ctx context.Context) error {
			leader, err := queryIn[string](ctx, c.DSN(main), "SELECT coalesce(quorate.leader('eu'), '')")
			if err != nil || leader == "" {
				return fmt.Errorf("no leader: %w", err)
			}
			conn, err := pgx.Connect(ctx, c.DSN(leader))
			if err != nil {
				return err
			}
			defer conn.Close(ctx)
			_, err = conn.Exec(ctx, "DROP INDEX IF EXISTS eu.renamed")
			return err
		})
		equal(t)
	})
	t.Run("a region is down, and then loses its disk", func(t *testing.T) {
		c.Eventually(time.Minute, eu+" leads its shard again", func(ctx context.Context) error {
			leads, err := queryIn[bool](ctx, c.DSN(eu), "SELECT quorate.gate('eu') IS NOT NULL")
			if err == nil && !leads {
				err = errors.New("not yet")
			}
			return err
		})
		c.KillNow(third, sandbox.Both)
		c.Exec(eu, "DROP INDEX eu.made_3", "CREATE INDEX while_down ON eu.orders (item)")
		c.StartAgain(third)
		equal(t)
		c.Do("wipe "+third, func(ctx context.Context) error { return c.Wipe(ctx, third) })
		c.Exec(eu, "DROP INDEX eu.made_5", "CREATE INDEX while_gone ON eu.orders (item)")
		c.StartAgain(third)
		equal(t)
	})
	if out, err := c.Paxosctl("verify"); err != nil || !strings.Contains(out, "eu.summary") {
		t.Errorf("%v: %s", err, out)
	}
}
