package catalog_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/test/skip"
)

// contents are what an application may have in a schema, which stands for %[1]s. Each comes with
// changes that a transaction leaves uncommitted.
var contents = []struct{ make, change string }{
	{"CREATE TABLE %[1]s.keyed (id serial PRIMARY KEY)", "INSERT INTO %[1]s.keyed DEFAULT VALUES; ALTER TABLE %[1]s.keyed ADD v int"},
	{"CREATE TABLE %[1]s.keyless (v int)", "ALTER TABLE %[1]s.keyless ADD PRIMARY KEY (v)"},
	{"CREATE UNLOGGED TABLE %[1]s.unlogged (v int)", "DROP TABLE %[1]s.unlogged"},
	{"CREATE TABLE %[1]s.parts (id int) PARTITION BY RANGE (id); CREATE TABLE %[1]s.part PARTITION OF %[1]s.parts DEFAULT", "TRUNCATE %[1]s.parts"},
	{"CREATE TABLE %[1]s.indexed (id int PRIMARY KEY, v text); CREATE INDEX ON %[1]s.indexed (lower(v))", "CREATE INDEX ON %[1]s.indexed (v)"},
	{"CREATE TABLE %[1]s.computed (id int PRIMARY KEY, v text GENERATED ALWAYS AS (public.label(id)) STORED)", "ALTER TABLE %[1]s.computed RENAME TO renamed"},
	{"CREATE TABLE %[1]s.generated_key (v int, id int GENERATED ALWAYS AS (v + 1) STORED PRIMARY KEY)", "COMMENT ON TABLE %[1]s.generated_key IS 'changed'"},
	{"CREATE TABLE %[1]s.nothing (v int); ALTER TABLE %[1]s.nothing REPLICA IDENTITY NOTHING", "GRANT SELECT ON %[1]s.nothing TO PUBLIC"},
	{"CREATE MATERIALIZED VIEW %[1]s.summary AS SELECT 1 AS one", "DROP MATERIALIZED VIEW %[1]s.summary"},
	{"CREATE TYPE %[1]s.mood AS ENUM ('ok'); CREATE TABLE %[1]s.moods (m %[1]s.mood)", "CREATE TABLE %[1]s.more_moods (m %[1]s.mood)"},
	{"CREATE EVENT TRIGGER %[1]s_audit ON ddl_command_end EXECUTE FUNCTION public.audit(); ALTER EVENT TRIGGER %[1]s_audit ENABLE ALWAYS",
		"ALTER EVENT TRIGGER %[1]s_audit ENABLE REPLICA"},
}

// transactionsUsed returns how many transaction ids the server assigns while f runs.
func transactionsUsed(t *testing.T, own *pgx.Conn, f func()) int64 {
	t.Helper()
	const next = "SELECT pg_current_xact_id()::text::bigint"
	before := query[int64](t, own, next)
	f()
	return query[int64](t, own, next) - before - 1
}

// mustOnlyRead fails the test unless a start of the sidecar leaves the database as it is, and waits
// for no lock, that of other installations included.
func mustOnlyRead(t *testing.T, s *postgres.Server, own *pgx.Conn, shards ...catalog.Placed) {
	t.Helper()
	other := postgrestest.Connect(t, s, own.Config().Database)
	defer other.Close(ctx(t))
	postgrestest.Exec(t, other, "SELECT pg_advisory_lock(x'71756f72617465'::bigint)")
	defer postgrestest.Exec(t, other, "SELECT pg_advisory_unlock_all()")
	postgrestest.Exec(t, own, "SET lock_timeout = '1s'")
	defer postgrestest.Exec(t, own, "RESET lock_timeout")
	used := transactionsUsed(t, own, func() {
		err := errors.Join(catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}), catalog.PlaceShards(ctx(t), own, shards))
		if err != nil {
			t.Errorf("the second installation: %v", err)
		}
	})
	if used != 0 {
		t.Errorf("the second installation used %d transaction ids", used)
	}
}

