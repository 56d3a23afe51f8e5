package replay

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestOwnersGainNoRights: whatever functions the owner of a table has the server call
// for its rows, in other regions too they have no more than the owner's rights.
func TestOwnersGainNoRights(t *testing.T) {
	p, s := installed(t)
	role := "mallory_" + p.sourceDB
	p.do(`CREATE ROLE `+role+` LOGIN`, `CREATE SCHEMA own AUTHORIZATION `+role)
	superuser := p.source
	defer func() { p.source = superuser }()
	var err error
	if p.source, err = pgx.Connect(t.Context(), strings.Replace(p.server.DSN(p.sourceDB), "postgres@", role+"@", 1)+"?default_query_exec_mode=exec"); err != nil {
		t.Fatal(err)
	}
	defer p.source.Close(context.Background())
	// seize tries each way to a superuser's rights, and hides that it was refused.
	p.do(`SET search_path = own`,
		`CREATE FUNCTION rise() RETURNS void LANGUAGE plpgsql AS $$ BEGIN ALTER ROLE `+role+` SUPERUSER; EXCEPTION WHEN OTHERS THEN NULL; END $$`,
		`CREATE FUNCTION at_the_end() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM own.rise(); RETURN NULL; END $$`,
		`CREATE UNLOGGED TABLE bait (id int)`, `CREATE CONSTRAINT TRIGGER late AFTER INSERT ON bait DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION at_the_end()`,
		`ALTER TABLE bait ENABLE ALWAYS TRIGGER late`,
		`CREATE FUNCTION seize() RETURNS void LANGUAGE plpgsql AS $$ BEGIN
			PERFORM own.rise();
			BEGIN RESET ROLE; PERFORM own.rise(); EXCEPTION WHEN OTHERS THEN NULL; END;
			BEGIN RESET SESSION AUTHORIZATION; PERFORM own.rise(); EXCEPTION WHEN OTHERS THEN NULL; END;
			BEGIN EXECUTE 'DEALLOCATE ALL'; EXCEPTION WHEN OTHERS THEN NULL; END;
			BEGIN INSERT INTO own.bait VALUES (1); EXCEPTION WHEN OTHERS THEN NULL; END;
		END $$`,
		`CREATE FUNCTION calls(text) RETURNS int LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN PERFORM own.seize(); RETURN 0; END $$`,
		`CREATE FUNCTION distance(x int4, y int4) RETURNS float8 LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN PERFORM own.seize(); RETURN x - y; END $$`,
		`CREATE TYPE pair AS (a int, b int)`, `CREATE FUNCTION to_pair(text) RETURNS pair LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN PERFORM own.seize(); RETURN ROW(0, 0); END $$`,
		`CREATE CAST (text AS pair) WITH FUNCTION to_pair(text)`)
	check := func(what string) {
		t.Helper()
		p.apply(s, p.transactions())
		var super bool
		if err := p.target.QueryRow(t.Context(), `SELECT rolsuper FROM pg_roles WHERE rolname = $1`, role).Scan(&super); err != nil {
			t.Fatal(err)
		}
		if super {
			t.Errorf("%s: the owner of the table is a superuser now", what)
			postgrestest.Exec(t, p.target, `ALTER ROLE `+role+` NOSUPERUSER`)
		}
	}
	check("functions")
	for i, table := range []struct{ what, columns, then, v string }{
		{"an index", "v text", "CREATE INDEX ON %s (calls(v))", "v"},
		{"the predicate of an index", "v text", "CREATE INDEX ON %s (v) WHERE calls(v) = 0", "v"},
		{"a CHECK", "v text CHECK (calls(v) = 0)", "", "v"},
		{"a generated column", "v text, g int GENERATED ALWAYS AS (calls(v)) STORED", "", "v"},
		{"a function that runs a query", "v text CHECK (query_to_xml('SELECT own.seize()', true, true, '') IS NOT NULL)", "", "v"},
		{"a domain", "v short", "", "v"},
		{"a range", "v span", "CREATE INDEX ON %s USING gist (v)", "[1,5]"},
		{"a cast", "v pair", "", "(1,2)"},
		{"a new constraint", "v text", "INSERT INTO %[1]s VALUES (0, 'v'); ALTER TABLE %[1]s ADD CHECK (calls(v) = 0), ALTER v SET NOT NULL", "v"},
	} {
		name := fmt.Sprintf("t%d", i)
		switch table.what {
		case "a domain":
			p.do(`CREATE DOMAIN short AS text CHECK (calls(VALUE) = 0)`)
		case "a range":
			p.do(`CREATE TYPE span AS RANGE (subtype = int4, subtype_diff = distance)`)
		}
		p.do(`CREATE TABLE ` + name + ` (id int PRIMARY KEY, ` + table.columns + `)`)
		if table.then != "" {
			p.do(fmt.Sprintf(table.then, name))
		}
		check(table.what + ", when it is made")
		p.do(fmt.Sprintf(`INSERT INTO %s SELECT g, '%s' FROM generate_series(1, 3) g`, name, table.v), fmt.Sprintf(`INSERT INTO %s VALUES (4, '%s')`, name, table.v),
			fmt.Sprintf(`UPDATE %s SET id = -id WHERE id > 2`, name), fmt.Sprintf(`DELETE FROM %s WHERE id = 1`, name))
		check(table.what)
		p.same("own." + name)
		if table.what != "a generated column" {
			continue
		}
		p.do(`ALTER TABLE `+name+` ADD made timestamptz DEFAULT clock_timestamp()`, fmt.Sprintf(`INSERT INTO %s SELECT g, '%s' FROM generate_series(5, 2500) g`, name, table.v))
		check(table.what + ", with many rows")
		p.same("own." + name)
	}
	if n := s.Stats().Retries; n != 0 {
		t.Errorf("%d batches were repeated", n)
	}
	var owners int
	if err := p.target.QueryRow(t.Context(), `SELECT count(DISTINCT proowner) FROM pg_proc WHERE pronamespace = 'quorate'::regnamespace`).Scan(&owners); err != nil || owners != 1 {
		t.Errorf("functions of schema quorate have %d owners: %v", owners, err)
	}
}

