package preflight_test

import (
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/preflight"
)

func TestColumnTypes(t *testing.T) {
	t.Parallel()
	own := postgrestest.Connect(t, postgrestest.Start(t, nil), "postgres")
	postgrestest.Exec(t, own, "CREATE DOMAIN op AS regoper", "CREATE TYPE call AS (o op[])", "CREATE TABLE t (a regproc, b call, c regprocedure)",
		"CREATE TABLE child () INHERITS (t)", "CREATE UNLOGGED TABLE passing (a regproc)")
	_, problems, err := preflight.Check(ctx(t), own, preflight.CheckOptions{})
	if err != nil || len(problems) != 1 || problems[0].Fatal || !strings.HasSuffix(problems[0].Text, ": public.t.a, public.t.b") {
		t.Errorf("got %v, %v, want a warning of t.a and t.b", problems, err)
	}
}

func TestBoxColumns(t *testing.T) {
	t.Parallel()
	own := postgrestest.Connect(t, postgrestest.Start(t, nil), "postgres")
	postgrestest.SkipWithoutExtension(t, own, "postgis")
	postgrestest.Exec(t, own, "CREATE EXTENSION postgis", "CREATE TABLE t (a box2d, b box3d[], c geometry)", "CREATE VIEW v AS TABLE t")
	_, problems, err := preflight.Check(ctx(t), own, preflight.CheckOptions{})
	if err != nil || len(problems) != 1 || problems[0].Fatal || !strings.HasSuffix(problems[0].Text, ": public.t.a, public.t.b") {
		t.Errorf("got %v, %v, want a warning of t.a and t.b", problems, err)
	}
}
