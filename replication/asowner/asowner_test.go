package asowner

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// The owner's function is called while the query is planned, and tries what the table gives it to run.
func TestRead(t *testing.T) {
	s := postgrestest.Start(t, nil)
	conn := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, conn, `CREATE ROLE tenant; CREATE SCHEMA tenant AUTHORIZATION tenant; SET ROLE tenant;
		CREATE FUNCTION act() RETURNS int LANGUAGE plpgsql AS $$ BEGIN ASSERT current_user = 'tenant'; EXECUTE current_setting('test.attempt'); RETURN 0; END $$;
		CREATE FUNCTION hook() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN RETURN act(); END $$;
		SET test.attempt = 'SELECT'; CREATE TABLE t (id int); CREATE STATISTICS s ON (id + hook()) FROM t; INSERT INTO t VALUES (1), (2); RESET ROLE`)
	var table uint32
	if err := conn.QueryRow(t.Context(), "SELECT 'tenant.t'::regclass::oid").Scan(&table); err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct{ setup, columns, attempt, want string }{
		{"", "id", "SELECT", "[[1] [2]]"},
		{"", "", "SELECT", "[[] []]"},
		{"ALTER TABLE tenant.t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY", "id, id", "SELECT", "[[1 1] [2 2]]"},
		{"REVOKE ALL ON tenant.t FROM tenant", "", "SELECT", "[[] []]"},
		{"", "id", "RESET SESSION AUTHORIZATION", "within security-definer function"},
		{"", "id", "CREATE TEMP TABLE pg_class ()", "read-only transaction"},
		{"", "id", "SET search_path = tenant; SET row_security = off; PREPARE planted AS SELECT", "[[1] [2]]"},
	} {
		postgrestest.Exec(t, conn, "BEGIN", tc.setup, "SET LOCAL test.attempt = '"+tc.attempt+"'")
		var got string
		err := Read(t.Context(), conn, Query{Table: table, SQL: "SELECT " + tc.columns + " FROM ONLY tenant.t", Path: "tenant"}, func(query string) error {
			rows, _ := conn.Query(t.Context(), query)
			values, err := pgx.CollectRows(rows, pgx.CollectableRow.Values)
			got = fmt.Sprint(values)
			return err
		})
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, tc.want) {
			t.Errorf("%+v: %s", tc, got)
		}
		var left bool
		err = conn.QueryRow(t.Context(), `SELECT current_setting('search_path') = 'tenant' OR current_setting('transaction_read_only')::bool
			OR EXISTS (SELECT FROM pg_prepared_statements WHERE from_sql) OR EXISTS (SELECT FROM pg_proc WHERE proname LIKE 'quorate%')`).Scan(&left)
		if err != nil || left {
			t.Errorf("%+v: something is left in the session: %v", tc, err)
		}
		postgrestest.Exec(t, conn, "ROLLBACK")
	}
}
