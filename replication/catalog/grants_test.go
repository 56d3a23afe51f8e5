package catalog_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/preflight"
)

// ownPrivileges describes who may use Quorate's objects, without the owners.
const ownPrivileges = `SELECT string_agg(line, E'\n' ORDER BY line) FROM (
		SELECT oid::regclass::text, relowner, relacl FROM pg_class WHERE relnamespace = 'quorate'::regnamespace
		UNION ALL SELECT oid::regprocedure::text, proowner, coalesce(proacl, acldefault('f', proowner)) FROM pg_proc WHERE oid::regproc::text LIKE 'quorate%' AND oid >= 16384
		UNION ALL SELECT nspname, nspowner, nspacl FROM pg_namespace WHERE nspname LIKE 'quorate%') o (name, owner, acl),
	aclexplode(CASE WHEN cardinality(acl) > 0 THEN acl END) a, concat_ws(' ', name, a.grantee::regrole, a.privilege_type) line WHERE a.grantee <> owner`

// closedToClients lists the functions and relations that a client lacks, although a function names them that runs with
// its rights: one of the manual, a trigger's, a wrapper, or one that these or a view call. So it covers rare branches too.
const closedToClients = `WITH RECURSIVE text (body) AS (
		SELECT 'quorate.applied_slot( quorate.leader( quorate.outcome( quorate.read_after( quorate.shard_of( quorate.trace( quorate.transaction_id(' COLLATE "C"
		UNION SELECT coalesce(pg_get_function_sqlbody(p.oid), p.prosrc) FROM pg_proc p WHERE NOT p.prosecdef AND (p.pronamespace::regnamespace::text IN ('quorate_fence', 'pg_quorate_slots') OR p.oid BETWEEN 16320 AND 16383)
		UNION SELECT m[1] FROM pg_class c, regexp_matches(pg_get_viewdef(c.oid), '(quorate\.\w+\()', 'g') m WHERE c.relkind = 'v' AND c.oid >= 16384 AND has_table_privilege('owner', c.oid, 'SELECT')
		UNION SELECT p.prosrc FROM text t, regexp_matches(t.body, 'quorate\.(\w+)\(', 'g') m
		  JOIN pg_proc p ON p.proname = m[1]::name AND p.pronamespace = 'quorate'::regnamespace AND NOT p.prosecdef)
	SELECT ARRAY(SELECT DISTINCT m[1] FROM text t, regexp_matches(t.body, 'quorate\.(\w+)\(', 'g') m
		  JOIN pg_proc p ON p.proname = m[1]::name AND p.pronamespace = 'quorate'::regnamespace WHERE NOT has_function_privilege('owner', p.oid, 'EXECUTE')
		UNION SELECT m[1] FROM text t, regexp_matches(t.body, '(?:(?:FROM|JOIN|,) |pg_sequence_last_value\('')(quorate\.\w+)\M(?!\()', 'g') m
		 WHERE NOT has_table_privilege('owner', to_regclass(m[1]), 'SELECT'))`