// A sidecar starts while clients hold their locks in a COMMIT that waits for it. Each round
// gets a database with other contents and shards.
func TestSecondInstallOnlyReads(t *testing.T) {
	skip.Unless(t, skip.Quick)
	t.Parallel()
	s := postgrestest.Start(t, map[string]string{"autovacuum": "off"}) // ANALYZE takes transaction ids
	admin := postgrestest.Connect(t, s, "postgres")
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	for n, level := range []int{catalog.LevelMin, catalog.LevelMax, catalog.LevelMax, catalog.LevelMin} {
		t.Run(fmt.Sprintf("level_%d_%d", level, n), func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, uint64(n)))
			chosen := func() bool { return n == 1 || r.IntN(2) == 0 }
			database := fmt.Sprintf("level_%d_%d", level, n)
			postgrestest.Exec(t, admin, "CREATE DATABASE "+database)
			client := postgrestest.Connect(t, s, database)
			postgrestest.Exec(t, client, "CREATE SCHEMA eu", "CREATE SCHEMA us",
				"CREATE FUNCTION audit() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END'",
				"CREATE FUNCTION label(int) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1; END'")
			if chosen() {
				postgrestest.Exec(t, client, "CREATE EXTENSION lo")
			}
			var later, changes []string
			for _, schema := range []string{"public", "eu", "us"} {
				for _, c := range contents {
					if !chosen() {
						continue
					}
					if made := fmt.Sprintf(c.make, schema); r.IntN(2) == 0 {
						postgrestest.Exec(t, client, made)
					} else {
						later = append(later, made)
					}
					if schema != "us" { // which may get a log of its own
						changes = append(changes, fmt.Sprintf(c.change, schema))
					}
				}
			}

			own := sidecarTo(t, s, database)
			if n%2 == 0 { // the sidecar's role is a superuser
				own = postgrestest.Connect(t, s, database)
			}
			if err := errors.Join(catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: level}), catalog.WriteIncarnation(ctx(t), own, 7)); err != nil {
				t.Fatal(err)
			}
			mustOnlyRead(t, s, own) // with a closed fence

			open(t, own, 1)
			var shards []catalog.Placed
			if chosen() {
				shards = []catalog.Placed{eu, us}
				place(t, own, shards...)
				openGate(t, own, eu, 1, 0)
				openGate(t, own, us, 1, 0)
			}
			postgrestest.Exec(t, client, later...)
			if shards != nil {
				shards[1] = apart(us)
				place(t, own, shards[1])
			}
			if err := catalog.Publish(ctx(t), own, catalog.State{Shard: "main", Region: "r1", Applied: 5}); err != nil {
				t.Fatal(err)
			}
			postgrestest.Exec(t, client, "CREATE TEMP TABLE mine (v int)", "BEGIN", "TABLE quorate.status", "CREATE TABLE uncommitted (v int)")
			postgrestest.Exec(t, client, changes...)
			postgrestest.Exec(t, client, `DO $$ DECLARE t regclass; BEGIN
				FOR t IN SELECT tgrelid FROM pg_trigger WHERE tgname = 'quorate_fence' LOOP EXECUTE format('LOCK TABLE %s', t); END LOOP; END $$`)
			mustOnlyRead(t, s, own, shards...)
		})
	}
}

// installation describes what Install maintains, without OIDs.
const installation = `SELECT string_agg(x, E'\n' ORDER BY x) FROM (
	SELECT format('event trigger %s %s', evtname, evtenabled) FROM pg_event_trigger
	UNION ALL SELECT format('trigger %s %s %s %s %s %s', tgrelid::regclass, tgname, tgfoid::regproc, tgenabled, tgisinternal, tgnargs) FROM pg_trigger
	UNION ALL SELECT format('relation %s %s %s %s', oid::regclass, relreplident, relowner::regrole, ARRAY(SELECT unnest(relacl)::text ORDER BY 1)) FROM pg_class
		WHERE oid >= 16384 AND relkind IN ('r', 'p', 'v')
	UNION ALL SELECT format('function %s %s %s %s %s', oid::regprocedure, proowner::regrole, prosecdef, ARRAY(SELECT unnest(proacl)::text ORDER BY 1), hashtext(prosrc)) FROM pg_proc WHERE oid >= 16320
	UNION ALL SELECT format('schema %s %s', nspname, nspowner::regrole) FROM pg_namespace WHERE nspname ~ '^quorate'
	UNION ALL SELECT format('publication %s', to_jsonb(p) - 'oid') FROM pg_publication p
	UNION ALL SELECT format('%s depends on %s', pg_describe_object(classid, objid, 0), pg_describe_object(refclassid, refobjid, 0)) FROM pg_depend
		WHERE classid IN ('pg_publication'::regclass, 'pg_event_trigger'::regclass) OR objid = 'quorate_fence.fence()'::regprocedure
		   OR 'pg_extension'::regclass IN (classid, refclassid)
	UNION ALL SELECT format('privileges of %s in dumps', pg_describe_object(classoid, objoid, objsubid)) FROM quorate.dumped_privileges
	UNION ALL SELECT format('opened %s', pg_sequence_last_value('quorate.opened') = quorate.started())
	UNION ALL SELECT format('reached %s', pg_sequence_last_value('quorate.reached'))) s (x)`

