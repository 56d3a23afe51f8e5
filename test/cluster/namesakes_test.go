package cluster

import (
	"context"
	"testing"
)

// namesakes gives a user's objects names that begin as Quorate's own do.
func namesakes(t *testing.T, c *Cluster) {
	leader := c.Leader()
	conn := c.Connect(leader)
	must(t, conn, "CREATE ROLE quorate_app", "CREATE ROLE quorate_dropped_by_hand LOGIN", "CREATE SCHEMA quorate_app AUTHORIZATION quorate_dropped_by_hand",
		"CREATE TABLE quorate_app.quorate_rows (n int PRIMARY KEY)", "CREATE PUBLICATION quorate_app FOR TABLE quorate_app.quorate_rows",
		"SELECT pg_replication_origin_create('quorate_migration')", "SELECT pg_replication_origin_session_setup('quorate_migration')",
		"INSERT INTO quorate_app.quorate_rows VALUES (1)", "ALTER TABLE quorate_app.quorate_rows ADD mail text UNIQUE",
		"INSERT INTO quorate_app.quorate_rows SELECT n, repeat('x', 100) || n FROM generate_series(2, 20000) n", // it travels while it runs
		"SELECT pg_replication_origin_session_reset()", "SELECT pg_replication_origin_drop('quorate_migration')")
	c.awaitValue(c.Names, "the rows", "SELECT count(*)::int FROM pg_class WHERE relname = 'quorate_rows_mail_key'", 1)
	c.awaitValue(c.Names, "the rows", "SELECT count(*)::int FROM quorate_app.quorate_rows", 20000)
	c.awaitValue(c.Names, "the roles", "SELECT count(*)::int FROM pg_roles WHERE rolname = 'quorate_app' OR rolname = 'quorate_dropped_by_hand' AND rolcanlogin", 2)
	c.awaitValue(c.Names, "the publication", "SELECT count(*)::int FROM pg_publication WHERE pubname = 'quorate_app'", 1)

	follower := c.Others(leader)[0]
	c.Exec(follower, "SELECT pg_create_logical_replication_slot('quorate_outbox', 'test_decoding')")
	wantRefusal(t, conn.PgConn(), "SELECT pg_logical_emit_message(true, 'quorate.outbox', 'lost')", "42939")
	must(t, conn, "SELECT pg_logical_emit_message(true, 'quorate_outbox', 'sent')")
	c.awaitValue([]string{follower}, "the message", "SELECT count(*)::int FROM pg_logical_slot_peek_changes('quorate_outbox', NULL, NULL) WHERE data LIKE '%quorate_outbox%sent'", 1)
	c.Exec(follower, "SELECT pg_drop_replication_slot('quorate_outbox')")

	must(t, conn, "CREATE DATABASE quorate_new_shop TEMPLATE template0")
	awaitGuardOf(t, c.In("quorate_new_shop").DSN(leader))
	mustRefuse(t, c.In("quorate_new_shop").DSN(leader), "CREATE TABLE orders (n int)", "local to this server")

	// The session has the sidecar's role too. Its COMMIT must not return when the repair has undone it.
	must(t, conn, "SET application_name = 'quorate_migration'")
	c.Do("partition", func(ctx context.Context) error { return c.Partition(ctx, leader) })
	answer := later(t, conn, "INSERT INTO quorate_app.quorate_rows VALUES (0)")
	c.Leader(c.without(leader)...)
	c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
	if err := <-answer; err == nil {
		t.Error("a session called quorate_migration got success for a commit that no majority has")
	}
	c.AwaitEqual()
	c.awaitValue([]string{leader}, "the user's database", "SELECT count(*)::int FROM pg_database WHERE datname = 'quorate_new_shop'", 1)
	must(t, c.Connect(leader), "SET default_transaction_read_only = off", "DROP DATABASE quorate_new_shop WITH (FORCE)")
	c.Exec(c.Leader(), "DROP PUBLICATION quorate_app")
}
