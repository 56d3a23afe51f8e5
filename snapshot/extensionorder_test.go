package snapshot

import (
	"testing"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestExtensionsAfterOIDsWrapped: an extension has a lower OID than the one that it requires, which is in another schema.
func TestExtensionsAfterOIDsWrapped(t *testing.T) {
	src := postgrestest.StartWorn(t, postgres.Wear{}, nil)
	conn := postgrestest.Connect(t, src, "postgres")
	postgrestest.Exec(t, conn, "CREATE SCHEMA extensions", "CREATE EXTENSION cube SCHEMA extensions", "CREATE TABLE places (at extensions.cube)", "INSERT INTO places VALUES ('(1, 2)')")
	conn.Close(t.Context())
	postgrestest.SetNextOID(t, src, 20000)
	conn = postgrestest.Connect(t, src, "postgres")
	postgrestest.Exec(t, conn, "CREATE EXTENSION earthdistance")
	if first := one[string](t, conn, "SELECT extname::text FROM pg_extension WHERE extname <> 'plpgsql' ORDER BY oid LIMIT 1"); first != "earthdistance" {
		t.Fatalf("%s has the lowest OID", first)
	}

	postgrestest.Exec(t, conn, "CREATE DATABASE copy TEMPLATE template0")
	if _, err := Load(t.Context(), loadConfig(t, serve(t, &exporter{connString: src.DSN("postgres")}, 1<<20), src.DSN("copy"))); err != nil {
		t.Fatal(err)
	}
	const schemas = "SELECT string_agg(extname || ' in ' || extnamespace::regnamespace, ', ' ORDER BY extname) FROM pg_extension"
	if got, want := one[string](t, postgrestest.Connect(t, src, "copy"), schemas), one[string](t, conn, schemas); got != want {
		t.Errorf("the copy has %s, want %s", got, want)
	}
}
