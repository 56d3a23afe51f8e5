package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// replicate opens a replication connection of a role of AllowSlots, which ends with the test at the latest.
func (c *Cluster) replicate(role string, regions ...string) *pgconn.PgConn {
	c.t.Helper()
	conn, err := pgconn.Connect(c.t.Context(), c.ConsumerDSN(role, regions...)+"&replication=database")
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { conn.Close(context.Background()) })
	return conn
}

// firstRow runs a simple query, and returns the first row of its last result.
func firstRow(ctx context.Context, conn *pgconn.PgConn, sql string) (row []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	results, err := conn.Exec(ctx, sql).ReadAll()
	if err == nil && len(results) > 0 && len(results[len(results)-1].Rows) > 0 {
		for _, value := range results[len(results)-1].Rows[0] {
			row = append(row, string(value))
		}
	}
	return row, err
}

func wantRow(t *testing.T, conn *pgconn.PgConn, sql, want string) {
	t.Helper()
	if row, err := firstRow(t.Context(), conn, sql); err != nil || strings.Join(row, "|") != want {
		t.Fatalf("%s: %q, %v; want %s", sql, row, err, want)
	}
}

func wantCode(t *testing.T, what string, err error, code string) {
	t.Helper()
	if refusal, ok := errors.AsType[*pgconn.PgError](err); !ok || refusal.Code != code {
		t.Fatalf("%s: %v; want SQLSTATE %s", what, err, code)
	}
}

func wantRefusal(t *testing.T, conn *pgconn.PgConn, sql, code string) {
	t.Helper()
	_, err := firstRow(t.Context(), conn, sql)
	wantCode(t, sql, err, code)
}

func createSlot(t *testing.T, conn *pgconn.PgConn, name, temporary, snapshot string) (consistent pglogrepl.LSN, snapshotName string) {
	t.Helper()
	row, err := firstRow(t.Context(), conn, fmt.Sprintf("CREATE_REPLICATION_SLOT %s %s LOGICAL pgoutput (SNAPSHOT '%s')", name, temporary, snapshot))
	if err == nil {
		consistent, err = pglogrepl.ParseLSN(row[1])
	}
	if err != nil {
		t.Fatalf("create slot %s: %v", name, err)
	}
	return consistent, row[2]
}

func startStream(ctx context.Context, conn *pgconn.PgConn, slot string, at pglogrepl.LSN) error {
	return startStreamOf(ctx, conn, slot, at, "shop")
}

// startStreamOf leaves the connection usable if the server refuses.
func startStreamOf(ctx context.Context, conn *pgconn.PgConn, slot string, at pglogrepl.LSN, publication string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	err := pglogrepl.StartReplication(ctx, conn, slot, at, pglogrepl.StartReplicationOptions{PluginArgs: []string{"proto_version '1'", "publication_names '" + publication + "'"}})
	if err != nil && !conn.IsClosed() {
		_, _ = conn.ReceiveMessage(ctx) // ReadyForQuery
	}
	return err
}

// receiveUntil reads a stream up to the commit of the transaction that contains a text. It returns all that came.
func receiveUntil(t *testing.T, conn *pgconn.PgConn, text string) (received string, end pglogrepl.LSN) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for {
		m, err := conn.ReceiveMessage(ctx)
		if err != nil {
			t.Fatalf("wait for %q: %v", text, err)
		}
		if data, ok := m.(*pgproto3.CopyData); ok && data.Data[0] == pglogrepl.XLogDataByteID {
			x, err := pglogrepl.ParseXLogData(data.Data[1:])
			if err != nil {
				t.Fatal(err)
			}
			if received += string(x.WALData); x.WALData[0] == 'C' && strings.Contains(received, text) {
				return received, x.WALStart
			}
		}
	}
}

