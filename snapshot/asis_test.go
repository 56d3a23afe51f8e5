package snapshot

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// judged is a database with rows that the server would refuse, or change, if a client
// wrote them now.
const judged = `
CREATE ROLE judge LOGIN CREATEDB PASSWORD 'secret'; CREATE ROLE bench; GRANT bench TO judge WITH ADMIN OPTION;
CREATE SCHEMA app AUTHORIZATION judge;
ALTER ROLE judge SET search_path = app, public;
CREATE EXTENSION hstore SCHEMA app VERSION '1.6';
CREATE EXTENSION isn;
CREATE EXTENSION unaccent SCHEMA app;
CREATE TABLE ddl_log (n int GENERATED ALWAYS AS IDENTITY, tag text);
CREATE FUNCTION log_ddl() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.ddl_log (tag) VALUES (tg_tag); END';
CREATE EVENT TRIGGER log_ddl ON ddl_command_end EXECUTE FUNCTION log_ddl();
ALTER EVENT TRIGGER log_ddl ENABLE ALWAYS;

-- CHECKs and domains that look at other rows and at the time.
CREATE TABLE z_kind (id int PRIMARY KEY); INSERT INTO z_kind VALUES (1);
CREATE FUNCTION kind_known(k int) RETURNS boolean LANGUAGE sql STABLE AS 'SELECT EXISTS (SELECT FROM public.z_kind WHERE id = k)';
CREATE TABLE a_thing (id int PRIMARY KEY, kind int CHECK (kind_known(kind))); INSERT INTO a_thing VALUES (1, 1), (2, 1);
DELETE FROM z_kind;
CREATE DOMAIN soon AS timestamptz CHECK (value > now());
CREATE TABLE promo (id int PRIMARY KEY, until timestamptz CHECK (until > now()), again soon, more soon[]);
INSERT INTO promo VALUES (1, clock_timestamp() + interval '300 ms', clock_timestamp() + interval '300 ms', ARRAY[clock_timestamp() + interval '300 ms']);
CREATE TABLE older (id int, n int); INSERT INTO older VALUES (1, -1); ALTER TABLE older ADD CONSTRAINT later CHECK (n > 0) NOT VALID;

-- Functions that are immutable in name only, and name others without a schema. From
-- PostgreSQL 17 on no index can be made with these, but they can be changed later, as
-- happens below.
SET search_path = app, public;
CREATE FUNCTION app.plain(t text) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT lower(app.unaccent(t))';
CREATE FUNCTION app.half(n int) RETURNS int LANGUAGE plpgsql IMMUTABLE SET work_mem = '1MB' AS 'BEGIN RETURN app.helper(n) / 2; END';
CREATE FUNCTION app.helper(n int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT n + 1';
CREATE FUNCTION public.day_of(t timestamptz) RETURNS date LANGUAGE sql IMMUTABLE AS 'SELECT t::date';
CREATE TABLE person (id int PRIMARY KEY, name text, plain text GENERATED ALWAYS AS (plain(name)) STORED);
CREATE UNIQUE INDEX person_plain ON person (plain(name)); CREATE INDEX person_half ON person (half(id)) WHERE helper(id) > 0;
INSERT INTO person VALUES (1, 'Zoë'), (2, 'Ann');
SET TimeZone = 'Pacific/Kiritimati';
CREATE TABLE public.booking (id int PRIMARY KEY, at timestamptz, day date GENERATED ALWAYS AS (public.day_of(at)) STORED) PARTITION BY HASH (id);
CREATE TABLE public.booking_0 PARTITION OF public.booking FOR VALUES WITH (MODULUS 1, REMAINDER 0);
INSERT INTO public.booking VALUES (1, '2025-01-01 22:00');
CREATE TABLE public.daily (at timestamptz) PARTITION BY RANGE (public.day_of(at));
CREATE TABLE public.daily_1 PARTITION OF public.daily FOR VALUES FROM ('2025-01-01') TO ('2025-01-02');
INSERT INTO public.daily VALUES ('2025-01-01 01:00');
RESET TimeZone; RESET search_path;

-- The function finds its row by an index, which must be built before this one.
CREATE TABLE factor (id int PRIMARY KEY, by int); INSERT INTO factor VALUES (1, 2);
CREATE FUNCTION scaled(n int) RETURNS int LANGUAGE plpgsql IMMUTABLE SET enable_seqscan = off AS
	'DECLARE result int; BEGIN SELECT by * n INTO STRICT result FROM public.factor WHERE id = 1; RETURN result; END';
CREATE TABLE measure (n int); INSERT INTO measure SELECT generate_series(1, 5000); CREATE INDEX ON measure (scaled(n));

-- Triggers that write or refuse, and a reference that was never looked at.
CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE EXCEPTION ''refused''; END';
CREATE TRIGGER refuse BEFORE INSERT OR UPDATE ON a_thing FOR EACH ROW EXECUTE FUNCTION refuse(); ALTER TABLE a_thing ENABLE ALWAYS TRIGGER refuse;
CREATE TABLE orphan (id int REFERENCES z_kind); SET session_replication_role = replica; INSERT INTO orphan VALUES (9); RESET session_replication_role;

-- Materialized views whose queries give something else by now, or nothing at all.
CREATE MATERIALIZED VIEW made AS SELECT clock_timestamp() AS at, current_setting('app.of', true) AS of;
CREATE UNIQUE INDEX ON made (at);
CREATE FUNCTION app.count_people() RETURNS bigint LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT count(*) FROM app.person); END';
SET search_path = app, public; CREATE MATERIALIZED VIEW people AS SELECT count_people() AS n, 'person'::regclass AS t;
CREATE OR REPLACE FUNCTION app.count_people() RETURNS bigint LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT count(*) FROM person); END';
CREATE OR REPLACE FUNCTION app.plain(t text) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT lower(unaccent(t))';
CREATE OR REPLACE FUNCTION app.half(n int) RETURNS int LANGUAGE plpgsql IMMUTABLE SET work_mem = '1MB' AS 'BEGIN RETURN helper(n) / 2; END';
RESET search_path;
CREATE MATERIALIZED VIEW empty AS SELECT 1 / 0 AS x WITH NO DATA;

-- Values that name objects, and types without a binary form.
CREATE DOMAIN kind_of AS regtype; CREATE TYPE names AS (r regclass, f regprocedure); CREATE TYPE span AS RANGE (subtype = regclass);
CREATE TABLE audit (id int PRIMARY KEY, rel regclass, idx regclass, rels regclass[], k kind_of, b names, s span, who regrole, book isbn13, rights aclitem[], price money, note text);
INSERT INTO audit VALUES (1, 'a_thing', 'app.person_plain', ARRAY['orphan', NULL]::regclass[], 'names', ('promo', 'day_of(timestamptz)'), span('promo', 'promo', '[]'),
	'judge', '978-0-393-04002-9', ARRAY['judge=r/postgres']::aclitem[], 12.34, E'tab\t, \\N and \\.\n'), (2, NULL, NULL, '{}', NULL, NULL, NULL, NULL, NULL, NULL, -0.01, NULL);

-- Empty values whose binary form the server writes, but does not read.
CREATE TABLE searches (id int PRIMARY KEY, q tsquery, qs tsquery[], v int2vector, o oidvector);
SET client_min_messages = error; INSERT INTO searches VALUES (1, to_tsquery('english', 'the'), '{""}', '', ''), (2, 'a & b', '{}', '1 2', '3 4'); RESET client_min_messages;

-- XML that the server makes, but does not parse; in a table that is copied in binary form, and in one that is not.
CREATE TABLE pages AS SELECT xmlelement(NAME a, chr(1)) AS x; CREATE TABLE pages_of AS SELECT x, 'pages'::regclass AS source FROM pages;

-- Times whose text the server does not read.
CREATE TABLE ends (a timestamp(0), b timestamptz(0), c timestamp(0)[], i interval);
INSERT INTO ends SELECT t, t AT TIME ZONE 'UTC', ARRAY[t], interval '-9223372036854775807 us' - interval '1 us' FROM CAST('294276-12-31 23:59:59.999999' AS timestamp) t;

-- Copies of catalogs, with types that refuse to be read.
CREATE TABLE pairs AS SELECT g % 3 AS a, g % 3 AS b FROM generate_series(1, 100) g; CREATE STATISTICS pairs_of ON a, b FROM pairs; ANALYZE pairs;
CREATE TABLE catalogs AS SELECT relname, relpartbound, stxdndistinct, stxddependencies, stxdmcv FROM pg_class, pg_statistic_ext_data WHERE relispartition;

-- Partitions by a hash of an enum, and below them.
CREATE TYPE state AS ENUM ('new', 'paid', 'sent', 'lost', 'back', 'gone', 'kept', 'sold');
CREATE TABLE orders (id int, s state, at date, twice int GENERATED ALWAYS AS (id * 2) STORED, PRIMARY KEY (id, s, at)) PARTITION BY RANGE (at);
CREATE TABLE orders_old PARTITION OF orders FOR VALUES FROM (MINVALUE) TO ('2025-01-01') PARTITION BY HASH (s);
CREATE TABLE orders_old_0 PARTITION OF orders_old FOR VALUES WITH (MODULUS 3, REMAINDER 0);
CREATE TABLE orders_old_1 (at date NOT NULL, twice int GENERATED ALWAYS AS (id * 2) STORED, s state NOT NULL, id int NOT NULL);
ALTER TABLE orders_old ATTACH PARTITION orders_old_1 FOR VALUES WITH (MODULUS 3, REMAINDER 1);
CREATE TABLE orders_old_2 PARTITION OF orders_old FOR VALUES WITH (MODULUS 3, REMAINDER 2);
CREATE TABLE orders_new PARTITION OF orders DEFAULT;
INSERT INTO orders SELECT g, s, CASE WHEN g % 2 = 0 THEN date '2024-01-01' ELSE date '2026-01-01' END FROM generate_series(1, 100) g, unnest(enum_range(NULL::state)) s;

DO 'BEGIN EXECUTE format(''ALTER DATABASE %I OWNER TO judge'', current_database()); END';
ALTER TABLE a_thing OWNER TO judge; GRANT SELECT (id) ON promo TO judge; ALTER DEFAULT PRIVILEGES FOR ROLE judge IN SCHEMA app GRANT SELECT ON TABLES TO PUBLIC;
GRANT SELECT ON made TO judge; ALTER MATERIALIZED VIEW app.people OWNER TO judge;
SELECT pg_sleep(0.4);
`