// Install reads before it writes, and must find each thing that it is able to mend.
func TestInstallMends(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, map[string]string{"autovacuum": "off"})
	own := sidecar(t, s)
	postgrestest.Exec(t, own, "CREATE ROLE former", "CREATE EXTENSION lo", "CREATE SCHEMA eu",
		"CREATE FUNCTION audit() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END'",
		"CREATE FUNCTION label(int) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1; END'")
	for _, c := range contents {
		postgrestest.Exec(t, own, fmt.Sprintf(c.make, "public"))
	}
	start := func(t *testing.T) {
		t.Helper()
		if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
			t.Fatal(err)
		}
		place(t, own, eu)
	}
	start(t)
	open(t, own, 1)
	if err := catalog.Publish(ctx(t), own, catalog.State{Shard: "main", Region: "r1", Applied: 5}); err != nil {
		t.Fatal(err)
	}
	want := query[string](t, own, installation)

	const release = "DELETE FROM pg_depend WHERE refclassid = 'pg_extension'::regclass AND classid = "
	const emptied = "() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'"
	for _, damage := range []struct {
		name, sql string
		replaces  bool // all functions and views
	}{
		{"event trigger missing", release + `'pg_event_trigger'::regclass; DROP EVENT TRIGGER "!quorate_ddl_drop"`, true},
		{"event trigger disabled", `ALTER EVENT TRIGGER "~quorate_number_types" DISABLE`, true},
		{"view of a former superuser", "ALTER ROLE former SUPERUSER; ALTER VIEW quorate.standing OWNER TO former; ALTER ROLE former NOSUPERUSER", true},
		{"function of a former superuser", "ALTER FUNCTION quorate.refuse(text, text) OWNER TO former", false},
		{"schema of another role", "ALTER SCHEMA quorate OWNER TO former", false},
		{"right on a table", "REVOKE DELETE ON quorate.act FROM sidecar", false},
		{"right on a function", "REVOKE ALL ON FUNCTION quorate.note_reached(bigint) FROM sidecar", false},
		{"guard of a template", "CREATE FUNCTION pg_catalog.quorate_guard_writes" + emptied, false},
		{"publication missing", release + "'pg_publication'::regclass; DROP PUBLICATION quorate", false},
		{"publication changed", "UPDATE pg_publication SET pubupdate = false", false},
		{"publication in dumps", release + "'pg_publication'::regclass", false},
		{"fence missing", "DROP TRIGGER quorate_fence ON keyed", false},
		{"fence disabled", "UPDATE pg_trigger SET tgenabled = 'D' WHERE tgrelid = 'part'::regclass", false},
		{"fence without its argument", "UPDATE pg_trigger SET tgnargs = 0, tgargs = '' WHERE tgrelid = 'computed'::regclass", false},
		{"function of the fence", "CREATE OR REPLACE FUNCTION quorate_fence.fence" + emptied, false},
		{"function of a gate", "CREATE OR REPLACE FUNCTION quorate_fence.fence_2" + emptied, false},
		{"function with the caller's rights", "ALTER FUNCTION quorate.pass(text, oid) SECURITY INVOKER", false},
		{"function missing", release + "'pg_proc'::regclass AND deptype = 'i'; DROP FUNCTION quorate.tell_id()", false},
		{"schemas in dumps", "SELECT quorate.before_pg_upgrade()", false},
		{"relations in dumps", release + "'pg_class'::regclass", false},
		{"privileges in dumps", "DELETE FROM pg_init_privs WHERE objoid = 'quorate.status'::regclass", false},
		{"dependency of the fence", "DELETE FROM pg_depend WHERE refobjid = 'quorate.opened'::regclass AND classid = 'pg_proc'::regclass", false},
		{"replica identity", "UPDATE pg_class SET relreplident = 'd' WHERE oid = 'keyless'::regclass", false},
		{"wrappers", "SELECT quorate.unwrap_builtins()", false},
		{"trigger function of lo", "UPDATE pg_proc SET prosrc = 'lo_manage', probin = '$libdir/lo' WHERE proname = 'lo_manage'", false},
		{"sequences", "SELECT setval('quorate.opened', 1), setval('quorate.reached', 99)", false},
	} {
		t.Run(strings.ReplaceAll(damage.name, " ", "_"), func(t *testing.T) {
			postgrestest.Exec(t, own, "SET LOCAL quorate.bookkeeping = on; "+damage.sql)
			if query[string](t, own, installation) == want {
				t.Fatal("the description does not show the damage")
			}
			if !damage.replaces { // then it needs no lock on a view
				reader := postgrestest.Connect(t, s, "postgres")
				postgrestest.Exec(t, reader, "BEGIN", "TABLE quorate.status")
			}
			start(t)
			if got := query[string](t, own, installation); got != want {
				t.Fatalf("not mended:\n%s", differences(want, got))
			}
			mustOnlyRead(t, s, own, eu)
		})
	}
}

func BenchmarkSecondInstall(b *testing.B) {
	own := postgrestest.Connect(b, postgrestest.Start(b, map[string]string{"max_locks_per_transaction": "1024"}), "postgres")
	kinds := []string{"(id int PRIMARY KEY)", "(v int)", "(id int PRIMARY KEY, v int GENERATED ALWAYS AS (id + 1) STORED)"}
	var tables []string
	for i := range 10_000 {
		tables = append(tables, fmt.Sprintf("CREATE TABLE t%d %s", i, kinds[i%len(kinds)]))
	}
	for some := range slices.Chunk(tables, 500) {
		postgrestest.Exec(b, own, strings.Join(some, ";"))
	}
	install := func() {
		if err := catalog.Install(b.Context(), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
			b.Fatal(err)
		}
	}
	install()
	before := processorTime(b, own.PgConn().PID())
	for b.Loop() {
		install()
	}
	b.ReportMetric(float64((processorTime(b, own.PgConn().PID())-before).Milliseconds())/float64(b.N), "server-ms/op")
}
