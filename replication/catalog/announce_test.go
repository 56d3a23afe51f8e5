package catalog_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/sqlnotice"
	"quorate/test/skip"
)

// listening returns a session as gateways have them, which adds the ids that it is sent to told.
func listening(t *testing.T, s *postgres.Server, told *[]string) *pgx.Conn {
	t.Helper()
	cfg, err := pgx.ParseConfig(s.DSN("postgres"))
	if err != nil {
		t.Fatal(err)
	}
	cfg.RuntimeParams["quorate.announced"] = "0"
	cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		if n.Code == sqlnotice.Announcement {
			*told = append(*told, n.Message)
		}
	}
	conn, err := pgx.ConnectConfig(ctx(t), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close(ctx(t)) })
	return conn
}

// A session that asks for it is told the id of each transaction that writes, once and
// before COMMIT. Nobody else is, and there what changes nothing gets no id.
func TestAnnounce(t *testing.T) {
	skip.Unless(t, skip.Quick)
	t.Parallel()
	s, own := installed(t)
	open(t, own, 1)
	postgrestest.Exec(t, own, "SET client_min_messages = warning")
	var told []string
	client := listening(t, s, &told)
	postgrestest.Exec(t, client, "SET client_min_messages = error", "CREATE TABLE t (id int PRIMARY KEY)", "CREATE TABLE p (id int PRIMARY KEY) PARTITION BY RANGE (id)",
		"CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO (100)")
	if len(told) != 3 {
		t.Errorf("told of %d schema changes, want 3", len(told))
	}
	for _, statement := range []string{"INSERT INTO t VALUES (1)", "UPDATE t SET id = 2", "WITH d AS (DELETE FROM t RETURNING id) SELECT * FROM d", "INSERT INTO p VALUES (1)",
		"UPDATE p1 SET id = 2", "TRUNCATE t", "DO $$ BEGIN INSERT INTO t VALUES (1); INSERT INTO t VALUES (2); END $$"} {
		told = nil
		postgrestest.Exec(t, client, "BEGIN", statement, "SAVEPOINT s", "INSERT INTO t VALUES (3)", "ROLLBACK TO s", "INSERT INTO t VALUES (4)")
		id := query[string](t, client, "SELECT quorate.transaction_id()")
		postgrestest.Exec(t, client, "ROLLBACK")
		if len(told) == 0 || slices.ContainsFunc(told, func(is string) bool { return is != id }) || len(told) > 2 {
			t.Errorf("%s: told %q of transaction %s", statement, told, id)
		}
	}
	postgrestest.Exec(t, client, "INSERT INTO t VALUES (1)")
	for _, session := range []struct {
		conn *pgx.Conn
		told int
	}{{client, 1}, {postgrestest.Connect(t, s, "postgres"), 0}} {
		told = nil
		postgrestest.Exec(t, session.conn, "BEGIN", "INSERT INTO t VALUES (1) ON CONFLICT DO NOTHING", "UPDATE t SET id = 1 WHERE id = 7", "SELECT * FROM t")
		if id := query[*string](t, session.conn, "SELECT pg_current_xact_id_if_assigned()::text"); (id != nil) != (session.told > 0) || len(told) != session.told {
			t.Errorf("what changes nothing has a transaction id (%t), told %q, want %d", id != nil, told, session.told)
		}
		postgrestest.Exec(t, session.conn, "ROLLBACK")
	}
	postgrestest.Exec(t, client, "DISCARD ALL", "INSERT INTO t VALUES (5)")
	if len(told) != 1 {
		t.Errorf("after DISCARD ALL: told %q", told)
	}
	told = nil
	postgrestest.Exec(t, client, "ALTER TABLE t DISABLE TRIGGER ALL", "BEGIN", "INSERT INTO t VALUES (6)", "UPDATE t SET id = 7 WHERE id = 6", "COMMIT")
	if len(told) != 2 {
		t.Errorf("after DISABLE TRIGGER ALL: told %q, want one for it and one for the transaction", told)
	}
}