func TestPrivilegesAreQuoratesOwn(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	postgrestest.Exec(t, postgrestest.Connect(t, s, "postgres"), "CREATE ROLE owner", "CREATE ROLE watcher", "CREATE DATABASE hardened OWNER owner")
	usual, own := sidecar(t, s), sidecarTo(t, s, "hardened")
	postgrestest.Exec(t, own, "ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC", "ALTER DEFAULT PRIVILEGES GRANT EXECUTE ON FUNCTIONS TO owner WITH GRANT OPTION",
		"ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO owner", "ALTER DEFAULT PRIVILEGES GRANT ALL ON SEQUENCES TO PUBLIC", "ALTER DEFAULT PRIVILEGES GRANT CREATE ON SCHEMAS TO owner")
	install := func(t *testing.T, conn *pgx.Conn) {
		t.Helper()
		if err := catalog.Install(ctx(t), conn, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
			t.Fatal(err)
		}
	}
	requireUsual := func(t *testing.T) {
		t.Helper()
		if want, got := query[string](t, usual, ownPrivileges), query[string](t, own, ownPrivileges); got != want {
			t.Fatalf("the privileges differ from those without default privileges:\n%.2000s", differences(want, got))
		}
	}
	client := postgrestest.Connect(t, s, "hardened")
	postgrestest.Exec(t, client, "SET ROLE owner", "CREATE SCHEMA eu", "CREATE TABLE eu.orders (id serial PRIMARY KEY)")
	install(t, usual)
	install(t, own)
	open(t, own, 1)
	requireUsual(t)
	manual, err := os.ReadFile("../../docs/reference/sql.md")
	if err != nil {
		t.Fatal(err)
	}
	const closedViews = `SELECT coalesce(string_agg(relname, ' '), '') FROM pg_class WHERE relnamespace = 'quorate'::regnamespace AND relkind = 'v'
		AND strpos($1, '### quorate.' || relname || E'\n') > 0 AND NOT has_table_privilege('watcher', oid, 'SELECT')`
	if got := query[string](t, own, closedViews, string(manual)); got != "history" {
		t.Errorf("of the manual's views an ordinary role cannot read %q, want only history", got)
	}
	rounds := 0
	work := func(t *testing.T) {
		t.Helper()
		rounds++
		postgrestest.Exec(t, client, "BEGIN ISOLATION LEVEL REPEATABLE READ; INSERT INTO eu.orders DEFAULT VALUES; COMMIT", "TRUNCATE eu.orders",
			fmt.Sprintf("ALTER TABLE eu.orders ADD c%d int", rounds), "CREATE TABLE gone (id int); INSERT INTO gone VALUES (1); CREATE INDEX ON gone (id); DROP TABLE gone",
			"CREATE TEMP TABLE draft () ON COMMIT DROP", "SELECT quorate.leader(), quorate.applied_slot(), quorate.shard_of('eu.orders') FROM quorate.shards")
		if closed := query[[]string](t, own, closedToClients); len(closed) > 0 {
			t.Errorf("clients need %v: add them to objects/grants.sql, or let their callers run as their owner", closed)
		}
	}
	work(t)

	t.Run("doctor and a start", func(t *testing.T) {
		postgrestest.Exec(t, own, "SET LOCAL quorate.bookkeeping = on; REVOKE ALL ON FUNCTION quorate.pass FROM PUBLIC; GRANT UPDATE ON quorate.open TO owner; GRANT SELECT ON quorate.history TO watcher")
		problems, err := preflight.Hazards(ctx(t), own)
		if err != nil || len(problems) != 1 || !problems[0].Fatal ||
			!strings.HasSuffix(problems[0].Text, "PUBLIC lacks EXECUTE on quorate.pass(pg_catalog.text,pg_catalog.oid); owner has UPDATE on quorate.open") {
			t.Errorf("the hazards are %v, %v", problems, err)
		}
		refused(t, own, "42501", "SET LOCAL quorate.bookkeeping = on; SELECT quorate.try_fence()")
		install(t, own)
		if !query[bool](t, own, "SELECT has_table_privilege('watcher', 'quorate.history', 'SELECT')") {
			t.Error("the role that an operator has allowed to read the history may not")
		}
		postgrestest.Exec(t, own, "SET LOCAL quorate.bookkeeping = on; REVOKE ALL ON quorate.history FROM watcher")
		requireUsual(t)
	})

	t.Run("no installation without a trial", func(t *testing.T) {
		postgrestest.Exec(t, usual, "SET LOCAL quorate.bookkeeping = on; REVOKE EXECUTE ON FUNCTION pg_catalog.to_regclass FROM PUBLIC; DELETE FROM quorate.fact_term")
		err := catalog.Install(ctx(t), usual, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax})
		if err == nil || !strings.Contains(err.Error(), "to_regclass") || !strings.Contains(err.Error(), "SQLSTATE 42501") {
			t.Errorf("no client can write, and Install returns %v", err)
		}
	})

	t.Run("tools find no table", func(t *testing.T) {
		const listed = `SELECT ARRAY(SELECT table_name::text FROM information_schema.tables WHERE table_schema LIKE 'quorate%' AND table_type = 'BASE TABLE'
			UNION ALL SELECT sequence_name::text FROM information_schema.sequences WHERE sequence_schema LIKE 'quorate%')`
		work(t)
		place(t, own, eu)
		openGate(t, own, eu, 1, 0)
		work(t)
		if found := query[[]string](t, client, listed); len(found) > 0 {
			t.Errorf("the owner finds %v", found)
		}
	})

	t.Run("a superuser truncates none", func(t *testing.T) {
		cleaner := postgrestest.Connect(t, s, "hardened")
		for _, table := range query[[]string](t, own, "SELECT array_agg('quorate.' || tablename) FROM pg_tables WHERE schemaname = 'quorate'") {
			refused(t, cleaner, "0A000", "SET session_replication_role = replica; TRUNCATE eu.orders, "+table+" RESTART IDENTITY CASCADE")
		}
		work(t)
	})

	t.Run("a superuser deletes from none that has the region's state", func(t *testing.T) {
		cleaner := postgrestest.Connect(t, s, "hardened")
		postgrestest.Exec(t, cleaner, "SET session_replication_role = replica",
			"CREATE FUNCTION pg_temp.clean(t text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'DELETE FROM ' || t; END $$")
		// The server itself refuses the logged tables that have no replica identity.
		logged := query[[]string](t, own, `SELECT array_agg(oid::regclass::text) FROM pg_class WHERE relnamespace = 'quorate'::regnamespace AND relkind = 'r'
			AND relpersistence = 'p' AND (relreplident = 'f' OR pg_get_replica_identity_index(oid) IS NOT NULL)`)
		for _, table := range append(logged, "quorate.open", "quorate.gate_2") {
			refused(t, cleaner, "0A000", "DELETE FROM "+table)
			refused(t, cleaner, "0A000", "SELECT pg_temp.clean('"+table+"')")
		}
		work(t)
	})
}
