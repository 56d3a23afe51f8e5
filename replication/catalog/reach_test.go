package catalog_test

import (
	"slices"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/globals"
)

func TestFollowerKeepsToWhatTheLeaderDid(t *testing.T) {
	t.Parallel()
	m := newMirror(t)
	t.Run("commands on owners", m.ownersOverlap)
	t.Run("a role that cannot be dropped", m.roleStaysDropped)
	t.Run("settings of Quorate", m.settingsOfQuorate)
}

// What a role gets between such a command and its COMMIT is not reached by it in any region.
func (m *mirror) ownersOverlap(t *testing.T) {
	const belongings = `CREATE SCHEMA s; CREATE TABLE s.t (id serial PRIMARY KEY, v text); CREATE VIEW s.v AS TABLE s.t; CREATE TYPE s.mood AS ENUM ('ok');
		CREATE TYPE s.pair AS (a int); CREATE TYPE s.span AS RANGE (subtype = int); CREATE FUNCTION s.f(s.mood[]) RETURNS int RETURN 1; CREATE STATISTICS s.st ON id, v FROM s.t;
		CREATE TABLE "odd "" name" (); ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO heir`
	const asOld = `SET ROLE "Old"; `
	for _, tc := range []struct{ command, meanwhile string }{
		{`REASSIGN OWNED BY "Old" TO heir`, asOld + "CREATE TEMPORARY TABLE staging ()"},
		{`REASSIGN OWNED BY "Old" TO heir`, asOld + "CREATE TABLE newer (id serial); CREATE FUNCTION newer() RETURNS int RETURN 1"},
		{`REASSIGN OWNED BY "Old" TO postgres; COMMENT ON TABLE s.t IS 'sends it'`, asOld + "CREATE TABLE newer ()"},
		{`DROP OWNED BY "Old"`, asOld + "CREATE TABLE newer (id serial); CREATE TYPE newest AS ENUM ()"},
		{`DROP OWNED BY heir, "Old" CASCADE`, `CREATE TABLE newer (); GRANT SELECT ON newer TO "Old"`},
		{"CREATE TABLE older (); ALTER TABLE older OWNER TO heir; SET LOCAL ROLE heir; DROP OWNED BY CURRENT_USER", "CREATE TABLE newer (); ALTER TABLE newer OWNER TO heir"},
	} {
		postgrestest.Exec(t, m.client, `CREATE ROLE "Old"; CREATE ROLE heir; CREATE ROLE team ROLE "Old"; GRANT CREATE ON DATABASE app TO team; GRANT CREATE ON SCHEMA public TO team`,
			`CREATE TABLE shared (a int); CREATE TABLE partly (a int); GRANT SELECT ON shared TO "Old"; GRANT UPDATE (a) ON partly TO "Old"`,
			`CREATE POLICY two ON shared TO "Old", team USING (true); ALTER DEFAULT PRIVILEGES FOR ROLE team GRANT SELECT ON TABLES TO "Old"`, asOld+belongings, "RESET ROLE")
		m.catchUp(t)
		postgrestest.Exec(t, m.client, "BEGIN", tc.command)
		postgrestest.Exec(t, m.other, tc.meanwhile)
		postgrestest.Exec(t, m.client, "COMMIT")
		m.announce(t)
		postgrestest.Exec(t, m.other, "DISCARD ALL")
		m.catchUp(t)
		m.same(t, tc.command+" beside "+tc.meanwhile)
		postgrestest.Exec(t, m.client, `DROP SCHEMA IF EXISTS s CASCADE; DROP TABLE IF EXISTS shared, partly, newer, "odd "" name"`, `DROP OWNED BY "Old"; DROP OWNED BY heir, team; DROP ROLE "Old", heir, team`)
		m.catchUp(t)
		m.same(t, "dropping the roles")
	}
}

// A dropped role that owns something in another database of the follower's server keeps no right there, is
// not sent when that region leads, and leaves nothing to a new role of its name.
func (m *mirror) roleStaysDropped(t *testing.T) {
	postgrestest.Exec(t, m.client, "CREATE ROLE readers", "CREATE ROLE gone LOGIN CREATEDB PASSWORD 'secret' IN ROLE readers", "ALTER ROLE gone SET work_mem = '5MB'")
	m.catchUp(t)
	postgrestest.Exec(t, m.scratch, "CREATE TABLE leftover ()", "ALTER TABLE leftover OWNER TO gone")
	postgrestest.Exec(t, m.client, "DROP ROLE gone")
	m.catchUp(t)
	const left = `SELECT concat_ws(' ', starts_with(a.rolname, 'quorate_dropped_'), a.rolcanlogin, a.rolcreatedb, a.rolpassword IS NOT NULL, pg_has_role(a.oid, 'readers', 'MEMBER'))
		FROM pg_class c JOIN pg_authid a ON a.oid = c.relowner WHERE c.relname = 'leftover'`
	if got := query[string](t, m.scratch, left); got != "t f f f f" || len(m.outcome.Problems) != 1 {
		t.Errorf("put aside, log-in, CREATEDB, password, membership: %s; problems: %v", got, m.outcome.Problems)
	}
	sent, err := globals.Decode(query[[]byte](t, m.follower, "SELECT quorate.globals_state()"))
	if names, _ := sent.Names(); err != nil || !slices.Equal(names, []string{"postgres", "readers", "sidecar"}) {
		t.Errorf("as the leader, the follower would send the roles %v, %v", names, err)
	}
	postgrestest.Exec(t, m.client, "CREATE ROLE gone LOGIN")
	m.catchUp(t)
	if got := query[string](t, m.scratch, left); got != "t f f f f" {
		t.Errorf("after a new role has taken the name: %s", got)
	}
	postgrestest.Exec(t, m.scratch, "DROP TABLE leftover")
	postgrestest.Exec(t, m.client, "DROP ROLE gone")
	m.catchUp(t)
	m.same(t, "its table was dropped")
}

func (m *mirror) settingsOfQuorate(t *testing.T) {
	for _, sql := range []string{"CREATE ROLE quick; ALTER ROLE quick SET quorate.commit = early; ALTER ROLE quick SET work_mem = '5MB'", "ALTER DATABASE app SET quorate.commit = wait",
		"ALTER ROLE quick RESET work_mem", "ALTER ROLE quick RESET ALL; ALTER DATABASE app RESET ALL"} {
		postgrestest.Exec(t, m.client, sql)
		m.catchUp(t)
		m.same(t, sql)
	}
}
