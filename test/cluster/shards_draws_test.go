package cluster

import (
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/test/skip"
)

// A region that leads one log confirms commits all the time, and searches for draws only with a reason. A transaction that
// writes no table must still get no value of the other log's sequences.
func TestLeaderOfOneLogRefusesDrawsFromAnother(t *testing.T) {
	skip.Unless(t, skip.Long)
	const sequences = 10
	c := Start(t, Options{Regions: 3})
	ofMain := c.Leader()
	ofShard := c.Others(ofMain)[0]
	for _, schema := range []string{"public", "eu"} {
		c.Exec(ofMain, "CREATE SCHEMA IF NOT EXISTS "+schema)
		appenderIn(c, ofMain, schema)
		for i := range sequences {
			c.Exec(ofMain, fmt.Sprintf("CREATE SEQUENCE %s.s%d", schema, i))
		}
	}
	c.Command("shard", "create", "eu", "--schema", "eu", "--leader", ofShard)
	for _, side := range []struct{ region, own, other string }{{ofMain, "public", "eu"}, {ofShard, "eu", "public"}} {
		startIn(c, 4, side.own).AwaitProgress(t, 20, time.Minute)
		for i := range sequences {
			conn, err := pgx.Connect(t.Context(), c.DSN(side.region))
			if err != nil {
				t.Fatal(err)
			}
			var value int64
			if _, err := conn.Exec(t.Context(), "SET default_transaction_read_only = off"); err != nil {
				t.Fatal(err)
			}
			if err := conn.QueryRow(t.Context(), fmt.Sprintf("SELECT nextval('%s.s%d')", side.own, i)).Scan(&value); err != nil {
				t.Errorf("%s has refused a value of its own sequence %d: %v", side.region, i, err)
			}
			if _, err := conn.Exec(t.Context(), fmt.Sprintf("SELECT nextval('%s.s%d')", side.other, i)); err == nil || !conn.IsClosed() {
				t.Errorf("%s has not ended a session that drew from %s.s%d: %v", side.region, side.other, i, err)
			}
			conn.Close(t.Context())
		}
	}
}
