package gateway

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/gateway/refusal"
)

func testRenumberedTypes(t *testing.T, all *regions) {
	all.elect("r1")
	const create, drop = "CREATE TYPE mood AS ENUM ('sad')", "DROP TYPE mood"
	old, next := postgrestest.Connect(t, all.servers["r1"], "app"), postgrestest.Connect(t, all.servers["r2"], "app")
	for range 20 { // so that the number in r1 is none in r2
		postgrestest.Exec(t, old, create, drop)
	}
	postgrestest.Exec(t, old, create)
	postgrestest.Exec(t, next, create)
	defer postgrestest.Exec(t, old, drop)
	defer postgrestest.Exec(t, next, drop)
	var number uint32
	if err := old.QueryRow(t.Context(), "SELECT 'mood'::regtype::oid").Scan(&number); err != nil {
		t.Fatal(err)
	}
	ending := map[string]*pgx.Conn{}
	for sql, types := range map[string][]uint32{"SELECT $1::text": {number}, "SELECT $1::mood[]": nil, "SELECT to_regtype('mood')": nil} {
		ending[sql] = connect(t, all.dsn("r2", "client:secret", ""))
		if _, err := ending[sql].PgConn().Prepare(t.Context(), "typed", sql, types); err != nil {
			t.Fatal(err)
		}
	}
	// psycopg2 looks for hstore, asyncpg for json: neither learns a number of mood.
	elsewhere := connect(t, all.dsn("r2", "client:secret", ""))
	for _, mode := range []pgx.QueryExecMode{pgx.QueryExecModeSimpleProtocol, pgx.QueryExecModeCacheStatement} {
		for _, name := range []string{"hstore", "json"} {
			if _, err := elsewhere.Exec(t.Context(), "SELECT oid, typarray FROM pg_type WHERE typname = $1", mode, name); err != nil {
				t.Fatal(err)
			}
		}
	}
	if _, err := ending["SELECT to_regtype('mood')"].Exec(t.Context(), "SELECT 'mood'::regtype::oid"); err != nil {
		t.Fatal(err)
	}
	staying := map[pgx.QueryExecMode]*pgx.Conn{}
	read := func(mode pgx.QueryExecMode) {
		t.Helper()
		var mood string
		if err := staying[mode].QueryRow(t.Context(), "SELECT $1::mood", mode, "sad").Scan(&mood); err != nil || mood != "sad" {
			t.Errorf("%v: read %q, %v", mode, mood, err)
		}
	}
	for i, mode := range []pgx.QueryExecMode{pgx.QueryExecModeCacheStatement, pgx.QueryExecModeDescribeExec, pgx.QueryExecModeExec, pgx.QueryExecModeSimpleProtocol} {
		staying[mode] = connect(t, all.dsn(all.names[i%2], "client:secret", ""))
		read(mode)
	}
	all.transfer(t, "r1", "r2", false)
	for sql, conn := range ending {
		if _, err := conn.Exec(t.Context(), "SELECT 1"); code(err) != refusal.CodeAdminShutdown || !strings.Contains(detail(err), "types have other numbers") {
			t.Errorf("%s: the session ends with %v: %s", sql, err, detail(err))
		}
	}
	if got := port(t, elsewhere); got != all.servers["r2"].Port {
		t.Errorf("after the transfer the session that has looked up other types is at port %d", got)
	}
	for mode, conn := range staying {
		read(mode)
		if _, err := conn.Exec(t.Context(), "SELECT typname FROM pg_type WHERE oid = $1", pgx.QueryExecModeExec, number); code(err) != refusal.CodeAdminShutdown || !strings.Contains(err.Error(), "types have other numbers") {
			t.Errorf("%v: a number of the other region is looked up: %v", mode, err)
		}
	}
}

// ActiveRecord looks up all types that there are.
func testUnusedRenumberedTypes(t *testing.T, all *regions) {
	all.exec(t, "CREATE SCHEMA theirs")
	defer all.exec(t, "DROP SCHEMA theirs CASCADE", "DROP EXTENSION IF EXISTS pg_trgm")
	for _, kind := range [][2]string{{"CREATE TYPE theirs.mood AS ENUM ('sad')", "DROP TYPE theirs.mood"}, {"CREATE EXTENSION pg_trgm", "DROP EXTENSION pg_trgm"}} {
		all.elect("r1")
		create, drop := kind[0], kind[1]
		postgrestest.Exec(t, postgrestest.Connect(t, all.servers["r1"], "app"), create, drop, create)
		postgrestest.Exec(t, postgrestest.Connect(t, all.servers["r2"], "app"), create)
		conn := connect(t, all.dsn("r2", "client:secret", ""))
		if _, err := conn.Exec(t.Context(), "SELECT oid, typname FROM pg_type"); err != nil {
			t.Fatal(err)
		}
		all.transfer(t, "r1", "r2", false)
		if got := port(t, conn); got != all.servers["r2"].Port {
			t.Errorf("%s: after the transfer the session is at port %d", create, got)
		}
	}
}