// Beside other shards the id says in which log the transaction writes.
func TestAnnounceInShards(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	open(t, own, 1)
	var told []string
	client := listening(t, s, &told)
	postgrestest.Exec(t, client, "CREATE SCHEMA eu", "CREATE TABLE eu.orders (id int)", "CREATE TABLE shared (id int)")
	place(t, own, apart(eu), us)
	openGate(t, own, apart(eu), 1, 0)
	for shard, slot := range map[string]uint64{"main": 70, "eu": 4} {
		if err := catalog.PublishApplied(ctx(t), own, shard, slot); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct{ begins, writes, slot string }{
		{"SELECT", "INSERT INTO eu.orders VALUES (1)", ":20000000000004:"},
		{"SELECT", "INSERT INTO shared VALUES (1)", ":00000000000070:"},
		{"INSERT INTO eu.orders VALUES (1)", "INSERT INTO shared VALUES (1)", ":00000000000070:"},
		{"INSERT INTO shared VALUES (1)", "INSERT INTO eu.orders VALUES (1)", ":20000000000004:"},
	} {
		postgrestest.Exec(t, client, "BEGIN", "SAVEPOINT s", c.begins, "ROLLBACK TO s", c.writes, "RELEASE s")
		id := query[string](t, client, "SELECT quorate.transaction_id()")
		postgrestest.Exec(t, client, "COMMIT")
		if last := told[len(told)-1]; last != id || !strings.Contains(id, c.slot) {
			t.Errorf("%s, then %s: told %s, want %s with %s", c.begins, c.writes, last, id, c.slot)
		}
	}
	if id := query[string](t, client, "SELECT quorate.transaction_id()"); !strings.Contains(id, ":70:") {
		t.Errorf("a transaction that has written nothing is %s", id)
	}
}

// An earlier version had a trigger for it on each table, which goes with the upgrade.
func TestEarlierAnnounceTriggersGo(t *testing.T) {
	t.Parallel()
	_, own := installed(t)
	open(t, own, 1)
	postgrestest.Exec(t, own, "CREATE TABLE t (id int PRIMARY KEY)", "SET quorate.bookkeeping = on", "SET session_replication_role = replica",
		"CREATE FUNCTION quorate_fence.announce_changes() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE EXCEPTION $$called$$; END'",
		"CREATE FUNCTION quorate.attach_announce(oid) RETURNS void LANGUAGE sql AS ''", "CREATE FUNCTION quorate.attach_announce_all() RETURNS bigint LANGUAGE sql AS 'SELECT 1::bigint'",
		`CREATE FUNCTION quorate.add_trigger(oid, name, oid, integer, "char", pg_node_tree) RETURNS void LANGUAGE sql AS ''`,
		"CREATE TRIGGER quorate_announce AFTER INSERT ON t EXECUTE FUNCTION quorate_fence.announce_changes()",
		"UPDATE quorate.version SET objects = 'earlier'", "RESET ALL")
	if _, err := own.Exec(ctx(t), "INSERT INTO t VALUES (1)"); err == nil {
		t.Fatal("the trigger is not called")
	}
	if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, own, "INSERT INTO t VALUES (1)")
	if left := query[int](t, own, "SELECT (SELECT count(*) FROM pg_trigger WHERE tgname = 'quorate_announce')::int + (SELECT count(*) FROM pg_proc WHERE proname ~ 'attach_announce|announce_changes')::int"); left != 0 {
		t.Errorf("%d triggers and functions are left", left)
	}
}

// A gateway awaits a COMMIT instead of the server only if that would hold a lock on a type whose
// values may be in the transaction.
func TestLeaveWait(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	open(t, own, 1)
	cfg, err := pgx.ParseConfig(s.DSN("postgres"))
	if err != nil {
		t.Fatal(err)
	}
	var left []string
	cfg.RuntimeParams["quorate.awaits"] = "on"
	cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		if n.Code == sqlnotice.LeftWaiting {
			left = append(left, n.Message)
		}
	}
	client, err := pgx.ConnectConfig(ctx(t), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close(ctx(t))
	postgrestest.Exec(t, client, "SET client_min_messages = error", "CREATE TYPE old AS (a int)", "CREATE TABLE free (id int)", "CREATE TYPE mood AS ENUM ('ok')")
	for _, c := range []struct {
		statements []string
		left       int
	}{
		{[]string{"CREATE TYPE part AS (a int)"}, 0},
		{[]string{"CREATE TABLE t (id int, m mood)", "ALTER TABLE free ADD n text"}, 0},
		{[]string{"CREATE TABLE has_old (o old)"}, 0}, // nobody has locked it
		{[]string{"CREATE TYPE part AS (a int)", "CREATE TABLE t (p part)", "CREATE TABLE u (p part)"}, 1},
		{[]string{"CREATE TYPE part AS (a int)", "CREATE TABLE t (p part[])"}, 1},
		{[]string{"CREATE TYPE part AS (a int)", "CREATE DOMAIN d AS part", "CREATE TABLE t (p d)"}, 1},
		{[]string{"CREATE TYPE part AS (a int)", "CREATE DOMAIN d AS part[]", "CREATE TABLE t (p d)"}, 1},
		{[]string{"CREATE TYPE part AS (a int)", "CREATE DOMAIN d AS part", "CREATE TABLE t (p d[])"}, 1},
		{[]string{"CREATE TYPE part AS (a int)", "CREATE TYPE parts AS RANGE (subtype = part)", "CREATE TABLE t (p parts_multirange)"}, 1},
		{[]string{"CREATE TYPE part AS (a int)", "CREATE TABLE t AS SELECT ROW(1)::part AS p"}, 1},
		{[]string{"CREATE TYPE part AS (a int)", "ALTER TABLE free ADD p part"}, 1},
		{[]string{"CREATE TABLE has_old (o old)", "ALTER TYPE old ADD ATTRIBUTE b int"}, 1},
		{[]string{"CREATE TABLE has_free (f free)", "ALTER TABLE free ADD n text"}, 1},
		{[]string{"ALTER TYPE old ADD ATTRIBUTE b int", "ALTER TYPE mood ADD VALUE 'bad'"}, 0},
		{[]string{"SET LOCAL synchronous_commit = off", "CREATE TYPE part AS (a int)", "CREATE TABLE t (p part)"}, 0},
	} {
		for _, conn := range []*pgx.Conn{client, own} {
			left = nil
			postgrestest.Exec(t, conn, append([]string{"BEGIN", "SET LOCAL synchronous_commit = remote_apply"}, c.statements...)...)
			want := c.left
			if conn == own {
				want = 0
			}
			if len(left) != want || want > 0 && (left[0] != "remote_apply" || query[string](t, conn, "SHOW synchronous_commit") != "local") {
				t.Errorf("%q: told %q, want %d", c.statements, left, want)
			}
			postgrestest.Exec(t, conn, "ROLLBACK")
		}
	}
}
