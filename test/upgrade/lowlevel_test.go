package upgrade

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/status/admin"
	"quorate/test/cluster"
)

// heldIndex cannot be built in an image while the server has a session of holdImages.
const heldIndex = `CREATE FUNCTION held(i int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
		WHILE current_database() <> 'app' AND EXISTS (SELECT FROM pg_stat_activity WHERE application_name = 'hold images') LOOP
			PERFORM pg_sleep(0.1), pg_stat_clear_snapshot();
		END LOOP;
		RETURN i;
	END $$;
	CREATE TABLE large (i int); INSERT INTO large VALUES (1); CREATE INDEX ON large (public.held(i))`

// Release 0.9 gives a seeded region log level 1 if its source does not answer at the end. Such a follower computes
// generated columns itself. After the upgrade it counts as differing, and gets a copy of the leader's database, although
// the other follower is nearer and has the same fault. The two are seeded one after the other.
func TestFollowersWithALowLevelAreSeeded(t *testing.T) {
	ctx, r := found(t, release09)
	leader := r.Leader()
	first, second := r.Others(leader)[0], r.Others(leader)[1]
	r.exec("CREATE TABLE prices (id int PRIMARY KEY, price numeric(10,4), quantity int, total numeric(10,2) GENERATED ALWAYS AS (price * quantity) STORED)",
		"INSERT INTO prices VALUES (1, 1.2345, 3)", "ALTER TABLE prices ALTER total TYPE numeric(12,4)", heldIndex)
	r.AwaitEqual()

	r.AllowCopy(first, second)
	release := r.holdImages(ctx, first)
	r.prepare("replay", "seed", "--region", first)
	r.awaitHeldImage(first)
	r.Do("cut off "+first, func(ctx context.Context) error { return r.client.Partition(ctx, first) })
	release()
	r.awaitLogged(first, "image loaded")
	r.Do("connect "+first, func(ctx context.Context) error { return r.client.Heal(ctx) })
	r.awaitTrue(r.DSN(first), "SELECT level = 1 FROM quorate.level")
	r.AwaitEqual()
	r.prepare("replay", "seed", "--region", second) // from the first, with its level
	r.awaitTrue(r.DSN(second), "SELECT level = 1 FROM quorate.level")
	r.AwaitEqual()
	r.exec("UPDATE prices SET id = id")
	for region, total := range map[string]string{leader: "3.7000", first: "3.7035", second: "3.7035"} {
		r.awaitTrue(r.DSN(region), "SELECT total::text = $1 FROM prices", total)
	}

	cluster.AppenderSchema(r.Cluster, leader)
	r.writers = cluster.StartAppender(r.Cluster, 1)
	defer r.writers.Stop()
	r.AllowCopy(first, second)
	release = r.holdImages(ctx, first)
	for _, region := range []string{first, second, leader} {
		r.stop(region)
	}
	for _, region := range []string{leader, first} {
		r.install(region)
		r.start(ctx, region)
		if region == leader {
			r.awaitCampaign(leader)
		}
	}
	r.awaitHeldImage(first)
	r.install(second)
	r.start(ctx, second)
	r.awaitState(second, admin.StateFollowing)
	r.upgrade(ctx, second) // It remembers, although its database has the leader's level by now.
	for _, region := range []string{first, second} {
		r.Eventually(time.Minute, "the difference in the HEALTH of "+region, func(context.Context) error {
			if health := r.Region(region).Health; !strings.Contains(health, "had log level 1 while the leader's had 15") {
				return errors.New(health)
			}
			return nil
		})
	}
	if out, err := r.Paxosctl("leader", "transfer", "--to", second); err == nil || !strings.Contains(out, "may have other values") {
		t.Errorf("a transfer to a region that differs ends with %v: %s", err, out)
	}
	time.Sleep(3 * time.Second) // in which it asks for a copy several times
	r.awaitTrue(r.DSN(second), "SELECT total = 3.7035 AND NOT EXISTS (SELECT FROM pg_database WHERE datname LIKE '%quorate_seed') FROM prices")

	release()
	for _, region := range r.Names {
		r.awaitTrue(r.DSN(region), "SELECT total = 3.7 FROM prices")
	}
	r.awaitNewestLevel()
	r.writers.Stop()
	r.AwaitEqual()
	r.writers.Check(t)
	r.HandOver(second)
	r.Command("verify")
}

// holdImages keeps a region from completing an image that has heldIndex.
func (r *upgrading) holdImages(ctx context.Context, region string) (release func()) {
	r.t.Helper()
	conn := r.In("postgres").Connect(region)
	if _, err := conn.Exec(ctx, "SET application_name = 'hold images'"); err != nil {
		r.t.Fatal(err)
	}
	return func() { conn.Close(ctx) }
}

func (r *upgrading) awaitHeldImage(region string) {
	r.t.Helper()
	r.awaitTrue(pgserver.WithDatabase(r.DSN(region), "postgres"), "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND datname LIKE '%quorate_seed')")
}
