package cluster

import (
	"context"
	"fmt"
	"testing"
	"time"

	"quorate/replication/catalog"
)

// A copy brings its log level with it, so its region needs no answer from anybody when it sets the copy up.
func TestCopyBringsItsLevel(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3, SteadyLeader: true})
	leader := c.Leader()
	seeded := c.other(leader)
	c.Exec(leader, "CREATE TABLE prices (id int PRIMARY KEY, price numeric(10,4), total numeric(10,2) GENERATED ALWAYS AS (price * 3) STORED)",
		"INSERT INTO prices VALUES (1, 1.2345)", "ALTER TABLE prices ALTER total TYPE numeric(12,4)",
		`CREATE FUNCTION held(id int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN
			WHILE current_database() <> 'app' AND EXISTS (SELECT FROM pg_stat_activity WHERE application_name = 'holder') LOOP
				PERFORM pg_sleep(0.05), pg_stat_clear_snapshot();
			END LOOP;
			RETURN id;
		END$$`, "CREATE INDEX ON prices (public.held(id))")
	c.AwaitEqual()

	holder := c.In("postgres").Connect(seeded)
	must(t, holder, "SET application_name = holder")
	c.AllowCopy(seeded)
	c.ctl("replay", "seed", "--region", seeded)
	c.Eventually(time.Minute, "the copy builds its indexes", func(ctx context.Context) error {
		return holder.QueryRow(ctx, "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'").Scan()
	})
	c.Do("partition", func(ctx context.Context) error { return c.Partition(ctx, seeded) })
	must(t, holder, "RESET application_name")
	c.Eventually(time.Minute, "the copy is set up without its source", func(context.Context) error {
		if c.logged(seeded, "image loaded") == 0 {
			return fmt.Errorf("%s has not loaded the image", seeded)
		}
		return nil
	})
	c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })

	c.Exec(leader, "UPDATE prices SET id = 2") // which leaves the leader's total as it was rounded
	c.awaitAnswer(t, seeded, "SELECT concat_ws(' ', level, id, total) FROM quorate.level, prices", fmt.Sprint(catalog.LevelMax, " 2 3.7000"))
	c.AwaitEqual()
}