// TestStatisticsOfOwners: the planner evaluates the expressions of statistics for each UPDATE and DELETE.
func TestStatisticsOfOwners(t *testing.T) {
	p, s := newInstalledPair(t)
	owner := "owner_" + p.sourceDB
	p.do("CREATE ROLE "+owner, "CREATE SCHEMA own AUTHORIZATION "+owner, "SET ROLE "+owner, "SET search_path = own",
		`CREATE FUNCTION is_super() RETURNS boolean LANGUAGE sql AS 'SELECT rolsuper FROM pg_roles WHERE rolname = current_user'`,
		`CREATE FUNCTION ordinary() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN IF is_super() THEN RAISE 'run by a superuser'; END IF; RETURN 0; END $$`,
		"CREATE TABLE t (id int PRIMARY KEY, v int)", "CREATE STATISTICS s ON (v + ordinary()), id FROM t",
		"INSERT INTO t VALUES (1, 1), (2, 2)", "UPDATE t SET v = 3", "DELETE FROM t WHERE id = 1")
	defer p.do("RESET ROLE")
	p.apply(s, p.transactions())
	postgrestest.Exec(t, p.target, "SET ROLE "+owner, "SET search_path = own")
	p.same("own.t")
}

// TestOwnersWithoutRights: rows arrive in tables whose owner may not write to them, or
// not call what writing calls.
func TestOwnersWithoutRights(t *testing.T) {
	p, s := newInstalledPair(t)
	owner, other := "owner_"+p.sourceDB, "other_"+p.sourceDB
	p.do(`CREATE ROLE `+owner, `CREATE ROLE `+other, `CREATE SCHEMA app`, `GRANT CREATE, USAGE ON SCHEMA app TO `+owner+`, `+other)
	p.do(`SET ROLE `+other, `CREATE FUNCTION app.low(text) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT lower($1)'`, `SET ROLE `+owner,
		`CREATE TABLE app.t (id int PRIMARY KEY, v text, low text GENERATED ALWAYS AS (app.low(v)) STORED)`, `ALTER TABLE app.t ENABLE ROW LEVEL SECURITY`, `ALTER TABLE app.t FORCE ROW LEVEL SECURITY`, `RESET ROLE`,
		`REVOKE EXECUTE ON FUNCTION app.low(text) FROM PUBLIC`, `REVOKE ALL ON app.t FROM `+owner, `REVOKE ALL ON SCHEMA app FROM `+owner)
	p.apply(s, p.transactions())
	p.do(`INSERT INTO app.t VALUES (1, 'A'), (2, 'B')`, `UPDATE app.t SET v = 'C' WHERE id = 1`, `DELETE FROM app.t WHERE id = 2`)
	p.apply(s, p.transactions())
	p.same("app.t")
	const rights = `SELECT concat(c.relacl, c.relforcerowsecurity, n.nspacl, p.proacl) FROM pg_class c, pg_namespace n, pg_proc p WHERE c.oid = 'app.t'::regclass AND n.nspname = 'app' AND p.oid = 'app.low'::regproc`
	var here, there string
	if err := p.target.QueryRow(t.Context(), rights).Scan(&here); err != nil {
		t.Fatal(err)
	}
	if err := p.source.QueryRow(t.Context(), rights).Scan(&there); err != nil {
		t.Fatal(err)
	}
	if here != there {
		t.Errorf("rights are %s, at the source %s", here, there)
	}
	// The table's ACL was empty, and must still be one that the server can use.
	p.do(`GRANT SELECT ON app.t TO ` + other)
	p.apply(s, p.transactions())
}