// TestRowsAreTakenAsTheyAre loads such rows into a new database.
func TestRowsAreTakenAsTheyAre(t *testing.T) {
	src, dst := servers(t)
	postgrestest.NeedICU(t, src)
	admin := postgrestest.Connect(t, src, "postgres")
	db := fmt.Sprintf("judged%d", database.Add(1))
	postgrestest.Exec(t, admin, "CREATE DATABASE "+db+" TEMPLATE template0 ENCODING 'UTF8' LOCALE_PROVIDER icu ICU_LOCALE 'en' LOCALE 'C'",
		"ALTER DATABASE "+db+" SET DateStyle = 'SQL, DMY'", "ALTER DATABASE "+db+" SET extra_float_digits = 0",
		"ALTER DATABASE "+db+" SET lc_monetary = 'C'", "REVOKE CONNECT ON DATABASE "+db+" FROM PUBLIC")
	if _, err := postgrestest.Connect(t, src, db).PgConn().Exec(t.Context(), judged).ReadAll(); err != nil {
		t.Fatal(err)
	}
	other := postgrestest.Connect(t, dst, "postgres")
	postgrestest.Exec(t, other, "SET default_transaction_read_only = off")
	cfg := loadConfig(t, serve(t, &exporter{connString: src.DSN(db)}, 1<<20), dst.DSN(db))
	cfg.Create = func(ctx context.Context, m Manifest) error {
		// So that oids are others than at the source.
		postgrestest.Exec(t, other, "SELECT lo_unlink(lo_create(0)) FROM generate_series(1, 1000)")
		return m.Database.Create(ctx, other, db, "", "")
	}
	cfg.Found = func(ctx context.Context, _ Manifest) error {
		conn := postgrestest.Connect(t, dst, db)
		postgrestest.Exec(t, conn, "SET default_transaction_read_only = off", "CREATE TABLE quorates_own (x int)", "DROP TABLE quorates_own")
		return nil
	}
	m, err := Load(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("notes: %s", strings.Join(m.Notes, "\n"))

	want, got := postgrestest.Connect(t, src, db), postgrestest.Connect(t, dst, db)
	wantRows, gotRows := hashesUnder(t, want, "app, public"), hashesUnder(t, got, "app, public")
	for _, leaf := range []string{"public.orders_old_0", "public.orders_old_1", "public.orders_old_2"} { // a label hashes otherwise in each database
		delete(wantRows, leaf)
		delete(gotRows, leaf)
	}
	compare(t, wantRows, gotRows)
	if a, b := schemaOf(t, src, db), schemaOf(t, dst, db); a != b {
		t.Errorf("schemas differ:\n%s", firstDifference(a, b))
	}
	postgrestest.Exec(t, got, "SET default_transaction_read_only = off")
	for _, query := range []string{
		"SELECT concat_ws(' ', datlocprovider, coalesce(to_jsonb(d)->>'daticulocale', to_jsonb(d)->>'datlocale'), datcollate) FROM pg_database d WHERE datname = current_database()",
		"SELECT concat_ws(' ', pg_get_userbyid(datdba), (SELECT string_agg(a::text, ' ' ORDER BY a::text) FROM unnest(datacl) a)) FROM pg_database WHERE datname = current_database()",
		"SELECT string_agg(concat_ws(' ', pg_get_userbyid(setrole), setconfig), ', ' ORDER BY setrole, setconfig) FROM pg_db_role_setting WHERE setdatabase = (SELECT oid FROM pg_database WHERE datname = current_database())",
		"SELECT concat_ws(' ', rolcanlogin, rolcreatedb, rolpassword, pg_has_role('judge', 'bench', 'USAGE WITH ADMIN OPTION')) FROM pg_authid WHERE rolname = 'judge'",
		"SELECT string_agg(concat_ws(' ', extname, extversion, extnamespace::regnamespace, extowner::regrole), ', ' ORDER BY extname) FROM pg_extension",
		"SELECT string_agg(evtname || evtenabled::text, ' ') FROM pg_event_trigger",
		// By these flags the server finds and checks rows, and only the catalog shows
		// them.
		"SELECT string_agg(concat_ws(' ', oid::regclass, relkind, relispopulated, relispartition, relchecks, relhasindex, relhastriggers, relhasrules), ', ' ORDER BY oid::regclass::text COLLATE pg_catalog.\"C\") FROM pg_class WHERE relkind IN ('r', 'p', 'm') AND relpersistence = 'p' AND oid >= 16384",
		"SELECT string_agg(concat_ws(' ', oid::regprocedure, proconfig), ', ' ORDER BY oid::regprocedure::text COLLATE pg_catalog.\"C\") FROM pg_proc WHERE oid >= 16384",
		"SELECT string_agg(concat_ws(' ', oid::regtype, typnotnull), ', ' ORDER BY oid::regtype::text COLLATE pg_catalog.\"C\") FROM pg_type WHERE typtype = 'd' AND oid >= 16384",
		"SELECT string_agg(concat_ws(' ', conname, contype, convalidated), ', ' ORDER BY conname, contype) FROM pg_constraint WHERE oid >= 16384",
		"SELECT string_agg(s || ' ' || n, ', ' ORDER BY s) FROM (SELECT s, count(*) AS n FROM unnest(enum_range(NULL::public.state)) s JOIN public.orders o USING (s) GROUP BY s) c",
		"SELECT count(*)::text FROM public.orders WHERE s = 'paid'",
		"SELECT string_agg(name, ' ' ORDER BY name) FROM app.person",
	} {
		if w, g := one[string](t, want, query), one[string](t, got, query); w != g {
			t.Errorf("%s:\n%s\nwant\n%s", query, g, w)
		}
	}
	// The suspended constraints and triggers are in force again.
	for _, sql := range []string{
		"INSERT INTO public.promo VALUES (2, now() - interval '1 h')", "INSERT INTO public.promo (id, again) VALUES (2, now() - interval '1 h')",
		"INSERT INTO public.a_thing VALUES (3, 1)", "INSERT INTO public.orphan VALUES (3)", "INSERT INTO public.orders_old_0 VALUES (1, 'new', '2026-01-01')",
		"INSERT INTO public.booking (id, day) VALUES (3, '2025-01-01')", "INSERT INTO public.z_kind VALUES (1), (1)", "SELECT '<a>'::xml",
	} {
		if _, err := got.Exec(t.Context(), sql); err == nil {
			t.Errorf("%s: accepted", sql)
		}
	}
	if unused := one[string](t, got, "SELECT coalesce(string_agg(i::text || ' ' || pg_get_indexdef(i.indexrelid), '; '), '') FROM pg_index i WHERE NOT (indisvalid AND indisready AND indislive)"); unused != "" {
		t.Errorf("indexes are not in use: %s", unused)
	}
}

// TestPlantedFunctionsAreNotCalled: the source resolves names as the application's
// functions do, and a user has created functions there with the names of PostgreSQL's.
func TestPlantedFunctionsAreNotCalled(t *testing.T) {
	src, dst := servers(t)
	from, to := newWritable(t, src, "planted"), newWritable(t, dst, "planted")
	postgrestest.Exec(t, postgrestest.Connect(t, src, "postgres"), "ALTER DATABASE "+from+" SET search_path = public, pg_catalog")
	conn := postgrestest.Connect(t, src, from)
	postgrestest.Exec(t, conn, `CREATE FUNCTION plain(t regclass) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT lower(t::text)'`,
		`CREATE TABLE many (id int, t regclass)`, `CREATE INDEX ON many (plain(t))`, `INSERT INTO many SELECT g, 'many' FROM generate_series(1, 5000) g`)
	const raises = ` LANGUAGE plpgsql AS $$ BEGIN RAISE 'a planted function runs as %', current_user; END $$`
	postgrestest.Exec(t, conn, `CREATE FUNCTION set_config(text, text, bool) RETURNS text`+raises, `CREATE FUNCTION compare(tid, tid) RETURNS bool`+raises,
		`CREATE OPERATOR public.>= (LEFTARG = tid, RIGHTARG = tid, FUNCTION = compare)`, `CREATE OPERATOR public.< (LEFTARG = tid, RIGHTARG = tid, FUNCTION = compare)`)
	m, err := Load(t.Context(), loadConfig(t, serve(t, &exporter{connString: src.DSN(from)}, 64<<10), dst.DSN(to)))
	if err != nil {
		t.Fatal(err)
	}
	if m.Rows != 5000 {
		t.Errorf("%d rows were loaded, want 5000", m.Rows)
	}
}

// The scripts of some extensions go on with the default search_path. It must be the
// database's own.
func TestDefaultSearchPath(t *testing.T) {
	s := postgrestest.Start(t, nil)
	name := newDatabase(t, s, "path")
	postgrestest.Exec(t, postgrestest.Connect(t, s, "postgres"), "ALTER DATABASE "+name+" SET search_path = shop, public")
	l := &loader{cfg: &LoadConfig{ConnString: s.DSN(name)}}
	conn, err := l.connect(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	if got := one[string](t, conn, "SELECT concat(setting, ' ', reset_val) FROM pg_settings WHERE name = 'search_path'"); got != "pg_catalog shop, public" {
		t.Errorf("search_path and its default are %q", got)
	}
}

// pg_cron can be created only in the database that cron.database_name names. An image is
// loaded into another one, which gets that name later.
func TestDatabaseOfCron(t *testing.T) {
	s := postgrestest.Start(t, map[string]string{"cron.database_name": "app"})
	name := newDatabase(t, s, "seed")
	conn := postgrestest.Connect(t, s, name)
	for later, want := range map[string]string{"app": name, "another": "app"} {
		sql := inDatabaseOfCron(later, "CREATE TABLE "+later+" AS SELECT current_setting('cron.database_name') AS name")
		if _, err := conn.PgConn().Exec(t.Context(), sql).ReadAll(); err != nil {
			t.Fatal(err)
		}
		if got := one[string](t, conn, "SELECT name FROM "+later); got != want {
			t.Errorf("%s: the script finds %q, want %q", later, got, want)
		}
	}
	if got := one[string](t, conn, "SELECT current_setting('cron.database_name')"); got != "app" {
		t.Errorf("afterwards the setting is %q", got)
	}
}
