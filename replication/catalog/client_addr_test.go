package catalog_test

import (
	"net/netip"
	"os/exec"
	"regexp"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

// storedCalls has each kind of object that stores a call of inet_client_addr, with statements whose last one returns the address.
var storedCalls = []struct {
	create string
	use    []string
}{
	{"CREATE TABLE audit (id int, address inet DEFAULT inet_client_addr())", []string{"INSERT INTO audit DEFAULT VALUES RETURNING address"}},
	{`CREATE TABLE visible (address inet PRIMARY KEY); INSERT INTO visible VALUES ('127.0.0.1'), ('192.0.2.7');
		ALTER TABLE visible ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON visible USING (address = inet_client_addr())`, []string{"TABLE visible"}},
	{`CREATE TABLE signed (address inet); ALTER TABLE signed ENABLE ROW LEVEL SECURITY;
		CREATE POLICY own ON signed USING (true) WITH CHECK (address = inet_client_addr())`, []string{"INSERT INTO signed SELECT inet_client_addr() RETURNING address"}},
	{"CREATE TABLE checked (address inet CHECK (address = inet_client_addr()))", []string{"INSERT INTO checked SELECT inet_client_addr() RETURNING address"}},
	{"CREATE DOMAIN origin AS inet DEFAULT inet_client_addr() CHECK (VALUE = inet_client_addr()); CREATE TABLE typed (address origin)",
		[]string{"INSERT INTO typed DEFAULT VALUES RETURNING address::inet"}},
	{"CREATE VIEW whence AS SELECT inet_client_addr()", []string{"TABLE whence"}},
	{"CREATE MATERIALIZED VIEW refreshed AS SELECT inet_client_addr(); ALTER TABLE refreshed OWNER TO clerk", []string{"REFRESH MATERIALIZED VIEW refreshed", "TABLE refreshed"}},
	{`CREATE TABLE ruled (address inet); CREATE TABLE noted (address inet);
		CREATE RULE note AS ON INSERT TO ruled WHERE NEW.address = inet_client_addr() DO INSERT INTO noted SELECT inet_client_addr()`,
		[]string{"DELETE FROM noted", "INSERT INTO ruled SELECT inet_client_addr()", "TABLE noted"}},
	{`CREATE TABLE filtered (address inet); CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
		CREATE TRIGGER foreign_address BEFORE INSERT ON filtered FOR EACH ROW WHEN (NEW.address <> inet_client_addr()) EXECUTE FUNCTION skip()`,
		[]string{"INSERT INTO filtered VALUES ('127.0.0.1'), ('192.0.2.7') RETURNING address"}},
	{"CREATE FUNCTION parsed() RETURNS inet RETURN inet_client_addr()", []string{"SELECT parsed()"}},
	{"CREATE FUNCTION given(a inet DEFAULT inet_client_addr()) RETURNS inet RETURN a", []string{"SELECT given()"}},
	{"CREATE FUNCTION planned() RETURNS inet LANGUAGE plpgsql AS 'BEGIN RETURN inet_client_addr(); END'", []string{"SELECT planned()"}},
}

// inet_client_addr gives a gateway's session its client's address, also where the call was stored before.
func TestClientAddrIsWrapped(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	own, admin := sidecar(t, s), postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, admin, "CREATE ROLE clerk LOGIN")
	for _, c := range storedCalls {
		postgrestest.Exec(t, admin, c.create)
	}
	postgrestest.Exec(t, admin, "GRANT ALL ON ALL TABLES IN SCHEMA public TO clerk")
	dump := func() string {
		t.Helper()
		out, err := exec.Command("pg_dump", "-s", "-d", s.DSN("postgres")).Output()
		if err != nil {
			t.Fatal(err)
		}
		return string(regexp.MustCompile(`(?m)^(?:.*(inet_client_addr.*|pg_quorate.*)|.*\n)`).ReplaceAll(out, []byte("$1")))
	}
	before := dump()
	install := func() {
		t.Helper()
		if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1"}); err != nil {
			t.Fatal(err)
		}
	}
	install()
	open(t, own, 1)
	keys, err := catalog.ReadKeys(ctx(t), own)
	if err != nil {
		t.Fatal(err)
	}
	connect := func(parameters string) *pgx.Conn {
		conn, err := pgx.Connect(ctx(t), s.DSN("postgres")+"?user=clerk&"+parameters)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close(ctx(t)) })
		return conn
	}
	direct, unknown := connect(""), connect("quorate.unmutes=on")
	gateway := connect("quorate.unmutes=on&" + catalog.ClientSetting(keys.Current) + "=192.0.2.7")
	expect := func(when, throughGateway string) {
		t.Helper()
		for conn, want := range map[*pgx.Conn]string{direct: "127.0.0.1/32", gateway: throughGateway + "/32"} {
			for _, c := range storedCalls {
				last := len(c.use) - 1
				postgrestest.Exec(t, conn, c.use[:last]...)
				if got := query[netip.Prefix](t, conn, c.use[last]).String(); got != want {
					t.Errorf("%s, %s: got %s, want %s", when, c.use[last], got, want)
				}
			}
		}
		if after := dump(); after != before {
			t.Errorf("%s a dump has\n%s\nwant\n%s", when, after, before)
		}
	}
	expect("after the installation", "192.0.2.7")
	if err := catalog.RaiseLevel(ctx(t), own, catalog.LevelMax); err != nil {
		t.Fatal(err)
	}
	expect("at the newest level", "192.0.2.7")
	refused(t, unknown, "55000", "TABLE visible")
	postgrestest.Exec(t, gateway, "RESET ALL", "SET quorate.unmutes = ''", "CREATE TEMP TABLE passing (address inet DEFAULT inet_client_addr())")
	postgrestest.Exec(t, own, "UPDATE quorate.version SET objects = ''")
	install()
	expect("after a second upgrade", "192.0.2.7")
	differing := query[[]string](t, own, `SELECT ARRAY(SELECT b.name::text FROM quorate.wrapped_builtins b JOIN pg_proc w ON w.oid = b.wrapper JOIN pg_proc o ON o.oid = b.original
		WHERE (w.provolatile, w.proisstrict) <> (o.provolatile, o.proisstrict) OR w.proparallel <> o.proparallel AND b.name !~ 'origin_xact')`)
	if len(differing) > 0 {
		t.Errorf("these wrappers have other properties than their built-in functions: %v", differing)
	}
	if err := catalog.Uninstall(ctx(t), own, catalog.UninstallOptions{}); err != nil {
		t.Fatal(err)
	}
	expect("after the removal", "127.0.0.1")
	if n := query[int](t, own, "SELECT count(*)::int FROM pg_depend WHERE refclassid = 'pg_proc'::regclass AND refobjid BETWEEN 16320 AND 16383"); n != 0 {
		t.Errorf("%d dependencies on wrappers are left", n)
	}
}
