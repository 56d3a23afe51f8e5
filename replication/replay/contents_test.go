package replay

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/test/skip"
)

// installed is a pair with Quorate in both databases and a leader's open fence, and
// a session that replays schema changes as the publisher's event triggers wrote them.
func installed(t testing.TB) (*pair, *Session) {
	t.Helper()
	p := pairOfTemplates(t, shared.Server(t), installedTemplate(t, "r1"), installedTemplate(t, "r2"))
	p.createSlot()
	if err := catalog.OpenFence(t.Context(), p.source, catalog.DefaultShard, 1, 1); err != nil {
		t.Fatal(err)
	}
	p.drop()
	cfg := p.config()
	cfg.DDL = func(ctx context.Context, conn *pgx.Conn, content []byte) error {
		return catalog.ReplayDDL(ctx, conn, content)
	}
	cfg.Commands = map[string]func(context.Context, *pgx.Conn, []byte) error{entry.UnfinishedCommand: catalog.ReplayUnfinished}
	s, err := Connect(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	return p, s
}

// carried runs each statement on the leader, replays it, and compares the tables and
// materialized views of the two databases, including their stored definitions.
func (p *pair) carried(s *Session, statements ...string) {
	p.t.Helper()
	for _, sql := range statements {
		p.do(sql)
		for _, tx := range p.transactions() {
			p.apply(s, []Transaction{tx})
		}
		if s.Stats().Retries != 0 {
			p.t.Errorf("%s: %d batches were repeated row by row", sql, s.Stats().Retries)
		}
		if want, got := shape(p.t, p.source), shape(p.t, p.target); want != got {
			p.t.Fatalf("after %s:\n%s\nwant\n%s", sql, got, want)
		}
		p.same(strings.Fields(one[string](p.t, p.source, `SELECT coalesce(string_agg(oid::regclass::text, ' '), '') FROM pg_class
			WHERE relkind IN ('r', 'm') AND relispopulated AND relpersistence = 'p' AND relnamespace = 'public'::regnamespace`))...)
	}
}

// forbidEventTriggers has replay fail if one of its commands fires an event trigger of the application.
func (p *pair) forbidEventTriggers(s *Session) {
	p.t.Helper()
	p.carried(s, "CREATE FUNCTION fired() RETURNS event_trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'replay has fired an event trigger for %', TG_TAG; END$$")
	if _, err := p.target.Exec(p.t.Context(), "CREATE EVENT TRIGGER fired ON ddl_command_end EXECUTE FUNCTION fired(); ALTER EVENT TRIGGER fired ENABLE REPLICA"); err != nil {
		p.t.Fatal(err)
	}
}

// shape describes all relations of schema public.
func shape(t testing.TB, conn *pgx.Conn) string {
	t.Helper()
	return one[string](t, conn, `
		SELECT coalesce(string_agg(concat_ws(' ', c.relname, c.relkind, c.relpersistence, c.relispopulated, c.relhasrules, c.relchecks, c.relispartition,
		           c.relrowsecurity, c.relreplident, pg_get_userbyid(c.relowner), c.reloptions,
		           (SELECT string_agg(format(E'\n  %s %s %s %s %s', a.attname, format_type(a.atttypid, a.atttypmod), a.attnotnull, concat(a.attcollation::regcollation, a.attgenerated, a.attidentity),
		                                     pg_get_expr(d.adbin, d.adrelid)), '' ORDER BY a.attnum)
		              FROM pg_attribute a LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
		             WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped),
		           (SELECT string_agg(E'\n  ' || pg_get_constraintdef(k.oid), '' ORDER BY k.conname) FROM pg_constraint k WHERE k.conrelid = c.oid)),
		           E'\n' ORDER BY c.relname), '')
		  FROM pg_class c WHERE c.relnamespace = 'public'::regnamespace AND c.relkind <> 'S'`)
}

func TestQueryResultsTravel(t *testing.T) {
	p, s := installed(t)
	p.forbidEventTriggers(s)
	p.carried(s,
		`CREATE TABLE src (id int PRIMARY KEY, v text, at timestamptz DEFAULT now())`,
		`INSERT INTO src SELECT g, CASE WHEN g % 3 = 0 THEN NULL ELSE repeat(E'a\\b"(,)\t\n', g % 5) END FROM generate_series(1, 3000) g`,
		`CREATE TABLE copied AS SELECT id, random() AS r, clock_timestamp() AS c, v COLLATE "C" AS v, ARRAY[id] AS a FROM src`,
		`INSERT INTO copied VALUES (0, 1, now(), 'after', '{}')`,
		`SELECT gen_random_uuid() AS u, v INTO taken FROM src`,
		`CREATE TABLE options WITH (fillfactor = 70, toast.autovacuum_enabled = false) AS SELECT random() AS x`,
		`CREATE TABLE IF NOT EXISTS copied AS SELECT 1`,
		`CREATE TABLE none AS SELECT * FROM src WITH NO DATA`,
		`CREATE TABLE nothing AS SELECT FROM src WHERE id < 4`,
		`CREATE TEMP TABLE mine AS SELECT * FROM src; SELECT 1 AS x INTO TEMP mine2`,
		`CREATE FUNCTION made(n int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN
			EXECUTE format('CREATE TABLE made_%s AS SELECT random() AS r FROM generate_series(1, 10)', n); RETURN n; END $$`,
		`CREATE TABLE outermost AS SELECT made(g) AS n FROM generate_series(1, 3) g`,
		`BEGIN; INSERT INTO src VALUES (5000, 'x'); CREATE TABLE one AS SELECT 1 AS x; SAVEPOINT a; CREATE TABLE two AS SELECT 2 AS x; ROLLBACK TO a;
			CREATE TABLE two AS SELECT '2' AS y; INSERT INTO two VALUES (3); DELETE FROM src WHERE id = 1; COMMIT`,
		`CREATE TABLE parts (i int, PRIMARY KEY (i)) PARTITION BY LIST (i); CREATE TABLE part PARTITION OF parts FOR VALUES IN (1)`,
		`CREATE TABLE bounds AS SELECT relname, relpartbound FROM pg_class WHERE relispartition`,
		`INSERT INTO bounds SELECT b.* FROM bounds b, generate_series(1, 300)`,
		`CREATE MATERIALIZED VIEW bounds_now AS SELECT relname, relpartbound FROM pg_class WHERE relispartition`,
		`CREATE MATERIALIZED VIEW pages AS SELECT xmlelement(NAME a, chr(1)) AS x`,
		`CREATE MATERIALIZED VIEW mv (i, w) WITH (fillfactor = 80) AS SELECT id, v FROM src`,
		`CREATE UNIQUE INDEX ON mv (i)`,
		`CREATE MATERIALIZED VIEW rnd AS SELECT id, random() AS r, current_user AS u, now() AS at FROM src`,
		`CREATE MATERIALIZED VIEW later AS SELECT random() AS r WITH NO DATA`,
		`REFRESH MATERIALIZED VIEW later`, `REFRESH MATERIALIZED VIEW later WITH NO DATA`,
		`DELETE FROM src WHERE id > 2000`,
		`REFRESH MATERIALIZED VIEW CONCURRENTLY mv`,
		`CREATE FUNCTION again() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN REFRESH MATERIALIZED VIEW rnd; RETURN NULL; END $$`,
		`CREATE TRIGGER again AFTER INSERT OR UPDATE ON src FOR EACH STATEMENT EXECUTE FUNCTION again()`,
		`INSERT INTO src VALUES (9000)`, `UPDATE src SET v = 'z' WHERE id < 5`,
	)
	p.do("SET enable_seqscan = off")
	if _, err := p.target.Exec(t.Context(), "SET enable_seqscan = off"); err != nil {
		t.Fatal(err)
	}
	const byIndex = "SELECT w FROM mv WHERE i = 1999"
	if want, got := one[string](t, p.source, byIndex), one[string](t, p.target, byIndex); want != got {
		t.Errorf("found by the index: %q, want %q", got, want)
	}
}

// When a row's table does not exist yet, replay reads a transaction in fragments again
// from that row on.
func TestRowsBeforeTheirTableInFragments(t *testing.T) {
	p, s := installed(t)
	p.do(`CREATE TABLE src (id int PRIMARY KEY, v text)`,
		`BEGIN; INSERT INTO src SELECT g, repeat('x', g % 100) FROM generate_series(1, 5000) g; CREATE TABLE a AS SELECT * FROM src; UPDATE src SET v = 'u' WHERE id < 100;
			CREATE TABLE b AS SELECT id, random() AS r FROM src; INSERT INTO b VALUES (0, 0); COMMIT`)
	batch := p.transactions()
	p.apply(s, batch[:1])
	p.apply(s, []Transaction{inFragments(batch[1], 1000)})
	p.same("src", "a", "b")
}

// inFragments returns a transaction in the form that large ones have. The buffer of a
// body is reused for the next one.
func inFragments(whole Transaction, size int) Transaction {
	body := whole.Payload.Body
	count := (len(body) + size - 1) / size
	return Transaction{Slot: whole.Slot, Payload: entry.Payload{Type: entry.TypeCommit, Header: whole.Payload.Header, Fragment: uint32(count)},
		Fragments: func(yield func([]byte) error) error {
			buffer := make([]byte, size)
			for part := range slices.Chunk(body, size) {
				if err := yield(buffer[:copy(buffer, part)]); err != nil {
					return err
				}
				clear(buffer)
			}
			return nil
		}}
}

// Values that are computed when a command runs are the leader's in every region.
func TestValuesMadeByCommandsTravel(t *testing.T) {
	p, s := installed(t)
	p.forbidEventTriggers(s)
	p.carried(s,
		`CREATE TABLE "User" (id int PRIMARY KEY, v text, CHECK (id > 0))`,
		`CREATE TABLE ref (id int PRIMARY KEY, u int REFERENCES "User")`,
		`INSERT INTO "User" SELECT g, 'v' || g FROM generate_series(1, 500) g`, `INSERT INTO ref SELECT g, g FROM generate_series(1, 50) g`,
		`ALTER TABLE "User" ADD COLUMN "createdAt" timestamp(3) NOT NULL DEFAULT CURRENT_TIMESTAMP`,
		`SET DateStyle = 'SQL, DMY'; SET TimeZone = 'America/New_York'; ALTER TABLE "User" ADD at timestamptz DEFAULT now(), ADD who name DEFAULT current_user, ADD n int DEFAULT 5; RESET ALL`,
		`ALTER TABLE "User" ADD COLUMN token uuid DEFAULT gen_random_uuid() NOT NULL UNIQUE`,
		`ALTER TABLE "User" ADD serial bigserial, ADD r float DEFAULT random()`,
		`CREATE DOMAIN token AS uuid DEFAULT gen_random_uuid(); CREATE DOMAIN outer_token AS token; CREATE DOMAIN moment AS timestamptz DEFAULT clock_timestamp() NOT NULL`,
		`ALTER TABLE "User" ADD t token, ADD o outer_token; ALTER TABLE "User" ADD m moment`,
		`ALTER TABLE ref ADD i bigint GENERATED ALWAYS AS IDENTITY (START 40), ADD double int GENERATED ALWAYS AS (u * 2) STORED`,
		`ALTER TABLE "User" ALTER "createdAt" SET DEFAULT now(), ALTER at SET NOT NULL`,
		`UPDATE "User" SET v = 'new' WHERE id < 10`,
		`BEGIN; ALTER TABLE ref ADD b timestamptz DEFAULT now(); INSERT INTO ref (id) VALUES (1000); ALTER TABLE ref ALTER id TYPE bigint; UPDATE ref SET u = 4 WHERE id = 3; COMMIT`,
		`ALTER TABLE "User" ALTER v TYPE float USING random()`,
		`ALTER TABLE "User" ALTER id TYPE bigint USING id + (random() * 0)::int`,
		`CREATE TABLE parent (id int, v text) PARTITION BY RANGE (id)`, `CREATE TABLE p1 PARTITION OF parent FOR VALUES FROM (0) TO (10)`,
		`CREATE TABLE p2 PARTITION OF parent FOR VALUES FROM (10) TO (20)`, `INSERT INTO parent SELECT g FROM generate_series(0, 19) g`,
		`ALTER TABLE parent ADD at timestamptz DEFAULT now()`, `ALTER TABLE parent ADD u uuid DEFAULT gen_random_uuid()`,
		`ALTER TABLE parent DETACH PARTITION p1 CONCURRENTLY`, `CREATE SCHEMA apart; CREATE TABLE apart."p 3" PARTITION OF parent FOR VALUES FROM (20) TO (30)`,
		`SET search_path = apart, public`, `ALTER TABLE parent DETACH PARTITION "p 3" CONCURRENTLY -- now`, `RESET search_path`,
		`CREATE TABLE heir (x int) INHERITS (ref)`, `INSERT INTO heir (id, i, x) VALUES (1, 1, 1)`, `ALTER TABLE ref ADD t timetz DEFAULT current_time, ADD c timestamptz DEFAULT clock_timestamp()`,
		`CREATE UNLOGGED TABLE fast (id int PRIMARY KEY)`, `INSERT INTO fast VALUES (1), (2)`, `ALTER TABLE fast SET LOGGED`, `INSERT INTO fast VALUES (3)`,
		`CREATE TABLE dated (id int, d timestamptz DEFAULT 'now', w text DEFAULT 'today', g int GENERATED ALWAYS AS (id + 1) STORED)`, `INSERT INTO dated VALUES (1)`,
		`ALTER TABLE dated ADD e date DEFAULT 'yesterday' -- a comment`, `SET DateStyle = 'German'; ALTER TABLE dated ALTER d SET DEFAULT 'tomorrow'; RESET ALL`,
		`CREATE TEMP TABLE tmp (x int PRIMARY KEY, y text COLLATE "C" NOT NULL DEFAULT 'a', z numeric(5,2) CHECK (z > 0)); CREATE INDEX ON tmp (y)`,
		`CREATE TABLE like_tmp (LIKE tmp INCLUDING ALL, extra int)`, `INSERT INTO like_tmp VALUES (1)`,
		`CREATE TABLE drop_me (id int)`, `DROP TABLE tmp, drop_me`,
		`CREATE TABLE converted (id int PRIMARY KEY, v int, w int)`, `INSERT INTO converted SELECT g, g, g FROM generate_series(1, 50) g`,
		`CREATE FUNCTION "any of"(int) RETURNS int LANGUAGE sql AS 'SELECT $1 + (random() * 1e6)::int'`, `ALTER TABLE converted ALTER v TYPE bigint USING "any of"(v::int)`,
		`CREATE TYPE boxed AS (x int); CREATE FUNCTION box_in(int) RETURNS boxed LANGUAGE sql AS 'SELECT ROW((random() * 1e6)::int)::boxed'`,
		`CREATE CAST (int AS boxed) WITH FUNCTION box_in(int) AS ASSIGNMENT`, `ALTER TABLE converted ALTER w TYPE boxed`,
	)
	p.do(`ALTER TABLE fast SET UNLOGGED`)
	p.apply(s, p.transactions())
	if n := one[int](t, p.target, "SELECT count(*)::int FROM fast"); n != 0 {
		t.Errorf("%d rows of an unlogged table", n)
	}
}

// Every region gets extensions in the leader's version and schema. The script of an
// extension may write rows, which the log holds as well.
func TestExtensionsTravel(t *testing.T) {
	p, s := installed(t)
	p.carried(s,
		`CREATE EXTENSION pg_stat_statements`, `CREATE EXTENSION earthdistance CASCADE`, `CREATE EXTENSION IF NOT EXISTS cube`,
		`CREATE SCHEMA ext`, `SET search_path = ext`, `CREATE EXTENSION hstore VERSION '1.6'`, `CREATE EXTENSION "uuid-ossp"`, `RESET search_path`,
		`CREATE TABLE u (id uuid PRIMARY KEY DEFAULT ext.uuid_generate_v4(), h ext.hstore)`, `INSERT INTO u (h) VALUES ('a=>1')`,
		`ALTER EXTENSION hstore UPDATE`, `ALTER EXTENSION hstore SET SCHEMA public`, `COMMENT ON EXTENSION hstore IS 'x'`, `DROP EXTENSION earthdistance`,
		`BEGIN; CREATE EXTENSION pgcrypto; CREATE EXTENSION citext; COMMIT`,
	)
	const extensions = `SELECT string_agg(concat_ws(' ', extname, extversion, extnamespace::regnamespace), ', ' ORDER BY extname) FROM pg_extension`
	if want, got := one[string](t, p.source, extensions), one[string](t, p.target, extensions); want != got {
		t.Errorf("extensions %s, want %s", got, want)
	}
}

func TestExtensionsWhoseScriptsWriteRows(t *testing.T) {
	p, s := installed(t)
	extension(t, p.server, "lists", map[string]string{
		"--1.0": `CREATE TABLE word (id int PRIMARY KEY, w text, r float DEFAULT random());
			CREATE TABLE use (id int REFERENCES word); INSERT INTO word (id, w) SELECT g, 'one' FROM generate_series(1, 100) g; INSERT INTO use VALUES (1);`,
		"--1.0--1.1": `INSERT INTO word (id, w) VALUES (1000, 'new'); UPDATE word SET r = random() WHERE id < 10; CREATE TABLE more AS SELECT random() AS r;`,
	})
	p.carried(s, `CREATE EXTENSION lists VERSION '1.0'`, `INSERT INTO word VALUES (500, 'mine')`)

	// Followers replace all rows of the table, so the command must see those of other sessions.
	other := postgrestest.Connect(t, p.server, p.sourceDB)
	failsWith(t, other, "0A000", `BEGIN ISOLATION LEVEL REPEATABLE READ; ALTER EXTENSION lists UPDATE`)
	postgrestest.Exec(t, other, `ROLLBACK`, `BEGIN`, `INSERT INTO word VALUES (502, 'open')`)
	failsWith(t, p.source, "55P03", `SET LOCAL lock_timeout = '100ms'; ALTER EXTENSION lists UPDATE`)
	postgrestest.Exec(t, other, `COMMIT`)
	p.carried(s, `ALTER EXTENSION lists UPDATE`, `INSERT INTO word VALUES (501, 'mine')`)
}

func TestForeignSchemasTravel(t *testing.T) {
	p, s := installed(t)
	dsn, err := pgx.ParseConfig(p.server.DSN("postgres"))
	if err != nil {
		t.Fatal(err)
	}
	p.carried(s, `CREATE SCHEMA far`, `CREATE TABLE far.t (id int PRIMARY KEY, v numeric(5,2) NOT NULL, w text COLLATE "C" DEFAULT 'a')`, `CREATE TABLE far."odd 'name" ("a b" int[])`,
		`CREATE EXTENSION postgres_fdw`,
		fmt.Sprintf(`CREATE SERVER there FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '%s', port '%d', dbname '%s')`, dsn.Host, dsn.Port, p.sourceDB),
		fmt.Sprintf(`CREATE USER MAPPING FOR CURRENT_USER SERVER there OPTIONS (user '%s', password '%s')`, dsn.User, dsn.Password),
		`IMPORT FOREIGN SCHEMA far FROM SERVER there INTO public OPTIONS (import_default 'true')`)
	if n := one[int](t, p.target, "SELECT count(*)::int FROM pg_foreign_table"); n != 2 {
		t.Errorf("%d foreign tables, want 2", n)
	}
}

// extension installs an extension with these scripts where the server finds it.
func extension(t *testing.T, s *postgres.Server, name string, scripts map[string]string) {
	t.Helper()
	out, err := exec.Command(filepath.Join(s.BinDir, "pg_config"), "--sharedir").Output()
	if err != nil {
		skip.Because(t, skip.NoProgram, "pg_config: %v", err)
	}
	dir := filepath.Join(strings.TrimSpace(string(out)), "extension")
	files := map[string]string{name + ".control": "default_version = '1.1'\nrelocatable = true\n"}
	for version, script := range scripts {
		files[name+version+".sql"] = script
	}
	for file, text := range files {
		path := filepath.Join(dir, file)
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			skip.Because(t, skip.NoRoot, "write into the server's directory of extensions: %v", err)
		}
		t.Cleanup(func() { _ = os.Remove(path) })
	}
}

