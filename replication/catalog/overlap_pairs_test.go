package catalog_test

import (
	"errors"
	"flag"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

var (
	overlapSeed  = flag.Uint64("overlap.seed", 1, "seed of the generated pairs of overlapping commands")
	overlapPairs = flag.Int("overlap.pairs", 50, "how many pairs of overlapping commands to generate")
)

// overlapObjects is what the commands of a pair find. Their search_path is b, a.
const overlapObjects = `DROP PUBLICATION IF EXISTS pub; DROP SCHEMA IF EXISTS a, b, c CASCADE; DROP CAST IF EXISTS (bool AS bigint);
	ALTER DEFAULT PRIVILEGES FOR ROLE postgres, heir REVOKE ALL ON TABLES FROM reader; ALTER DEFAULT PRIVILEGES GRANT EXECUTE ON FUNCTIONS TO PUBLIC;
	CREATE SCHEMA a; CREATE SCHEMA b; GRANT ALL ON SCHEMA a, b TO granter; CREATE PUBLICATION pub;
	CREATE TYPE a.pair AS (x int, y int); CREATE TYPE a.mood AS ENUM ('ok'); CREATE DOMAIN a.dom int; CREATE DOMAIN a.moods a.mood[]; CREATE SEQUENCE a.seq;
	CREATE TABLE a.t (id int PRIMARY KEY, v int, c a.pair); CREATE TABLE a.u (id int, n int); CREATE SEQUENCE a.owned OWNED BY a.u.n;
	CREATE TABLE a.parted (k int, v int) PARTITION BY LIST (k); CREATE VIEW a.old AS SELECT id FROM a.u; CREATE INDEX u_id_key ON a.parted (k);
	CREATE FUNCTION a.f(bigint) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 1'; CREATE TEXT SEARCH CONFIGURATION a.cfg (PARSER = default);
	GRANT SELECT ON a.t TO granter WITH GRANT OPTION; GRANT SELECT ON a.u TO reader; SELECT quorate.protect_all()`

var overlapCommands = strings.Split(`CREATE TABLE a.n (LIKE t INCLUDING ALL)
CREATE TABLE n (x int CHECK (f(x) > 0))
CREATE TABLE n2 (x int DEFAULT nextval('seq'), y int DEFAULT nextval('a.owned'))
CREATE TABLE b.n3 (m moods DEFAULT '{ok}', d dom)
CREATE TABLE b.n4 (whole u)
CREATE TABLE b.t (id int, v int, c pair)
CREATE TABLE a.kid () INHERITS (u)
CREATE TABLE a.typed OF pair
CREATE TABLE a.p1 PARTITION OF parted FOR VALUES IN (1)
CREATE TABLE a.result AS SELECT c, 'ok'::mood FROM t WITH NO DATA
CREATE MATERIALIZED VIEW a.m AS SELECT f(id) FROM t WITH NO DATA
CREATE VIEW a.v1 AS SELECT (c).* FROM t
CREATE VIEW a.v2 AS SELECT (NULL::u).*, true::int + 1 AS two
CREATE OR REPLACE VIEW a.old AS SELECT id, f(id) FROM u
CREATE INDEX i ON t (f(id))
CREATE INDEX ON parted (v)
CREATE STATISTICS a.st ON id, v FROM t
CREATE POLICY p ON t USING (f(id) > 0)
CREATE SEQUENCE b.seq
CREATE DOMAIN a.d2 AS dom
CREATE TYPE a.span AS RANGE (subtype = int)
CREATE TYPE b.mood AS ENUM ('ok', 'other')
CREATE FUNCTION a.f(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 2'
CREATE OR REPLACE FUNCTION a.f(bigint) RETURNS int STABLE LANGUAGE sql AS 'SELECT 3'
CREATE FUNCTION h(t.v%TYPE) RETURNS SETOF u LANGUAGE sql AS 'TABLE a.u'
CREATE OPERATOR a.### (FUNCTION = f, RIGHTARG = bigint)
CREATE CAST (bool AS bigint) WITH INOUT
CREATE TEXT SEARCH CONFIGURATION a.cfg2 (COPY = cfg)
CREATE EXTENSION tsm_system_rows SCHEMA a
CREATE SCHEMA c CREATE VIEW v AS SELECT f(id) FROM a.t
SET LOCAL ROLE granter; CREATE TABLE mine (m mood)
COMMENT ON COLUMN t.v IS 'x'
COMMENT ON INDEX t_pkey IS 'x'
COMMENT ON TYPE mood IS 'x'
COMMENT ON FUNCTION f IS 'x'
ALTER TABLE t ALTER v TYPE bigint
ALTER TABLE t RENAME v TO w
ALTER TABLE t OWNER TO heir
ALTER TABLE IF EXISTS ONLY a."t" RENAME TO t2
ALTER TABLE u ADD g int GENERATED ALWAYS AS (f(id)) STORED
ALTER TABLE u ADD s serial
ALTER TABLE u ADD UNIQUE (id)
ALTER TABLE u ADD FOREIGN KEY (id) REFERENCES t
ALTER TABLE u ALTER n SET DEFAULT nextval('seq')
ALTER TABLE u SET SCHEMA b
ALTER INDEX u_id_key RENAME TO by_k
ALTER SEQUENCE seq RENAME TO seq2
ALTER SEQUENCE seq OWNED BY u.id
ALTER TYPE pair ADD ATTRIBUTE z int
ALTER TYPE pair RENAME ATTRIBUTE x TO w CASCADE
ALTER TYPE mood ADD VALUE 'new' AFTER 'ok'
ALTER TYPE mood RENAME VALUE 'ok' TO 'fine'
ALTER TYPE mood RENAME TO temper
ALTER TYPE mood SET SCHEMA b
ALTER DOMAIN dom SET DEFAULT 5
ALTER DOMAIN dom ADD CHECK (f(VALUE) > 0)
ALTER FUNCTION f(bigint) RENAME TO g
ALTER TEXT SEARCH CONFIGURATION cfg ADD MAPPING FOR word WITH simple
ALTER SCHEMA a RENAME TO c
ALTER PUBLICATION pub ADD TABLE t
ALTER PUBLICATION pub SET TABLE parted
ALTER DEFAULT PRIVILEGES IN SCHEMA a GRANT SELECT ON TABLES TO reader
ALTER DEFAULT PRIVILEGES IN SCHEMA a REVOKE SELECT ON TABLES FROM reader
ALTER DEFAULT PRIVILEGES FOR ROLE CURRENT_USER, heir GRANT SELECT ON TABLES TO reader
ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC
GRANT SELECT (v) ON t TO reader
SET LOCAL ROLE granter; GRANT SELECT (v) ON t TO reader
GRANT UPDATE ON old, u TO reader
GRANT INSERT ON ALL TABLES IN SCHEMA a TO reader
REVOKE SELECT (v) ON TABLE a.t FROM reader
REVOKE SELECT ON t FROM reader, granter CASCADE
REVOKE ALL ON ALL FUNCTIONS IN SCHEMA a FROM PUBLIC
REVOKE ALL ON FUNCTION f FROM PUBLIC
REVOKE ALL ON SCHEMA b FROM granter
DROP TABLE IF EXISTS n, u CASCADE
DROP VIEW old
DROP INDEX u_id_key
DROP SEQUENCE seq
DROP TYPE mood CASCADE
DROP TYPE pair CASCADE
DROP DOMAIN dom
DROP FUNCTION f(bigint)
DROP TEXT SEARCH CONFIGURATION cfg
DROP SCHEMA b
DROP SCHEMA a CASCADE
DROP OWNED BY reader, granter`, "\n")

// overlap is two transactions. The second runs its command while the first is open. If it has to wait, it commits last.
type overlap struct {
	setup, first, second string
	isolation            string // of both
	commits              commitOrder
}

type commitOrder int

const (
	secondCommitsFirst commitOrder = iota
	firstCommitsFirst
	bothCommitAtOnce
)

// knownPairs have once made the regions differ, or need a key that few other pairs do.
func (o *overlapping) knownPairs(t *testing.T) {
	for _, pair := range [][2]string{
		{"CREATE TABLE n (x int DEFAULT nextval('seq'))", "ALTER SEQUENCE seq RENAME TO seq2"},
		{"CREATE TABLE n (x int DEFAULT nextval('a.owned'))", "ALTER TABLE u SET SCHEMA b"},
		{"CREATE TABLE n (m moods DEFAULT '{ok}')", "ALTER TYPE mood RENAME VALUE 'ok' TO 'fine'"},
		{"CREATE TABLE a.n (LIKE t INCLUDING ALL)", "COMMENT ON COLUMN t.v IS 'x'"},
		{"CREATE TABLE a.n (LIKE t INCLUDING ALL)", "CREATE STATISTICS a.st ON id, v FROM t"},
		{"CREATE TABLE a.n ()", "ALTER DEFAULT PRIVILEGES IN SCHEMA a GRANT SELECT ON TABLES TO reader"},
		{"CREATE EXTENSION tsm_system_rows SCHEMA a", "ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC"},
		{"CREATE DOMAIN a.d2 AS dom", "ALTER DOMAIN dom SET DEFAULT 5"},
		{"CREATE INDEX ON t (f(id))", "CREATE FUNCTION a.f(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 2'"},
		{"CREATE VIEW a.v AS SELECT (c).* FROM t", "ALTER TYPE pair ADD ATTRIBUTE z int"},
		{"CREATE FUNCTION h(t.v%TYPE) RETURNS int RETURN 1", "ALTER TABLE t ALTER v TYPE bigint"},
		{"CREATE SCHEMA c CREATE TABLE n (m a.mood)", "ALTER TYPE mood RENAME TO temper"},
		{"CREATE TABLE a.n ()", "ALTER SCHEMA a RENAME TO c"},
		{"CREATE VIEW a.v AS SELECT f(1)", "ALTER ROUTINE f SET SCHEMA b"},
		{"ALTER TABLE t ADD x int", "CREATE TABLE b.t ()"},
		{"ALTER TABLE u ADD UNIQUE (id)", "DROP INDEX u_id_key"},
		{"ALTER TYPE mood ADD VALUE 'new'", "DROP TYPE mood CASCADE"},
		{"ALTER DEFAULT PRIVILEGES IN SCHEMA a REVOKE SELECT ON TABLES FROM reader", "ALTER DEFAULT PRIVILEGES IN SCHEMA a GRANT SELECT ON TABLES TO reader"},
		{"GRANT INSERT ON ALL TABLES IN SCHEMA a TO reader", "CREATE TABLE a.n ()"},
		{"GRANT SELECT (v) ON t TO reader", "ALTER TABLE t OWNER TO heir"},
		{"REVOKE SELECT ON t FROM reader", "GRANT SELECT (v) ON t TO reader"},
		{"SET LOCAL ROLE granter; GRANT SELECT (v) ON t TO reader", "REVOKE SELECT ON t FROM granter CASCADE"},
		{"DROP TABLE IF EXISTS n, parted", "CREATE TABLE a.n ()"},
		{"DROP SEQUENCE seq", "ALTER TABLE u ALTER n SET DEFAULT nextval('seq')"},
	} {
		o.try(t, overlap{first: pair[0], second: pair[1]})
	}
}

// generatedPairs mostly takes commands that name the same object, one of which creates something. Other pairs rarely conflict, or
// the server's locks put them in order.
func (o *overlapping) generatedPairs(t *testing.T) {
	random := rand.New(rand.NewPCG(*overlapSeed, 0))
	objects := []string{"t", "u", "f", "seq", "mood", "pair", "dom", "cfg", "pub", "a", "b", "reader|granter"}
	pick := func(pattern string) string {
		matches := regexp.MustCompile(pattern).MatchString
		among := slices.DeleteFunc(slices.Clone(overlapCommands), func(command string) bool { return !matches(command) })
		if len(among) == 0 || random.IntN(8) == 0 {
			among = overlapCommands
		}
		return among[random.IntN(len(among))]
	}
	var outcomes [3]int
	for range *overlapPairs {
		names := `\b(` + objects[random.IntN(len(objects))] + `)\b`
		p := overlap{first: pick("^CREATE.*" + names), second: pick("^(ALTER|DROP|COMMENT|GRANT|REVOKE|CREATE (OR|FUNCTION)).*" + names + "([^.]|$)"),
			commits:   []commitOrder{secondCommitsFirst, secondCommitsFirst, firstCommitsFirst, bothCommitAtOnce}[random.IntN(4)],
			isolation: []string{"", "", "", "", "ISOLATION LEVEL REPEATABLE READ", "ISOLATION LEVEL SERIALIZABLE"}[random.IntN(6)]}
		if random.IntN(3) == 0 {
			p.first, p.second = p.second, pick(names)
		}
		if random.IntN(4) == 0 {
			p.first = "DO $do$ BEGIN " + p.first + "; EXCEPTION WHEN division_by_zero THEN END $do$"
		}
		outcomes[o.try(t, p)]++
	}
	t.Logf("-overlap.seed=%d: both committed in %d pairs, and one in %d", *overlapSeed, outcomes[2], outcomes[1])
	if outcomes[1] == 0 || outcomes[2] == 0 {
		t.Error("the pairs do not show both outcomes")
	}
}

// try runs a pair on new objects, and returns how many of its transactions have committed. The follower must be equal afterwards.
func (o *overlapping) try(t *testing.T, p overlap) (committed int) {
	t.Helper()
	o.reset(t)
	if p.setup != "" {
		postgrestest.Exec(t, o.client, p.setup)
	}
	commit := func(conn *pgx.Conn) func() error {
		done := make(chan error, 1)
		go func() {
			tag, err := conn.Exec(t.Context(), "COMMIT")
			if err == nil && tag.String() == "ROLLBACK" {
				err = pgx.ErrTxCommitRollback
			}
			done <- err
		}()
		return func() error { return <-done }
	}
	judge := func(err error) {
		if err == nil {
			committed++
		} else if !isSerializationFailure(err) && !errors.Is(err, pgx.ErrTxCommitRollback) {
			t.Errorf("%+v: COMMIT: %v", p, err)
		}
	}
	postgrestest.Exec(t, o.client, "BEGIN "+p.isolation, p.first)
	postgrestest.Exec(t, o.other, "BEGIN "+p.isolation)
	waits, secondEnds := o.start(t, o.other, p.second)
	if waits || p.commits == firstCommitsFirst {
		judge(commit(o.client)())
	}
	// The server itself may refuse the second command, but the functions that find its keys must not fail.
	if pg, ok := errors.AsType[*pgconn.PgError](secondEnds()); ok && pg.Code != "40001" && strings.Contains(pg.Where, "footprint") {
		t.Errorf("%+v: %v in %s", p, pg, pg.Where)
	}
	second := commit(o.other)
	switch {
	case waits || p.commits == firstCommitsFirst:
		judge(second())
	case p.commits == bothCommitAtOnce:
		judge(commit(o.client)())
		judge(second())
	default:
		judge(second())
		judge(commit(o.client)())
	}
	if committed == 0 {
		t.Errorf("%+v: neither has committed", p)
	}
	o.sameCatalogs(t, p)
	return committed
}

// reset gives both regions the same new objects. It bypasses the log, which takes a fraction of the time.
func (o *overlapping) reset(t *testing.T) {
	t.Helper()
	for _, conn := range []*pgx.Conn{o.client, o.other} {
		postgrestest.Exec(t, conn, "ROLLBACK", "SET search_path = b, a")
	}
	for _, conn := range []*pgx.Conn{o.own, o.replayer} {
		postgrestest.Exec(t, conn, "SET LOCAL quorate.bookkeeping = on; SET LOCAL client_min_messages = warning; "+overlapObjects)
	}
	// The log has no facts of these objects, and every command would wait for the one that sends them.
	postgrestest.Exec(t, o.own, `SELECT quorate.send_revised_facts(ARRAY(SELECT object FROM quorate.sent_fact UNION SELECT oid FROM pg_class WHERE oid >= 16384));
		UPDATE quorate.fact_term SET term = coalesce((SELECT concat_ws(' ', counter, replica, horizon) FROM quorate.opening), '')`)
}

// overlapCatalogs describes the objects of all schemas that the tests use, with their dependencies.
const overlapCatalogs = `WITH RECURSIVE object (class, id) AS (
		SELECT tableoid, oid FROM pg_namespace WHERE nspname ~ '^([abc]$|tenant)' UNION SELECT tableoid, oid FROM pg_publication WHERE pubname <> 'quorate'
		UNION SELECT tableoid, oid FROM pg_cast WHERE oid >= 16384 UNION SELECT tableoid, oid FROM pg_default_acl
		UNION SELECT d.classid, d.objid FROM object o, LATERAL (SELECT * FROM pg_depend d WHERE (d.refclassid, d.refobjid) = (o.class, o.id) OFFSET 0) d)
	SELECT string_agg(line, E'\n' ORDER BY line) || E'\n' FROM object, concat_ws(' ', pg_describe_object(class, id, 0), CASE class::regclass::text
		WHEN 'pg_class' THEN (SELECT concat_ws(' ', relowner::regrole, relacl, pg_get_indexdef(oid), ARRAY(
			SELECT concat_ws(' ', attname, atttypid::regtype, attacl) FROM pg_attribute WHERE attrelid = id AND attnum > 0 AND NOT attisdropped ORDER BY attnum)) FROM pg_class WHERE oid = id)
		WHEN 'pg_type' THEN (SELECT concat_ws(' ', typacl, typdefault, ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = id ORDER BY enumsortorder)) FROM pg_type WHERE oid = id)
		WHEN 'pg_proc' THEN (SELECT concat_ws(' ', proacl, provolatile, prosrc) FROM pg_proc WHERE oid = id)
		WHEN 'pg_attrdef' THEN (SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE oid = id)
		WHEN 'pg_namespace' THEN (SELECT nspacl::text FROM pg_namespace WHERE oid = id)
		WHEN 'pg_default_acl' THEN (SELECT defaclacl::text FROM pg_default_acl WHERE oid = id)
		WHEN 'pg_ts_config' THEN ARRAY(SELECT maptokentype FROM pg_ts_config_map WHERE mapcfg = id ORDER BY 1)::text
		WHEN 'pg_constraint' THEN pg_get_constraintdef(id)
		WHEN 'pg_rewrite' THEN pg_get_ruledef(id) END,
		ARRAY(SELECT description FROM pg_description WHERE (objoid, classoid) = (id, class) ORDER BY objsubid),
		ARRAY(SELECT coalesce(pg_describe_object(refclassid, refobjid, refobjsubid), 'a dropped object') FROM pg_depend WHERE (classid, objid) = (class, id) ORDER BY 1)) line
	WHERE line !~ 'pg_toast|(^trigger|トリガ) (RI_|quorate_)'`

func (o *overlapping) sameCatalogs(t *testing.T, after any) {
	t.Helper()
	if err := o.replay(t); err != nil {
		t.Errorf("%+v: replay stops: %v", after, err)
		return
	}
	describe := func(conn *pgx.Conn) string {
		postgrestest.Exec(t, conn, "SET search_path = pg_catalog")
		return query[string](t, conn, overlapCatalogs)
	}
	if want, got := describe(o.own), describe(o.visiting); got != want {
		t.Errorf("%+v: the catalogs differ (- leader, + follower):\n%s", after, differences(want, got))
	}
}
