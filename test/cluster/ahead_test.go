package cluster

import (
	"context"
	"errors"
	"testing"
	"time"
)

// Followers build an index while the leader does, and go on replaying. Replay would refuse to build
// this one itself.
func indexIsBuiltAhead(t *testing.T, c *Cluster) {
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE built AS SELECT generate_series(1, 30) AS id", "CREATE TABLE beside_build (id int PRIMARY KEY)",
		`CREATE FUNCTION not_in_replay(id int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN
			IF pg_replication_origin_session_is_setup() THEN RAISE 'replay builds the index'; END IF;
			RETURN id;
		END $$`)
	old, builder := c.Connect(leader), c.Connect(leader)
	if _, err := old.Exec(t.Context(), "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1"); err != nil { // keeps the leader's build from ending
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() {
		_, err := builder.Exec(t.Context(), "CREATE UNIQUE INDEX CONCURRENTLY built_id ON built (not_in_replay(id))")
		ended <- err
	}()
	c.Eventually(time.Minute, "both followers have built the index", func(context.Context) error {
		if query[int](c, leader, "SELECT count(*)::int FROM quorate.running_build WHERE index IS NOT NULL") == 0 {
			return errors.New("it is not announced")
		}
		for _, region := range c.Others(leader) {
			if !query[bool](c, region, "SELECT EXISTS (SELECT FROM quorate.hidden_indexes('{}') WHERE indisready)") {
				return errors.New("it is not ready in " + region)
			}
		}
		return nil
	})
	c.Exec(leader, "INSERT INTO beside_build VALUES (1)")
	if _, err := old.Exec(t.Context(), "COMMIT"); err != nil {
		t.Fatal(err)
	}
	if err := <-ended; err != nil {
		t.Fatal(err)
	}
	c.AwaitEqual()
	for _, region := range c.Others(leader) {
		c.Eventually(time.Minute, region+" has adopted the index", func(context.Context) error {
			if !query[bool](c, region, "SELECT EXISTS (SELECT FROM pg_index WHERE indexrelid = to_regclass('built_id') AND indisvalid AND indcheckxmin)") {
				return errors.New(c.replica(region).Health)
			}
			return nil
		})
	}
	c.Exec(leader, "DROP TABLE built, beside_build")
}