// When the leader added the constraint, it was true for all rows; when a follower adds
// it, it no longer is.
func TestNewConstraintsAreNotJudgedAgain(t *testing.T) {
	p, s := installed(t)
	p.forbidEventTriggers(s)
	p.carried(s, `CREATE FUNCTION fits() RETURNS boolean LANGUAGE sql AS 'SELECT true'`, `CREATE DOMAIN d AS int`,
		`CREATE TABLE offer (id int PRIMARY KEY, until timestamptz, n d)`, `INSERT INTO offer SELECT g, now(), g FROM generate_series(1, 2000) g`,
		`CREATE TABLE parts (id int) PARTITION BY RANGE (id)`, `CREATE TABLE part PARTITION OF parts DEFAULT`, `INSERT INTO parts VALUES (1), (2)`)
	if _, err := p.target.Exec(t.Context(), `SET quorate.bookkeeping = on; CREATE OR REPLACE FUNCTION fits() RETURNS boolean LANGUAGE sql AS 'SELECT false'; RESET quorate.bookkeeping`); err != nil {
		t.Fatal(err)
	}
	for _, sql := range []string{`ALTER TABLE offer ADD CONSTRAINT c CHECK (public.fits())`, `ALTER TABLE parts ADD CHECK (public.fits()), ALTER id SET DEFAULT 0`,
		`ALTER DOMAIN d ADD CONSTRAINT fitting CHECK (public.fits())`, `BEGIN; UPDATE offer SET until = NULL WHERE id = 3; ALTER TABLE offer ADD x int CHECK (public.fits() OR x > 5); DELETE FROM offer WHERE id = 4; COMMIT`} {
		p.do(sql)
		p.apply(s, p.transactions())
	}
	p.do(`DELETE FROM offer WHERE id = 7`)
	p.apply(s, p.transactions())
	p.same("offer", "part")
	if want, got := shape(t, p.source), shape(t, p.target); want != got {
		t.Errorf("shape is\n%s\nwant\n%s", got, want)
	}
	if n := one[int](t, p.target, "SELECT count(*)::int FROM pg_class WHERE relname LIKE 'quorate_hollow%'"); n != 0 {
		t.Errorf("%d empty tables are left", n)
	}
	if _, err := p.target.Exec(t.Context(), "SET enable_seqscan = off"); err != nil {
		t.Fatal(err)
	}
	if n := one[int](t, p.target, "SELECT count(*)::int FROM offer WHERE id BETWEEN 1 AND 10"); n != 8 {
		t.Errorf("the index finds %d rows, want 8", n)
	}
}

