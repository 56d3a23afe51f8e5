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

// heldBuild is a CREATE INDEX CONCURRENTLY that an old snapshot keeps from ending.
type heldBuild struct {
	c           *Cluster
	leader      string
	old, client *pgx.Conn
	ended       chan error
}

// holdBuild returns when all followers have built the index, and status says so.
func (c *Cluster) holdBuild(name, definition string) *heldBuild {
	c.t.Helper()
	leader := c.Leader()
	b := &heldBuild{c: c, leader: leader, old: c.Connect(leader), client: c.Connect(leader), ended: make(chan error, 1)}
	if _, err := b.old.Exec(c.t.Context(), "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1"); err != nil {
		c.t.Fatal(err)
	}
	go func() {
		_, err := b.client.Exec(c.t.Context(), fmt.Sprintf("CREATE UNIQUE INDEX CONCURRENTLY %s ON %s", name, definition))
		b.ended <- err
	}()
	for _, region := range c.Others(leader) {
		c.awaitOutput(region+": has built index "+name+",", "status")
	}
	return b
}

func (b *heldBuild) finish() {
	b.c.t.Helper()
	if _, err := b.old.Exec(b.c.t.Context(), "COMMIT"); err != nil {
		b.c.t.Fatal(err)
	}
	if err := <-b.ended; err != nil {
		b.c.t.Fatal(err)
	}
}

func (b *heldBuild) awaitFailure() {
	b.c.t.Helper()
	_ = b.old.Close(b.c.t.Context()) // its server may be gone
	if err := <-b.ended; err == nil {
		b.c.t.Fatal("the build has succeeded")
	}
}

// awaitIndex waits until regions have an index that meets a condition on pg_index.
func (c *Cluster) awaitIndex(name, condition string, regions ...string) {
	c.t.Helper()
	c.awaitInEach(fmt.Sprintf("EXISTS (SELECT FROM pg_index WHERE indexrelid = to_regclass('%s') AND %s)", name, condition), regions)
}

func (c *Cluster) awaitNoHiddenIndex() {
	c.t.Helper()
	c.awaitInEach("NOT EXISTS (SELECT FROM quorate.hidden_indexes('{}'))", c.Names)
}

func (c *Cluster) awaitInEach(condition string, regions []string) {
	c.t.Helper()
	for _, region := range regions {
		c.Eventually(2*time.Minute, region+": "+condition, func(ctx context.Context) error {
			if met, err := queryIn[bool](ctx, c.DSN(region), "SELECT "+condition); err != nil || !met {
				return errors.Join(errors.New("it is false"), err)
			}
			return nil
		})
	}
}

// Replay sets indcheckxmin in an index that it adopts.
const adoptedIndex = "indisvalid AND indcheckxmin"

// Followers build an index while the leader does, and go on replaying. Replay would refuse to build
// this one itself.
func indexIsBuiltAhead(t *testing.T, c *Cluster) {
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE built AS SELECT generate_series(1, 30) AS id", "CREATE TABLE beside_build (id int PRIMARY KEY)",
		`CREATE FUNCTION not_in_replay(id int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN
			IF pg_replication_origin_session_is_setup() THEN RAISE 'replay builds the index'; END IF;
			RETURN id;
		END $$`)
	b := c.holdBuild("built_id", "built (not_in_replay(id))")
	c.Exec(leader, "INSERT INTO beside_build VALUES (1)")
	c.awaitInEach("EXISTS (SELECT FROM beside_build)", c.Others(leader))
	b.finish()
	c.awaitIndex("built_id", adoptedIndex, c.Others(leader)...)
	c.Exec(leader, "DROP TABLE built, beside_build")
}

// Whatever ends a build, all regions get the leader's indexes and keep no other. The cluster's guard
// fails the test if replay stops, or if a region is seeded that was not told to.
func indexBuildsMeetFaults(t *testing.T, c *Cluster) {
	c.Exec(c.Leader(), "CREATE TABLE migrated (id int PRIMARY KEY, n int)", "INSERT INTO migrated SELECT i, i FROM generate_series(1, 100) i")
	const duplicate, mend = "INSERT INTO migrated VALUES (0, 1)", "DELETE FROM migrated WHERE id = 0"
	settled := func() {
		t.Helper()
		c.awaitNoHiddenIndex()
		c.AwaitEqual()
		c.Exec(c.Leader(), "DROP INDEX IF EXISTS migrated_n")
	}

	t.Log("the client cancels")
	b := c.holdBuild("migrated_n", "migrated (n)")
	c.Exec(b.leader, fmt.Sprintf("SELECT pg_cancel_backend(%d)", b.client.PgConn().PID()))
	b.awaitFailure()
	c.Exec(b.leader, "DROP INDEX CONCURRENTLY migrated_n", duplicate)
	settled()

	t.Log("the rows are not unique")
	leader := c.Leader()
	c.Exec(leader, "CREATE FUNCTION slowly(n int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN PERFORM pg_sleep(0.03); RETURN n; END'")
	if _, err := c.Connect(leader).Exec(t.Context(), "CREATE UNIQUE INDEX CONCURRENTLY migrated_n ON migrated (slowly(n))"); err == nil || !strings.Contains(err.Error(), "23505") {
		t.Fatalf("a unique index on equal values: %v", err)
	}
	c.Exec(leader, mend, "DROP INDEX migrated_n")
	settled()

	t.Log("one follower is killed, and the other one is seeded")
	b = c.holdBuild("migrated_n", "migrated (n)")
	killed, seeded := c.Others(b.leader)[0], c.Others(b.leader)[1]
	c.KillNow(killed, sandbox.Sidecar)
	c.StartAgain(killed)
	c.AwaitEqual()
	c.AllowCopy(seeded)
	database := query[uint32](c, seeded, "SELECT oid FROM pg_database WHERE datname = current_database()")
	c.ctl("replay", "seed", "--region", seeded)
	c.awaitInEach(fmt.Sprintf("(SELECT oid <> %d FROM pg_database WHERE datname = current_database())", database), []string{seeded})
	b.finish()
	c.awaitIndex("migrated_n", "indisvalid", c.Names...)
	settled()

	// The new leader takes a row that its hidden index forbade. The former leader drops the invalid
	// index of the first attempt, and the client repeats its command.
	for name, change := range map[string]func(from string){
		"leadership is transferred": func(from string) { c.HandOver(c.other(from), "--force") },
		"the leader is killed": func(from string) {
			c.KillNow(from, sandbox.Both)
			c.Leader(c.Others(from)...)
			c.StartAgain(from)
		},
	} {
		t.Log(name)
		b = c.holdBuild("migrated_n", "migrated (n)")
		change(b.leader)
		b.awaitFailure()
		leader = c.Leader()
		c.Exec(leader, duplicate, mend)
		c.AwaitEqual()
		c.awaitInEach("to_regclass('migrated_n') IS NULL", c.Names)
		c.holdBuild("migrated_n", "migrated (n)").finish()
		c.awaitIndex("migrated_n", adoptedIndex, c.Others(leader)...)
		settled()
	}
	c.Exec(c.Leader(), "DROP TABLE migrated")
}
