package cluster

import (
	"testing"

	"github.com/jackc/pgx/v5"
)

// turnstile is a function for indexes. It does not return in a region while a session there holds an advisory lock.
const turnstile = `CREATE FUNCTION turnstile(n bigint) RETURNS bigint IMMUTABLE LANGUAGE plpgsql AS
	'BEGIN PERFORM pg_advisory_lock_shared(7), pg_advisory_unlock_shared(7); RETURN n; END'`

// ranAhead counts the sessions that have run a guess to its end.
const ranAhead = `SELECT count(*)::int FROM pg_stat_activity a WHERE application_name LIKE '% replay ahead' AND state = 'idle in transaction'
	AND EXISTS (SELECT FROM pg_locks l WHERE l.pid = a.pid AND l.relation IN ('slow'::regclass, to_regclass('split')) AND l.mode IN ('ShareLock', 'AccessExclusiveLock'))`

// closeTurnstile returns the session that keeps it closed in a region.
func (c *Cluster) closeTurnstile(t *testing.T, region string) *pgx.Conn {
	conn := c.Connect(region)
	must(t, conn, "SELECT pg_advisory_lock(7)")
	return conn
}

// guess begins a query string that stands still on the leader, and returns when the followers have run its
// command. proceed lets the leader go on.
func (c *Cluster) guess(t *testing.T, client *pgx.Conn, query string) (proceed func() error) {
	t.Helper()
	leader := c.Leader()
	keeper, done := c.closeTurnstile(t, leader), make(chan error, 1)
	go func() {
		_, err := client.Exec(t.Context(), query)
		done <- err
	}()
	c.awaitValue(c.Others(leader), "a session that has run "+query, ranAhead, 1)
	return func() error {
		must(t, keeper, "SELECT pg_advisory_unlock_all()")
		return <-done
	}
}

// guessScenarios are part of TestPieces. ended waits until no transaction is applied ahead, and the regions are equal.
func (c *Cluster) guessScenarios(t *testing.T, ended func()) {
	c.Exec(c.Leader(), turnstile, "CREATE TABLE slow (id int PRIMARY KEY, n int, at timestamptz)", "INSERT INTO slow VALUES (1, 1, 'epoch'), (2, 1, 'epoch')", "CREATE TABLE beside (id int)",
		"CREATE ROLE migrator", "GRANT CREATE ON SCHEMA public TO migrator", "ALTER TABLE slow OWNER TO migrator")
	c.AwaitEqual()

	c.scenario(t, "followers run a long command while the leader does", func(t *testing.T, c *Cluster) {
		leader := c.Leader()
		client := c.Connect(leader)
		must(t, client, "SET ROLE migrator")
		for i, query := range []string{
			"ALTER TABLE slow ADD added int; CREATE INDEX ON slow (turnstile(id), added); UPDATE slow SET n = 1 WHERE false",
			"ALTER TABLE slow ALTER n TYPE bigint, ADD CHECK (n > 0)",
		} {
			proceed := c.guess(t, client, query)
			c.Exec(leader, "INSERT INTO beside VALUES (1)")
			c.awaitValue(c.Names, "a commit beside the command", "SELECT count(*)::int FROM beside", i+1)
			var keepers []*pgx.Conn // a follower that ran the command again would stand still
			for _, follower := range c.Others(leader) {
				keepers = append(keepers, c.closeTurnstile(t, follower))
			}
			if err := proceed(); err != nil {
				t.Fatal(err)
			}
			ended()
			for _, keeper := range keepers {
				must(t, keeper, "SELECT pg_advisory_unlock_all()")
			}
		}
	})
	c.scenario(t, "a guess has the leader's clock, and a wrong one leaves nothing", func(t *testing.T, c *Cluster) {
		client := c.Connect(c.Leader())
		if err := c.guess(t, client, "CREATE INDEX recent ON slow (turnstile(id)) WHERE at < 'now'")(); err != nil {
			t.Fatal(err)
		}
		ended()
		const definition = "SELECT pg_get_indexdef('recent'::regclass)"
		for _, region := range c.Names {
			if got, want := query[string](c, region, definition), query[string](c, c.Leader(), definition); got != want {
				t.Errorf("%s has %s, and the leader %s", region, got, want)
			}
		}
		must(t, client, "BEGIN", "INSERT INTO beside VALUES (2)", "SAVEPOINT s")
		if err := c.guess(t, client, "CREATE INDEX undone ON slow (turnstile(n))")(); err != nil {
			t.Fatal(err)
		}
		must(t, client, "ROLLBACK TO s")
		c.awaitValue(c.Names, "the end of the lock", "SELECT count(*)::int FROM pg_locks WHERE relation = 'slow'::regclass AND mode = 'ShareLock'", 0)
		must(t, client, "COMMIT")
		ended()
		c.awaitValue(c.Names, "no index", "SELECT count(*)::int FROM pg_class WHERE relname = 'undone'", 0)
	})
	c.scenario(t, "a guess yields to another schema change", func(t *testing.T, c *Cluster) {
		leader := c.Leader()
		c.Exec(leader, "CREATE TABLE split (n int) PARTITION BY LIST (n)", "CREATE TABLE one PARTITION OF split FOR VALUES IN (1)",
			"CREATE TABLE two PARTITION OF split FOR VALUES IN (2)", "INSERT INTO split VALUES (1), (2)", "CREATE TABLE two_turnstile_idx ()")
		// The followers find the name for the second partition's index taken, and the leader finds it free.
		proceed := c.guess(t, c.Connect(leader), "CREATE INDEX ON split (turnstile(n))")
		c.Exec(leader, "DROP TABLE two_turnstile_idx")
		if err := proceed(); err != nil {
			t.Fatal(err)
		}
		ended()
		c.awaitValue(c.Names, "the leader's name", "SELECT count(*)::int FROM pg_class WHERE relname = 'two_turnstile_idx'", 1)
	})
}
