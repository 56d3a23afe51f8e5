package snapshot

import (
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

func TestCopyHasPrivilegesInInformationSchema(t *testing.T) {
	src, dst := servers(t)
	db := newDatabase(t, src, "s")
	source := postgrestest.Connect(t, src, db)
	postgrestest.Exec(t, source, `CREATE ROLE "an ""odd"" a=b/c"`, "CREATE ROLE inspector", "SET search_path = information_schema",
		"REVOKE ALL ON SCHEMA information_schema FROM PUBLIC", "REVOKE ALL ON ALL TABLES IN SCHEMA information_schema FROM PUBLIC",
		"REVOKE ALL ON FUNCTION _pg_expandarray FROM PUBLIC", "REVOKE ALL ON DOMAIN yes_or_no FROM PUBLIC", "GRANT SELECT ON views TO pg_monitor",
		`GRANT USAGE ON SCHEMA information_schema TO inspector, "an ""odd"" a=b/c"`, "GRANT SELECT, UPDATE ON tables TO inspector WITH GRANT OPTION",
		"GRANT SELECT (column_name) ON columns TO inspector", `SET ROLE inspector; GRANT SELECT ON tables TO "an ""odd"" a=b/c"; RESET ROLE`, "RESET search_path")
	const privileges = `SELECT string_agg(line, E'\n' ORDER BY line) FROM (
		SELECT concat(name, ' ', unnest(acl)) FROM (
			SELECT nspname, nspacl, oid FROM pg_namespace
			UNION ALL SELECT relname, coalesce(relacl, acldefault('r', relowner)), relnamespace FROM pg_class
			UNION ALL SELECT attname, attacl, relnamespace FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
			UNION ALL SELECT proname, proacl, pronamespace FROM pg_proc
			UNION ALL SELECT typname, typacl, typnamespace FROM pg_type) o (name, acl, schema) WHERE schema = 'information_schema'::regnamespace
		UNION ALL SELECT concat(pg_describe_object(classid, objid, objsubid), ' ', refobjid::regrole) FROM pg_shdepend
		 WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database())) l (line)`
	dest := newWritable(t, dst, "d")
	if _, err := Load(t.Context(), loadConfig(t, serve(t, &exporter{connString: src.DSN(db)}, 0), dst.DSN(dest))); err != nil {
		t.Fatal(err)
	}
	if want, got := one[string](t, source, privileges), one[string](t, postgrestest.Connect(t, dst, dest), privileges); got != want {
		t.Errorf("the copy has other privileges: %s", firstDifference(want, got))
	}
}