// Logical decoding notices a renamed schema when a table in it changes. Here everything
// is decoded at once, as by a leader's sidecar.
func TestRenamedSchemas(t *testing.T) {
	p, s := installed(t)
	p.do(`CREATE SCHEMA was; CREATE TABLE was.t (id int PRIMARY KEY); CREATE TABLE was.p (id int PRIMARY KEY) PARTITION BY RANGE (id)`,
		`CREATE TABLE was.p1 PARTITION OF was.p DEFAULT`, `INSERT INTO was.t VALUES (1); INSERT INTO was.p VALUES (1)`,
		`ALTER SCHEMA was RENAME TO is_now`, `INSERT INTO is_now.t VALUES (2); INSERT INTO is_now.p VALUES (2)`,
		`CREATE SCHEMA was; CREATE TABLE was.t (id int PRIMARY KEY)`, `INSERT INTO is_now.t VALUES (3); INSERT INTO was.t VALUES (4)`)
	p.apply(s, p.transactions())
	p.same("is_now.t", "is_now.p", "was.t")
}

// An empty string before any other value is not NULL.
func TestRecordsAsValues(t *testing.T) {
	got, rows, err := valueRows.ofRecords(nil, []byte(`(,"")("",a)`), 2)
	if want := "(NULL,  ''), ( '',  'a'), "; string(got) != want || rows != 2 || err != nil {
		t.Errorf("got %d rows %q, %v, want %q", rows, got, err, want)
	}
}

