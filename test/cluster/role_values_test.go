package cluster

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox"
)

// TestRolesRenamedBesideTheirValues checks that followers apply a row whose roles were renamed and dropped before it committed.
// They are seeded again only if they cannot tell which role a row means.
func TestRolesRenamedBesideTheirValues(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	c.Exec(leader, `CREATE ROLE "Clerk"`, "CREATE ROLE guest", "CREATE TABLE duty (id int PRIMARY KEY, who regrole, others regrole[])")
	c.AwaitEqual()
	follower := c.others(leader)[0]
	reader := c.Connect(follower) // Seeding would end it.
	var want string
	if err := reader.QueryRow(t.Context(), "SELECT 'teller ' || 'guest'::regrole::oid").Scan(&want); err != nil {
		t.Fatal(err)
	}

	writer := c.Connect(leader)
	must(t, writer, "BEGIN", `INSERT INTO duty VALUES (1, '"Clerk"', '{guest}')`)
	c.Exec(leader, `ALTER ROLE "Clerk" RENAME TO teller`, "DROP ROLE guest")
	must(t, writer, "COMMIT")
	c.Eventually(30*time.Second, "the row in "+follower, func(ctx context.Context) error {
		return reader.QueryRow(ctx, "SELECT FROM duty WHERE concat(who, ' ', others[1]) = $1", want).Scan()
	})

	// This row precedes its role in the log, and must not get the former one.
	c.AllowStop(c.others(leader)...)
	c.AllowCopy(c.others(leader)...)
	must(t, writer, "DELETE FROM duty", `CREATE ROLE "Clerk"; INSERT INTO duty VALUES (2, '"Clerk"')`)
	c.AwaitEqual()
}

// A row that precedes the renaming of its role stops replay. The load of an image then creates a role of that name, which is
// dropped if the load is given up. So replay must not go on with that role.
func TestStoppedRowTakesNoRoleOfAnImage(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	c.Exec(leader, "CREATE ROLE clerk", "CREATE TABLE duty (id int PRIMARY KEY, who regrole)",
		// The index makes each load outlast a retry of replay.
		`CREATE FUNCTION slow_in_seed(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep((current_database() ~ ''seed'')::int); RETURN $1; END'`,
		"CREATE INDEX ON duty (slow_in_seed(id))")
	c.AwaitEqual()
	followers := c.others(leader)
	c.AllowStop(followers...)
	c.AllowCopy(followers...)
	const database = "SELECT oid FROM pg_database WHERE datname = current_database()"
	before := query[uint32](c, followers[0], database)
	must(t, c.Connect(leader), "ALTER ROLE clerk RENAME TO teller; INSERT INTO duty VALUES (1, 'teller')")
	c.AwaitEqual()
	if query[uint32](c, followers[0], database) == before {
		t.Errorf("%s went on without the image", followers[0])
	}
}

// killDuringLoad stops a follower's replay for a missing role, and kills its sidecar when a load has brought that role.
// Every load fails until the index obstacle is dropped. The other follower's server is down.
func killDuringLoad(t *testing.T) (c *Cluster, leader, follower, other string) {
	t.Helper()
	c = Start(t, Options{Regions: 3})
	leader = c.Leader()
	follower, other = c.others(leader)[0], c.others(leader)[1]
	c.Exec(leader, "CREATE ROLE clerk", "CREATE TABLE duty (id int PRIMARY KEY, who regrole)",
		`CREATE FUNCTION fails_in_seed(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS
			'BEGIN IF current_database() ~ ''seed'' THEN PERFORM pg_sleep(2); RAISE ''no load''; END IF; RETURN $1; END'`,
		"CREATE INDEX obstacle ON duty (fails_in_seed(id))")
	c.AwaitEqual()
	c.AllowStop(follower, other)
	c.AllowCopy(follower, other)
	c.KillNow(other, sandbox.Postgres) // it votes, and does not compete for the load
	must(t, c.Connect(leader), "ALTER ROLE clerk RENAME TO teller; INSERT INTO duty VALUES (1, 'teller')")
	c.awaitAnswer(t, follower, "SELECT to_regrole('teller')::text", "teller")
	c.KillNow(follower, sandbox.Sidecar)
	return c, leader, follower, other
}

// Without roles.json the roles of an interrupted load cannot be set back, so replay stays stopped until an image is complete.
func TestStoppedRowWhereRolesStay(t *testing.T) {
	t.Parallel()
	c, leader, follower, other := killDuringLoad(t)
	if err := os.Remove(filepath.Join(c.Region(follower).DataDirs["sidecar"], "roles.json")); err != nil {
		t.Fatal(err)
	}
	c.Exec(leader, "DROP INDEX obstacle")
	const database = "SELECT oid FROM pg_database WHERE datname = current_database()"
	before := query[uint32](c, follower, database)
	c.StartAgain(follower)
	c.StartAgain(other)
	c.AwaitEqual()
	if query[uint32](c, follower, database) == before {
		t.Errorf("%s went on with a role of the interrupted load", follower)
	}
}

// The roles of an image stay in the server if the sidecar is killed during the load. Replay must not take one when it starts
// again. Once they are set back after a failed load, it tries its entry again.
func TestStoppedRowAfterInterruptedLoad(t *testing.T) {
	t.Parallel()
	c, leader, follower, other := killDuringLoad(t)
	c.StartAgain(follower)
	c.awaitHealthText(follower, "re-seeding failed", true)

	attempts := func() int {
		log, err := os.ReadFile(filepath.Join(c.Dir, follower, "postgres", "postgres.log"))
		if err != nil {
			t.Fatal(err)
		}
		return strings.Count(string(log), `role "teller" does not exist`)
	}
	before := attempts()
	c.Eventually(time.Minute, "another attempt of replay", func(context.Context) error {
		if attempts() == before {
			return errors.New("the server has seen none")
		}
		return nil
	})
	if rows := query[int](c, follower, "SELECT count(*) FROM duty"); rows != 0 {
		t.Errorf("%s has applied the row with a role of the image", follower)
	}

	c.Exec(leader, "DROP INDEX obstacle")
	c.StartAgain(other)
	c.AwaitEqual()
}
