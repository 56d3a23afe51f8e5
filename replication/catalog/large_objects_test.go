package catalog_test

import (
	"os/exec"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

// The wrappers take the place of built-in functions also where a database has stored calls of
// them, or changed their privileges. They show in no dump, and Uninstall leaves nothing of them.
func TestBuiltinsAreWrapped(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	own, client := sidecar(t, s), postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, client, "CREATE ROLE plain", "CREATE EXTENSION lo", "CREATE TABLE letter (body oid DEFAULT lo_create(0))", "CREATE VIEW fresh AS SELECT lo_creat(-1)",
		"CREATE VIEW lo_copy WITH (security_barrier, security_invoker) AS SELECT body AS lo_old, lo_from_bytea(0, lo_get(body)) AS lo_new FROM letter WITH LOCAL CHECK OPTION",
		"CREATE FUNCTION store(b bytea) RETURNS oid RETURN lo_from_bytea(0, b)", "SELECT lo_from_bytea(5, 'older')",
		"REVOKE EXECUTE ON FUNCTION lo_open(oid, integer) FROM PUBLIC", "GRANT EXECUTE ON FUNCTION lo_import(text) TO plain")
	dump := func() string {
		t.Helper()
		out, err := exec.Command("pg_dump", "-s", "-N", "quorate*", "-d", s.DSN("postgres")).Output()
		if err != nil {
			t.Fatal(err)
		}
		var lines []string
		for line := range strings.Lines(string(out)) {
			if strings.Contains(line, "lo_") {
				lines = append(lines, line)
			}
		}
		return strings.Join(lines, "")
	}
	before := dump()
	for range 2 { // the second time as in an upgrade
		if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMin}); err != nil {
			t.Fatal(err)
		}
		postgrestest.Exec(t, own, "UPDATE quorate.version SET objects = ''")
	}
	if after := dump(); after != before {
		t.Errorf("a dump has\n%s\nwant\n%s", after, before)
	}
	if oid := query[uint32](t, own, "SELECT 'lowrite'::regproc::oid"); oid != 16356 {
		t.Errorf("lowrite has oid %d, which is not that of other regions", oid)
	}
	open(t, own, 1)
	writes := []string{"INSERT INTO letter DEFAULT VALUES", "TABLE fresh", "SELECT store('x')", "SELECT lo_import('PG_VERSION')", "SELECT lo_put(5, 0, 'x')"}
	postgrestest.Exec(t, client, writes...)
	postgrestest.Exec(t, client, "SET ROLE plain; SELECT lo_import('PG_VERSION'); RESET ROLE", "REVOKE EXECUTE ON FUNCTION lo_import(text) FROM plain")
	for _, call := range []string{"lo_open(5, 0)", "lo_import('PG_VERSION')"} {
		if pg := refused(t, client, "42501", "SET LOCAL ROLE plain; SELECT "+call); !strings.Contains(pg.Message, call[:strings.Index(call, "(")]) {
			t.Errorf("%s: %s", call, pg.Message)
		}
	}
	postgrestest.Exec(t, client, "GRANT EXECUTE ON FUNCTION lo_import(text) TO plain")

	// No ordinary role reaches a built-in function past its wrapper, also by a call that it has stored under release 0.9.
	postgrestest.Exec(t, own, "BEGIN; SET LOCAL quorate.bookkeeping = on; SET LOCAL session_replication_role = replica; SELECT quorate.hide_originals(false); COMMIT")
	postgrestest.Exec(t, client, "CREATE VIEW planted AS SELECT quorate_lo_create(0)", "GRANT SELECT ON planted TO plain")
	upgradeFrom09(t, own, "r1")
	postgrestest.Exec(t, client, "SET ROLE plain")
	refused(t, client, "42883", "SELECT quorate_lo_create(0)")
	refused(t, client, "42501", "SELECT pg_quorate_builtins.quorate_lo_create(0)")
	postgrestest.Exec(t, client, "SELECT lo_put(o, 3, 'y'), lo_unlink(o) FROM lo_from_bytea(0, 'x') o", "RESET ROLE")
	if view := query[string](t, client, "SELECT pg_get_viewdef('planted')"); !strings.Contains(view, "SELECT lo_create(") {
		t.Errorf("a view keeps its way past the wrapper: %s", view)
	}
	postgrestest.Exec(t, client, append(writes, "DROP VIEW planted")...)
	refused(t, client, "2BP01", "DROP SCHEMA pg_quorate_builtins CASCADE")
	if after := dump(); after != before {
		t.Errorf("after the upgrade a dump has\n%s\nwant\n%s", after, before)
	}

	// Default privileges can leave a new object without any. The server must be able to check such an ACL.
	postgrestest.Exec(t, own, `SELECT quorate.replay_large_object('{"op": "create", "oid": 6, "owner": "postgres", "acl": "{}"}')`)
	if n := query[int](t, own, "SELECT count(*)::int FROM pg_largeobject_metadata m, aclexplode(m.lomacl) WHERE m.oid = 6"); n != 0 {
		t.Errorf("an object without privileges has %d", n)
	}

	if err := catalog.Uninstall(ctx(t), own, catalog.UninstallOptions{}); err != nil {
		t.Fatal(err)
	}
	if n := query[int](t, own, "SELECT count(*)::int FROM pg_proc WHERE concat(oid::regproc, prosrc) ILIKE '%quorate%'"); n != 0 {
		t.Errorf("%d functions are left", n)
	}
	if after := dump(); after != before {
		t.Errorf("afterwards a dump has\n%s\nwant\n%s", after, before)
	}
	postgrestest.Exec(t, client, writes...)
}