// TestRepairWithTheOwnersRights undoes a commit in a table whose check refuses to run as a superuser.
func TestRepairWithTheOwnersRights(t *testing.T) {
	p, s := newInstalledPair(t)
	owner := "owner_" + p.sourceDB
	p.do("CREATE ROLE "+owner, "CREATE SCHEMA own AUTHORIZATION "+owner, "SET ROLE "+owner,
		`CREATE FUNCTION own.ordinary(int) RETURNS boolean LANGUAGE sql IMMUTABLE AS 'SELECT NOT rolsuper FROM pg_roles WHERE rolname = current_user'`,
		"CREATE TABLE own.t (id int PRIMARY KEY CHECK (own.ordinary(id)), v text, b bytea)",
		`INSERT INTO own.t VALUES (1, E'a\tb\nc\\N \\ \r\b\f' || chr(11), '\x5c00'), (2, NULL, ''), (3, '\N', NULL), (4, '', NULL)`)
	defer p.do("RESET ROLE")
	p.apply(s, p.transactions())
	// The replica gets this commit, and the source takes it back in one that is in no log.
	p.do("CREATE TEMP TABLE before AS TABLE own.t", "DELETE FROM own.t WHERE id < 4; UPDATE own.t SET v = 'lost'; INSERT INTO own.t VALUES (5)")
	lost := p.transactions()
	p.apply(s, lost)
	p.do("DELETE FROM own.t; INSERT INTO own.t TABLE before")
	p.drop()
	done, err := s.Repair(t.Context(), Repair{Undo: lost, Slot: p.slot, RowsMax: 10,
		Log:    func(func(*Transaction) error) error { return nil },
		Record: func(context.Context, *pgx.Conn) error { return nil },
		Rows: func(ctx context.Context, _ RowsQuery, w io.Writer) (int64, error) {
			tag, err := p.source.PgConn().CopyTo(ctx, w, "COPY own.t TO STDOUT")
			return tag.RowsAffected(), err
		}})
	if err != nil || done.Restored != 4 {
		t.Fatalf("%+v: %v", done, err)
	}
	p.same("own.t")
}
