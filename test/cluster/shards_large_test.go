package cluster

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// The server of main's leader does not send the rows of another shard's large transaction, so no COMMIT waits for that.
// Its own commits are captured as before, and one that passes the fence is still found and undone.
func TestLargeTransactionOfAnotherShard(t *testing.T) {
	postgrestest.SkipIfShort(t)
	const rows = 50_000
	c, _ := startWithShard(t)
	c.Exec("r1", "CREATE TABLE small (id int PRIMARY KEY)")
	watcher := c.Connect("r1") // its slot reads what capture reads, and has a name of the sidecar's, so it is no subscriber
	must(t, watcher, "SELECT pg_create_logical_replication_slot('quorate_export_0000000000000001', 'pgoutput', true)")
	c.Exec("r2", fmt.Sprintf("INSERT INTO eu.orders SELECT generate_series(100, %d)", rows))
	small := 0
	c.Eventually(time.Minute, "r1 to replay them", func(ctx context.Context) error {
		small++
		must(t, watcher, fmt.Sprintf("INSERT INTO small VALUES (%d)", small))
		return watcher.QueryRow(ctx, "SELECT FROM eu.orders WHERE id = $1", rows).Scan()
	})
	must(t, watcher, "INSERT INTO small VALUES (0)")
	var sent int
	if err := watcher.QueryRow(t.Context(), `SELECT count(*) FROM pg_logical_slot_get_binary_changes('quorate_export_0000000000000001', NULL, NULL,
		'proto_version', '1', 'publication_names', 'quorate') WHERE chr(get_byte(data, 0)) = 'I'`).Scan(&sent); err != nil || sent <= small || sent >= rows/2 {
		t.Errorf("r1 sends %d inserts, and has made %d itself: %v", sent, small+1, err)
	}
	must(t, watcher, "SELECT pg_drop_replication_slot('quorate_export_0000000000000001')")
	c.AwaitEqual()

	must(t, c.Connect("r1"), "SET synchronous_commit = local", "SELECT set_config('quorate.sidecar', 'on', false), pg_replication_origin_create('elsewhere')",
		"SELECT set_config('quorate.sidecar', 'on', false), pg_replication_origin_session_setup('elsewhere')", "INSERT INTO eu.orders VALUES (-7)")
	c.Eventually(time.Minute, "the commit past the fence to be discarded", func(context.Context) error {
		if r := c.replica("r1"); r.Discarded == "" {
			return fmt.Errorf("r1 is %s: %s", r.State, r.Health)
		}
		return nil
	})
	c.AwaitEqual()
	if text := c.discarded("r1"); strings.Count(text, "COMMIT;") != 1 || !strings.Contains(text, "'-7'") {
		t.Errorf("not just that commit was discarded:\n%.2000s", text)
	}
}