// confirmKeepalives confirms every position that a stream announces, for a while.
func confirmKeepalives(t *testing.T, conn *pgconn.PgConn, lasting time.Duration) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), lasting)
	defer cancel()
	for {
		m, err := conn.ReceiveMessage(ctx)
		if pgconn.Timeout(err) {
			return
		}
		if data, ok := m.(*pgproto3.CopyData); ok && data.Data[0] == pglogrepl.PrimaryKeepaliveMessageByteID {
			k, _ := pglogrepl.ParsePrimaryKeepaliveMessage(data.Data[1:])
			err = pglogrepl.SendStandbyStatusUpdate(t.Context(), conn, pglogrepl.StandbyStatusUpdate{WALWritePosition: k.ServerWALEnd})
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// TestReplicationSlots has the conversations that consumers have, through the gateway of a follower.
func TestReplicationSlots(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3, OrdinaryRole: true})
	leader := c.Leader()
	follower := c.Others(leader)[0]
	c.Exec(leader, "CREATE TABLE t (v text PRIMARY KEY)", "CREATE PUBLICATION shop FOR TABLE t", "INSERT INTO t VALUES ('in the snapshot')",
		"CREATE ROLE regional LOGIN REPLICATION PASSWORD 'regional'")
	c.AllowSlots("copier", "--tables", "by-name")
	c.AllowSlots("counter", "--tables", "by-number")
	if out, err := c.Paxosctl("slot", "allow", "absent", "--tables", "by-name"); err == nil || !strings.Contains(out, `no role "absent"`) {
		t.Errorf("allow a role that does not exist: %v\n%s", err, out)
	}
	c.Eventually(time.Minute, "the history, written by an ordinary role", func(ctx context.Context) error {
		_, err := queryIn[string](ctx, c.DSN(follower), "SELECT command FROM quorate.history WHERE command LIKE '%copier%'")
		return err
	})
	wantRefusal(t, c.replicate("regional", follower), "CREATE_REPLICATION_SLOT mine LOGICAL pgoutput", "0A000")

	// Verdicts pass over the records of slots, so a session that can cause one must have no tag.
	for role, want := range map[string]bool{"regional": true, "copier": false} {
		tagged, err := queryIn[bool](t.Context(), c.ConsumerDSN(role, follower), "SELECT coalesce(current_setting('quorate.tag', true), '') <> ''")
		if err != nil || tagged != want {
			t.Errorf("a session of %s has a tag: %t, %v; want %t", role, tagged, err, want)
		}
	}

	c.requireOrderOfPositions(t, follower)
	c.requireAnswersOfAWalsender(t, follower)

	// A snapshot ends where the stream begins.
	stream, other := c.replicate("copier", follower), c.replicate("copier", follower)
	consistent, snapshot := createSlot(t, stream, "shop", "", "export")
	c.Exec(leader, "INSERT INTO t VALUES ('in the stream')")
	wantRow(t, other, "BEGIN ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT '"+snapshot+"'; SELECT string_agg(v, ',') FROM t", "in the snapshot")
	wantRow(t, other, "COMMIT", "")
	direct := c.Connect(leader)
	c.Eventually(time.Minute, "a snapshot that keeps no WAL", func(ctx context.Context) error {
		return direct.QueryRow(ctx, "SELECT FROM pg_replication_slots HAVING count(*) = 1").Scan()
	})

	// A slot waits for running transactions, until its client gives up.
	must(t, direct, "BEGIN; INSERT INTO t VALUES ('running')")
	cancelled := make(chan error, 1)
	go func() {
		_, err := firstRow(t.Context(), other, "CREATE_REPLICATION_SLOT impatient LOGICAL pgoutput")
		cancelled <- err
	}()
	c.awaitListed("impatient: creating", "shop: ok")
	if err := other.CancelRequest(t.Context()); err != nil {
		t.Fatal(err)
	}
	wantCode(t, "a request to cancel", <-cancelled, "57014")
	must(t, direct, "ROLLBACK")

	wantRefusal(t, other, "CREATE_REPLICATION_SLOT shop LOGICAL pgoutput", "42710")
	wantRefusal(t, other, "CREATE_REPLICATION_SLOT second LOGICAL pgoutput (SNAPSHOT 'use')", "25P01")
	wantRefusal(t, other, "DROP_REPLICATION_SLOT absent", "42704")
	wantRefusal(t, c.replicate("counter"), "DROP_REPLICATION_SLOT shop", "42501")
	wantCode(t, "a start beyond the end", startStream(t.Context(), stream, "shop", consistent+1<<32), "55000")
	if err := startStream(t.Context(), stream, "shop", 0); err != nil {
		t.Fatal(err)
	}
	if received, _ := receiveUntil(t, stream, "in the stream"); strings.Contains(received, "in the snapshot") {
		t.Error("the stream repeats a row of the snapshot")
	}
	wantCode(t, "a second consumer", startStream(t.Context(), other, "shop", 0), "55006")
	wantRow(t, direct.PgConn(), "SELECT s.name, a.usename FROM quorate.slots s JOIN pg_stat_activity a ON a.pid = s.active_pid", "shop|copier")
	if out, err := c.Paxosctl("slot", "drop", "shop"); err == nil || !strings.Contains(out, "--force") {
		t.Errorf("drop a slot that is in use: %v\n%s", err, out)
	}

	// Its position is recorded, and then the log rests.
	c.Exec(leader, "INSERT INTO t VALUES ('confirmed')")
	_, confirmed := receiveUntil(t, stream, "confirmed")
	recorded := c.Connect(follower)
	c.Eventually(time.Minute, "the record of the position", func(ctx context.Context) error {
		confirmKeepalives(t, stream, 200*time.Millisecond)
		return recorded.QueryRow(ctx, "SELECT FROM quorate.slots WHERE name = 'shop' AND confirmed_lsn >= $1::text::pg_lsn", confirmed.String()).Scan()
	})
	c.Eventually(30*time.Second, "a log that rests under an idle consumer", func(context.Context) error {
		before := c.Region(leader).Chosen
		confirmKeepalives(t, stream, 2200*time.Millisecond)
		if after := c.Region(leader).Chosen; after != before {
			return fmt.Errorf("it has grown from slot %d to %d", before, after)
		}
		return nil
	})

	// A request to cancel ends a stream, and frees its slot.
	createSlot(t, other, "cancelled", "", "nothing")
	for range 2 {
		reader := c.replicate("copier", follower)
		if err := errors.Join(startStream(t.Context(), reader, "cancelled", 0), reader.CancelRequest(t.Context())); err != nil {
			t.Fatal(err)
		}
		within, stop := context.WithTimeout(t.Context(), 20*time.Second)
		var err error
		for err == nil {
			_, err = reader.ReceiveMessage(within)
		}
		stop()
		wantCode(t, "a stream that is cancelled", err, "57014")
	}
	wantRow(t, other, "DROP_REPLICATION_SLOT cancelled", "")

	// A stream is no idle session, and wal_sender_timeout says how long its consumer may be silent.
	silent := c.replicate("copier", follower)
	createSlot(t, silent, "silent", "TEMPORARY", "nothing")
	wantRow(t, silent, "SET wal_sender_timeout = '200ms'; SELECT source FROM pg_settings WHERE name = 'idle_session_timeout'", "client")
	ended := startStream(t.Context(), silent, "silent", 0)
	for waiting := time.Now(); ended == nil && time.Since(waiting) < 30*time.Second; {
		_, ended = silent.ReceiveMessage(t.Context())
	}
	wantCode(t, "a silent consumer", ended, "08006")
	c.awaitListed("shop: ok")

	// The same in SQL.
	session, err := pgx.Connect(t.Context(), c.ConsumerDSN("copier", follower))
	if err != nil {
		t.Fatal(err)
	}
	defer session.Close(context.Background())
	sql := session.PgConn()
	wantRow(t, sql, "DISCARD ALL", "")
	wantRow(t, sql, "SELECT slot_name, plugin, active, wal_status, restart_lsn < confirmed_flush_lsn, current_schema FROM pg_replication_slots WHERE NOT temporary", "shop|pgoutput|t|reserved|t|public")
	wantRow(t, sql, fmt.Sprintf("SELECT pg_current_wal_lsn() BETWEEN '%s' AND '%s'", consistent, pglogrepl.LSN(c.Region(leader).Chosen+1)<<16), "t")
	wantRefusal(t, sql, "SELECT pg_drop_replication_slot('shop')", "55006")
	wantRefusal(t, sql, "SELECT pg_create_logical_replication_slot('json', 'wal2json')", "0A000")
	wantRow(t, sql, "SELECT slot_name FROM pg_create_logical_replication_slot('by_sql', 'pgoutput')", "by_sql")
	c.Exec(leader, "INSERT INTO t VALUES ('skipped')")
	identity, err := firstRow(t.Context(), other, "IDENTIFY_SYSTEM")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := session.Exec(t.Context(), "SELECT pg_replication_slot_advance($1, $2::text::pg_lsn)", "by_sql", identity[2]); err != nil {
		t.Fatal(err)
	}
	wantRow(t, sql, "SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = 'by_sql'", identity[2])

	// A temporary slot ends with its session, which the server's function can end.
	createSlot(t, other, "fleeting", "TEMPORARY", "nothing")
	wantRow(t, sql, "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE slot_name = 'fleeting'", "t")
	createSlot(t, c.replicate("counter"), "numbered", "", "nothing")
	c.awaitListed("by_sql: ok", "numbered: ok", "shop: ok")

	// A subscriber drops the slot of a table's copy. If a change of leader costs it the answer, it reads that slot again.
	const ofCopy = "pg_1_sync_2_3"
	copying := c.replicate("copier", follower)
	createSlot(t, copying, ofCopy, "", "nothing")
	c.Exec(leader, "INSERT INTO t VALUES ('during the copy')")
	wantRow(t, copying, "DROP_REPLICATION_SLOT "+ofCopy, "")
	c.awaitListed("by_sql: ok", "numbered: ok", "shop: ok")

	// Another region continues at the recorded positions, except for a consumer that knows OIDs.
	c.HandOver(follower)
	c.Exec(follower, "INSERT INTO t VALUES ('after the transfer')")
	for slot, seen := range map[string]string{"shop": "confirmed", "by_sql": "skipped"} {
		stream = c.replicate("copier", leader)
		if err := startStream(t.Context(), stream, slot, 0); err != nil {
			t.Fatal(err)
		}
		if received, _ := receiveUntil(t, stream, "after the transfer"); strings.Contains(received, seen) {
			t.Errorf("slot %s sends again what was recorded as consumed", slot)
		}
	}
	copying = c.replicate("copier", leader)
	if err := startStream(t.Context(), copying, ofCopy, 0); err != nil {
		t.Fatalf("read the dropped slot of a table's copy: %v", err)
	}
	receiveUntil(t, copying, "during the copy")
	c.ctl("slot", "drop", ofCopy, "--force")
	wantCode(t, "a slot that the operator has dropped", startStream(t.Context(), c.replicate("copier", leader), ofCopy, 0), "42704")
	wantCode(t, "by-number in another region", startStream(t.Context(), c.replicate("counter"), "numbered", 0), "57P03")
	c.awaitListed("by_sql: ok", "numbered: waiting", "shop: ok")
	c.ctl("slot", "drop", "shop", "--force")
	c.HandOver(leader)
	stream = c.replicate("counter")
	if err := startStream(t.Context(), stream, "numbered", 0); err != nil {
		t.Fatal(err)
	}
	receiveUntil(t, stream, "after the transfer")

	if out, err := c.Paxosctl("slot", "disallow", "copier"); err == nil || !strings.Contains(out, "by_sql") {
		t.Errorf("disallow a role that has a slot: %v\n%s", err, out)
	}
	wantRow(t, sql, "SELECT pg_drop_replication_slot('by_sql')", "") // the session has moved twice
	c.ctl("slot", "disallow", "copier")
	c.awaitListed("numbered: ok")
	if err := c.Differences(t.Context(), time.Minute); err != nil {
		t.Error(err)
	}
}
