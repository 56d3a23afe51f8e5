package cluster

import (
	"context"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
)

// TestWhatTheLeaderDoesBesideRows follows large objects, messages, ANALYZE and a scratch database
// through a transfer, and through failovers that leave a commit with the former leader alone.
func TestWhatTheLeaderDoesBesideRows(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3})
	ctx := t.Context()
	first := c.Leader()
	second := c.Others(first)[0]
	shows := func(region, query, want string) {
		t.Helper()
		c.Eventually(time.Minute, fmt.Sprintf("%s in %s", query, region), func(ctx context.Context) error {
			got, err := queryIn[string](ctx, c.DSN(region), query)
			if err == nil && got != want {
				err = fmt.Errorf("it is %q, want %q", got, want)
			}
			return err
		})
	}
	verified := func() {
		t.Helper()
		if out, err := c.Paxosctl("verify"); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	c.Exec(second, "SELECT pg_create_logical_replication_slot('outbox', 'test_decoding')")
	client, err := pgx.Connect(ctx, c.GatewayAt(second, "gateway", ""))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close(ctx)
	if _, err := client.Exec(ctx, "BEGIN; CREATE ROLE clerk; SET LOCAL ROLE clerk; SELECT lo_create(7); COMMIT; CREATE ROLE heir"); err != nil {
		t.Fatal(err)
	}
	for _, region := range []string{first, second} {
		c.Exec(region, "SET default_transaction_read_only = off", "CREATE DATABASE test_app")
	}
	config := client.Config()
	config.Database = "test_app"
	scratch, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		t.Fatal(err)
	}
	defer scratch.Close(ctx)
	if _, err := scratch.Exec(ctx, "CREATE TABLE trial (id int); INSERT INTO trial VALUES (1)"); err != nil {
		t.Fatal(err)
	}
	appendTo := func(text string) {
		t.Helper()
		err := pgx.BeginFunc(ctx, client, func(tx pgx.Tx) error {
			objects := tx.LargeObjects()
			o, err := objects.Open(ctx, 7, pgx.LargeObjectModeWrite)
			if err == nil {
				_, err = o.Seek(0, io.SeekEnd)
			}
			if err == nil {
				_, err = o.Write([]byte(strings.Repeat(text, 700_000))) // several entries of the log
			}
			if err == nil {
				_, err = tx.Exec(ctx, "SELECT pg_logical_emit_message(true, 'outbox', $1::text)", text)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	const object = "SELECT concat_ws(' ', lomowner::regrole, length(lo_get(7)), encode(lo_get(7, 2099997, 6), 'escape')) FROM pg_largeobject_metadata"
	appendTo("one")
	c.Exec(first, "REASSIGN OWNED BY clerk TO heir")
	c.Exec(first, "CREATE TABLE parts (id int) PARTITION BY LIST (id)", "CREATE TABLE part PARTITION OF parts DEFAULT", "INSERT INTO parts VALUES (1), (2)", "ANALYZE parts")
	c.HandOver(second)
	shows(second, "SELECT count(*)::text FROM pg_stats WHERE tablename = 'parts'", "1")
	if _, err := scratch.Exec(ctx, "SELECT 1"); err == nil {
		t.Error("a session with a scratch database has moved to another database of that name")
	}
	appendTo("two")
	shows(first, object, "heir 4200000 onetwo")
	shows(second, "SELECT string_agg(right(data, 3), ' ') FROM pg_logical_slot_peek_changes('outbox', NULL, NULL) WHERE data LIKE '%prefix: outbox%'", "one two")
	c.Exec(second, "SELECT pg_drop_replication_slot('outbox')")
	verified()

	for _, lost := range []struct {
		sql    string
		seeded bool
	}{{"SELECT pg_logical_emit_message(true, 'outbox', 'lost')", false}, {"SELECT lo_put(7, 2100000, 'bad')", true}} {
		leader := c.Leader()
		before, err := queryIn[string](ctx, c.DSN(leader), "SELECT incarnation::text FROM quorate.identity")
		if err != nil {
			t.Fatal(err)
		}
		if lost.seeded {
			c.AllowCopy(leader)
		}
		c.KillNow(leader, sandbox.Sidecar)
		c.Exec(leader, "SET synchronous_commit = local", lost.sql)
		c.Exec(c.Leader(c.Others(leader)...), "SELECT lo_put(7, 0, 'new')")
		c.StartAgain(leader)
		c.AwaitEqual()
		shows(leader, "SELECT (incarnation::text <> '"+before+"')::text FROM quorate.identity", fmt.Sprint(lost.seeded))
		shows(leader, object, "heir 4200000 onetwo")
	}
	verified()
}
