package gateway

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/gateway/refusal"
)

// A session moves if the protocol shows the name of each setting that it has made, and ends if SQL may have
// reached the server in a way that hides one.
func testBoundNames(t *testing.T, all *regions) {
	all.elect("r1")
	all.exec(t, "CREATE SCHEMA hiding",
		"CREATE FUNCTION hiding.evaluate(e text) RETURNS void LANGUAGE plpgsql AS $$BEGIN EXECUTE 'SELECT ' || e; END$$",
		"CREATE TABLE hiding.stored AS SELECT $$set_config('app.bound', 'b', false)$$ AS e",
		"CREATE FUNCTION hiding.enter() RETURNS void LANGUAGE plpgsql AS $$BEGIN EXECUTE 'SELECT ' || (TABLE hiding.stored); END$$",
		"CREATE FUNCTION hiding.quote() RETURNS void LANGUAGE plpgsql AS $$BEGIN EXECUTE format('SELECT %L', (TABLE hiding.stored)); END$$",
		"CREATE FUNCTION hiding.extended() RETURNS void LANGUAGE plpgsql AS $$BEGIN EXECUTE 'SELECT ' || (SELECT 1); END$$",
		"CREATE EXTENSION tcn SCHEMA hiding; ALTER EXTENSION tcn ADD FUNCTION hiding.extended",
		"CREATE FUNCTION hiding.alias(text, text, bool) RETURNS text LANGUAGE internal AS 'set_config_by_name'")
	defer all.exec(t, "DROP SCHEMA hiding CASCADE")
	type call []any
	const name, computed = "app.bound", "SELECT set_config('app.' || 'bound', 'b', false)"
	cached, exec, described, simple := pgx.QueryExecModeCacheStatement, pgx.QueryExecModeExec, pgx.QueryExecModeDescribeExec, pgx.QueryExecModeSimpleProtocol
	cases := []struct {
		calls []call
		want  string // the setting afterwards, or the error
	}{
		{[]call{{"SELECT set_config($1, $2, false)", cached, "TimeZone", "UTC"}, {"SELECT set_config($1, $2, false)", cached, "App.Bound", "b"}}, "b"},
		{[]call{{"SELECT set_config($2::text, $1, $3)", exec, "b", name, false}, {"SELECT $1::text", exec, "other"}}, "b"},
		{[]call{{"SELECT set_config($1, $2, false)", described, name, "b"}}, "b"},
		{[]call{{computed, simple}, {"DISCARD ALL", simple}}, ""},
		{[]call{{"DISCARD ALL", simple}, {computed, simple}}, refusal.CodeAdminShutdown},
		{[]call{{"LOAD 'auto_explain'", simple}, {"DISCARD ALL", simple}}, refusal.CodeAdminShutdown},
		{[]call{{"SELECT set_config($1 || 'bound', 'b', false)", exec, "app."}}, refusal.CodeAdminShutdown},
		{[]call{{"SELECT hiding.evaluate($1)", exec, strings.Repeat(" ", 100_000) + "SET_CONFIG('app.bound', 'b', false)"}}, refusal.CodeAdminShutdown},
		{[]call{{"SELECT query_to_xml($1 || $2, true, true, '')", exec, "SELECT set_", "config('app.bound', 'b', false)"}}, refusal.CodeAdminShutdown},
		{[]call{{"SELECT hiding.alias($1, 'b', false)", exec, name}}, refusal.CodeAdminShutdown},
		{[]call{{"SELECT hiding.enter()", simple}}, refusal.CodeAdminShutdown},
		{[]call{{"SELECT hiding.evaluate(e) FROM hiding.stored", simple}}, refusal.CodeAdminShutdown},
		{[]call{{"SELECT hiding.quote(), hiding.extended()", simple}}, ""},
		{[]call{{"SELECT setseed(0.5)", simple}}, refusal.CodeAdminShutdown},
		{[]call{{"SET dynamic_library_path = '/x'; SET ROLE boss", simple}}, refusal.CodeAdminShutdown},
	}
	var conns []*pgx.Conn
	for i, tc := range cases {
		conn := connect(t, all.dsn(all.names[i%2], "postgres:secret", ""))
		for _, c := range tc.calls {
			if _, err := conn.Exec(t.Context(), c[0].(string), c[1:]...); err != nil {
				t.Fatalf("%s: %v", c[0], err)
			}
		}
		conns = append(conns, conn)
	}
	closing := connect(t, all.dsn("r2", "postgres:secret", "")) // like tokio-postgres, it names each statement and closes it
	for n := range 300 {
		statement := fmt.Sprint("s", n)
		_, err := closing.Prepare(t.Context(), statement, "SELECT set_config($1, $2, false)")
		if err == nil {
			_, err = closing.Exec(t.Context(), statement, name, statement)
		}
		if err = errors.Join(err, closing.Deallocate(t.Context(), statement)); err != nil {
			t.Fatal(err)
		}
	}
	all.transfer(t, "r1", "r2", false)
	var last string
	if err := closing.QueryRow(t.Context(), "SHOW "+name).Scan(&last); last != "s299" {
		t.Errorf("after closed statements the setting is %q: %v %s", last, err, detail(err))
	}
	for i, tc := range cases {
		var got string
		err := conns[i].QueryRow(t.Context(), "SELECT coalesce(current_setting($1, true), '')", exec, name).Scan(&got)
		if got+code(err) != tc.want || err != nil && code(err) == "" {
			t.Errorf("case %d, %s: %q, %v %s", i, tc.calls[0][0], got, err, detail(err))
		}
	}
}
