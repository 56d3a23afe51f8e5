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
)

// TestWornServer has the cases that other tests meet on a worn server only by chance, or not at all.
func TestWornServer(t *testing.T) {
	t.Parallel()
	s := postgrestest.StartWorn(t, postgres.Wear{Transactions: 1, OIDs: 1}, nil)
	own, client := leader(t, s, "turkish")
	postgrestest.Exec(t, client, "CREATE TABLE t (id int PRIMARY KEY, note text)")

	t.Run("the server is worn", func(t *testing.T) {
		for _, condition := range []string{
			"upper('i') <> 'I'", "1::money::text ~ '￥'", "pg_describe_object('pg_class'::regclass, 't'::regclass, 0) !~ 'table'",
			"pg_current_xact_id() BETWEEN (7::bigint << 32)::text::xid8 AND ((7::bigint << 32) + 10000)::text::xid8", "'t'::regclass::oid < 30000",
			"EXISTS (SELECT FROM pg_type WHERE age(xmin) < -1e9) AND EXISTS (SELECT FROM pg_type WHERE age(xmin) BETWEEN 1e9 AND 2e9)",
		} {
			if !query[bool](t, client, "SELECT "+condition) {
				t.Errorf("false: %s", condition)
			}
		}
	})
	t.Run("no frozen row is new", func(t *testing.T) {
		if n := query[int](t, own, "SELECT count(*) FROM pg_type t WHERE t.oid < 16384 AND t.xmin::text::bigint > 1e6 AND quorate.row_age(t.xmin) <= 0"); n > 0 {
			t.Errorf("%d built-in types pass for new ones", n)
		}
		postgrestest.Exec(t, client, "BEGIN; SELECT pg_current_xact_id(); SAVEPOINT s; CREATE TYPE young AS ()")
		defer postgrestest.Exec(t, client, "ROLLBACK")
		if age := query[int](t, client, "SELECT quorate.row_age(t.xmin) FROM pg_type t WHERE t.typname = 'young'"); age > 0 {
			t.Errorf("a row of a subtransaction has the age %d", age)
		}
	})
	t.Run("a notice does not fail a write in another encoding", func(t *testing.T) {
		cfg := client.Config()
		cfg.RuntimeParams["client_encoding"], cfg.RuntimeParams["quorate.announced"] = "LATIN1", "0"
		latin, err := pgx.ConnectConfig(ctx(t), cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer latin.Close(ctx(t))
		postgrestest.Exec(t, latin, "INSERT INTO t VALUES (1, 'gr\xf6\xdfer')", "BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT pg_current_xact_id(); CREATE TABLE u (); DELETE FROM u; COMMIT")
		if got := query[string](t, client, "SELECT note FROM t"); got != "größer" || latin.PgConn().ParameterStatus("client_encoding") != "LATIN1" {
			t.Errorf("the row has %q, and the client's encoding is %s", got, latin.PgConn().ParameterStatus("client_encoding"))
		}
	})
	t.Run("a warning does not fail a statement in another encoding", func(t *testing.T) {
		postgrestest.Exec(t, client, "CREATE FUNCTION price() RETURNS void LANGUAGE plpgsql AS $$ BEGIN PERFORM '€', quorate.tell_client(true, 'second', ''); END $$")
		var warnings []string
		cfg := client.Config()
		cfg.RuntimeParams["client_encoding"] = "LATIN1"
		cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) { warnings = append(warnings, n.Message) }
		latin, err := pgx.ConnectConfig(ctx(t), cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer latin.Close(ctx(t))
		postgrestest.Exec(t, latin, "SELECT quorate.tell_client(true, 'first', '')", "SELECT price()")
		if !slices.Equal(warnings, []string{"first"}) {
			t.Errorf("the client has got the warnings %q, want only the one whose context fits its encoding", warnings)
		}
	})
	t.Run("an owner disables all triggers in a block", func(t *testing.T) {
		postgrestest.Exec(t, client, "CREATE ROLE owner", "ALTER TABLE t OWNER TO owner", "SET ROLE owner; DO $$ BEGIN ALTER TABLE t DISABLE TRIGGER ALL; END $$; RESET ROLE")
	})
	t.Run("statements in Turkish", func(t *testing.T) { statementsInAnyLocale(t, own, client) })
	t.Run("statements where only ASCII has letters", func(t *testing.T) {
		postgrestest.Exec(t, postgrestest.Connect(t, s, "postgres"), "CREATE DATABASE ascii TEMPLATE template0 LOCALE 'C'")
		own := sidecarTo(t, s, "ascii")
		if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
			t.Fatal(err)
		}
		postgrestest.Exec(t, own, "SELECT pg_create_logical_replication_slot('probe_ascii', 'test_decoding')")
		open(t, own, 1)
		statementsInAnyLocale(t, own, postgrestest.Connect(t, s, "ascii"))
	})
}

func statementsInAnyLocale(t *testing.T, own, client *pgx.Conn) {
	captured(t, own)
	long := "$" + strings.Repeat("tag", 30) + "$"
	batch := []string{
		"create function 採番() returns int language plpgsql immutable as $本体$ begin return current_setting('app.n'); end $本体$",
		"CREATE FUNCTION atomic_ı(終end int) RETURNS int BEGIN ATOMIC SELECT 終end; SELECT 2; END",
		"create table 表as (名$a$ int, 列e text)",
		"comment on table 表as is " + long + ";" + long,
		"create unique index on 表as (名$a$)",
	}
	postgrestest.Exec(t, client, strings.Join(batch, "; "))
	got := statements(t, captured(t, own))
	if len(got) != len(batch) || !slices.Equal(got[:4], batch[:4]) {
		t.Errorf("captured %q, want %q", got, batch)
	}
	postgrestest.Exec(t, client, "CREATE FUNCTION ID_OF(n int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN n + 採番(); END'",
		"CREATE FUNCTION outermost(n int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN ID_OF(n); END'")
	refused(t, client, "0A000", "CREATE INDEX ON 表as (outermost(名$a$))") // it depends on a setting
}

// TestOpeningIsProved: an opening fails if clients could not write afterwards.
func TestOpeningIsProved(t *testing.T) {
	t.Parallel()
	for name, sabotage := range map[string]string{
		"the row is dropped": "UPDATE pg_proc SET prosrc = 'BEGIN RETURN NULL; END' WHERE oid = 'quorate.admit'::regproc",
		"the fence refuses":  "UPDATE pg_proc SET prosrc = 'BEGIN RAISE read_only_sql_transaction; END' WHERE oid = 'quorate_fence.fence'::regproc",
	} {
		t.Run(name, func(t *testing.T) {
			_, own := installed(t)
			postgrestest.Exec(t, own, sabotage)
			if err := catalog.OpenFence(ctx(t), own, "main", 1, 1); err == nil {
				t.Error("the fence is said to be open")
			}
		})
	}
}
