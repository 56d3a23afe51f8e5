package catalog_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

// Install completes a loaded database without creating the functions again, and the result is that of a direct installation.
func TestInstallCompletesWhatWasPrepared(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, map[string]string{"autovacuum": "off"})
	admin := postgrestest.Connect(t, s, "postgres")
	load := func(t *testing.T, conn *pgx.Conn) {
		postgrestest.Exec(t, conn, "CREATE EXTENSION lo", "CREATE SEQUENCE numbers",
			"CREATE VIEW calls AS SELECT setval('numbers', 1), lo_create(0), pg_is_in_recovery()",
			"CREATE FUNCTION audit() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END'",
			"CREATE FUNCTION label(int) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1; END'",
			"REVOKE EXECUTE ON FUNCTION lo_create(oid), setval(regclass, bigint) FROM PUBLIC",
			"ALTER ROLE postgres IN DATABASE "+conn.Config().Database+" SET work_mem = '5MB'")
		for _, c := range contents {
			postgrestest.Exec(t, conn, fmt.Sprintf(c.make, "public"))
		}
	}
	describe := func(t *testing.T, conn *pgx.Conn) string {
		return query[string](t, conn, installation) + "\n" + query[string](t, conn, `SELECT concat_ws(E'\n', pg_get_viewdef('calls'), to_regnamespace('pg_quorate_builtins'),
			(SELECT max(version) FROM quorate.version), (SELECT objects FROM quorate.version ORDER BY version DESC LIMIT 1), (SELECT count(*) FROM quorate.reported))`)
	}
	const writer = "SELECT xmin::text FROM pg_proc WHERE oid = 'quorate.send_contents'::regproc"
	const wrapper = "SELECT (SELECT xmin FROM pg_depend WHERE classid = 'pg_proc'::regclass AND objid = 'pg_catalog.lo_unlink'::regproc LIMIT 1)::text"
	for _, level := range []int{catalog.LevelMin, catalog.LevelMax} {
		create := func(t *testing.T, name string) *pgx.Conn {
			name = fmt.Sprint(name, level)
			postgrestest.Exec(t, admin, "CREATE DATABASE "+name)
			return postgrestest.Connect(t, s, name)
		}
		options := catalog.Options{ClusterID: "c", Region: "r1", Level: level}
		direct := create(t, "direct")
		load(t, direct)
		if err := catalog.Install(ctx(t), direct, options); err != nil {
			t.Fatal(err)
		}
		want := describe(t, direct)
		for _, tc := range []struct {
			name, meanwhile string
			replaces        bool
		}{
			{"loaded", "", false},
			{"carried_by_a_dump", "DROP FUNCTION pg_catalog.quorate_number_types(); DELETE FROM pg_trigger WHERE tgrelid = 'pg_enum'::regclass", true},
			{"of_another_version", "UPDATE quorate.version SET objects = 'other'", true},
		} {
			t.Run(fmt.Sprint(tc.name, "_", level), func(t *testing.T) {
				own := create(t, tc.name)
				if err := catalog.Prepare(ctx(t), own); err != nil {
					t.Fatal(err)
				}
				load(t, own)
				postgrestest.Exec(t, own, "SET LOCAL quorate.bookkeeping = on; "+tc.meanwhile)
				before, wrapped := query[string](t, own, writer), query[string](t, own, wrapper)
				if err := catalog.Install(ctx(t), own, options); err != nil {
					t.Fatal(err)
				}
				if replaced := query[string](t, own, writer) != before; replaced != tc.replaces {
					t.Errorf("the functions were created again: %t", replaced)
				}
				if replaced := query[string](t, own, wrapper) != wrapped; replaced != tc.replaces {
					t.Errorf("the wrappers were created again: %t", replaced)
				}
				if got := describe(t, own); got != want {
					t.Errorf("- direct, + prepared:\n%s", differences(want, got))
				}
				if query[bool](t, own, "SELECT EXISTS (SELECT FROM quorate.changed_topics())") {
					t.Error("what was loaded counts as a change of the first superuser")
				}
			})
		}
	}
}

// To compare the privileges of all objects takes as long as to create a hundred functions.
func TestFirstInstallSetsPrivilegesOnce(t *testing.T) {
	t.Parallel()
	own := postgrestest.Connect(t, postgrestest.Start(t, map[string]string{"track_functions": "pl"}), "postgres")
	if err := errors.Join(catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}), catalog.WriteIncarnation(ctx(t), own, 7)); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, own, "SELECT pg_stat_force_next_flush()")
	if calls := query[int](t, own, "SELECT calls FROM pg_stat_user_functions WHERE funcname = 'set_privileges'"); calls != 1 {
		t.Errorf("the privileges were set %d times", calls)
	}
	if wrong, _, _, err := catalog.WrongPrivileges(ctx(t), own, 5); err != nil || len(wrong) > 0 {
		t.Errorf("wrong privileges: %v, %v", wrong, err)
	}
}

// Clients go on while the sidecar approaches their database, which has the wrappers before it has an identity.
func TestWrappersWorkBeforeTheInstallation(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, map[string]string{"track_commit_timestamp": "on"})
	client := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, client, "CREATE ROLE plain", "GRANT CREATE ON SCHEMA public TO plain", "SET ROLE plain")
	earlier := query[string](t, client, "SELECT pg_current_xact_id()::text")
	if _, err := catalog.Approach(ctx(t), sidecar(t, s)); err != nil {
		t.Fatal(err)
	}
	for _, sql := range []string{
		"SELECT pg_current_snapshot() IS NOT NULL AND txid_current_snapshot() IS NOT NULL",
		"SELECT pg_xact_status('" + earlier + "') = 'committed' AND txid_status(" + earlier + ") = 'committed'",
		"SELECT pg_xact_commit_timestamp('" + earlier + "') IS NOT NULL",
		"SELECT NOT pg_is_in_recovery() AND pg_current_wal_lsn() IS NOT NULL AND inet_client_addr() IS NOT NULL",
	} {
		if !query[bool](t, client, sql) {
			t.Errorf("%s is false", sql)
		}
	}
	postgrestest.Exec(t, client, "BEGIN; CREATE SEQUENCE numbers; SELECT setval('numbers', 7); COMMIT", "SELECT setval('numbers', 8, false)")
}
