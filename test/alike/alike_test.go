package alike

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/sqltext"
	"quorate/test/skip"
)

func TestMain(m *testing.M) { postgrestest.Run(m) }

var (
	integers = []string{"0", "-1", "7", "32767", "-32768"}
	decimals = []string{"0", "-0", "0.5", "1.5", "-2.5", "0.1", "1e-7", "123456.789", "16777217", "1e18", "1e30", "NaN", "Infinity", "-Infinity"}
	texts    = []string{"", "a", "b  ", "ä", "0x1F", "1_000", "{A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11}", "a0eebc999c0b4ef8bb6d6bb9bd380a11", `{"b": 1.0, "a": "\u00e4", "b": 1e2}`, "[1,]", "1e400"}
	jsons    = []string{`{"b": 1.0, "a": [null, "\u00e4\n"], "b": 1e2}`, `[1, {"a": 2}]`, `"a"`, "null", "-0.0"}
	moments  = []string{"2020-06-01 12:34:56.789012", "2021-03-14 02:30", "2021-11-07 01:30", "0044-03-15 BC", "infinity", "1999-12-31 23:59:59.999999"}
)

// samples are values of each type that an entry takes.
var samples = map[string][]string{
	"smallint": integers, "integer": append(integers, "2147483647"), "bigint": append(integers, "9007199254740993", "-9223372036854775808"),
	"numeric": decimals, "real": decimals, "double precision": decimals, "boolean": {"t", "f"},
	"text": texts, "character varying": texts, "bpchar": texts, "text[]": {"{a}", "{a,1}", "{1,a}", "{}"}, "json": jsons, "jsonb": jsons,
	"uuid": {"a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11", "00000000-0000-0000-0000-000000000000"}, "mood": {"a", "ä"},
	"date": moments, "timestamp without time zone": moments, "timestamp with time zone": moments,
	"time without time zone": {"24:00", "01:02:03.456789"}, "time with time zone": {"23:59:59-11:30"}, "interval": {"1 mon 2 days 25:00:00.5", "-1 hour"},
}

// entries lists the SQL of each cast and call, with the types of its arguments. The second argument of a cast's function is a modifier.
const entries = `
	SELECT '%s::' || replace(format_type(target, -1), 'anyenum', 'mood'), ARRAY[replace(format_type(source, -1), 'anyenum', 'mood')] FROM quorate.alike_conversions()
	UNION ALL
	SELECT format('pg_catalog.%I(%s%s%s)', proname, repeat('%s, ', pronargs - 1), CASE WHEN provariadic <> 0 THEN 'VARIADIC ' END, '%s'),
	       ARRAY(SELECT format_type(t, -1) FROM unnest(proargtypes::oid[]) t)
	  FROM pg_proc p WHERE quorate.is_alike_function(p) AND NOT EXISTS (SELECT FROM pg_cast c WHERE c.castfunc = p.oid AND c.castsource = c.casttarget)
	UNION ALL
	SELECT '%s::' || modified, ARRAY[type] FROM (VALUES ('numeric(8, 1)', 'numeric'), ('varchar(2)', 'text'), ('char(3)', 'text'),
	       ('timestamp(2)', 'timestamp without time zone'), ('timestamp AT TIME ZONE ''Asia/Tokyo''', 'timestamp with time zone'),
	       ('date AT TIME ZONE ''Asia/Tokyo''', 'date')) m (modified, type)`

func serverOf(t *testing.T, major string) *pgx.Conn {
	t.Helper()
	postgrestest.SkipIfShort(t)
	fetch := exec.CommandContext(t.Context(), "../versions/fetch.sh", major)
	bin, err := fetch.Output()
	if fetch.ProcessState.ExitCode() == 3 {
		skip.Because(t, skip.NoProgram, "PostgreSQL %s cannot be had", major)
	} else if err != nil {
		t.Fatalf("install PostgreSQL %s: %v", major, err)
	}
	conn := postgrestest.Connect(t, postgrestest.StartFrom(t, strings.TrimSpace(string(bin)), nil), "postgres")
	postgrestest.Exec(t, conn, "CREATE TYPE mood AS ENUM ('a', 'ä')", "SET TimeZone = 'America/New_York'",
		`CREATE FUNCTION outcome(expression text) RETURNS text LANGUAGE plpgsql AS $$
		 BEGIN EXECUTE format('SELECT quote_nullable(%s)', expression) INTO expression; RETURN expression; EXCEPTION WHEN data_exception OR feature_not_supported THEN RETURN 'refused'; END $$`)
	return conn
}

// expressions returns an entry with each combination of samples.
func expressions(t *testing.T, sql string, types []string) []string {
	if len(types) == 0 {
		return []string{sql}
	}
	if samples[types[0]] == nil {
		t.Fatalf("%s takes type %s, of which there are no samples", sql, types[0])
	}
	var all []string
	for _, value := range samples[types[0]] {
		all = append(all, expressions(t, strings.Replace(sql, "%s", fmt.Sprintf("%s::%s", sqltext.Literal(value), types[0]), 1), types[1:])...)
	}
	return all
}

func TestListedResultsAreAlike(t *testing.T) {
	oldest, newest := serverOf(t, "15"), serverOf(t, "18")
	if err := catalog.Install(t.Context(), newest, catalog.Options{ClusterID: "c1", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	var sql string
	var types, all []string
	rows, _ := newest.Query(t.Context(), entries)
	count, err := pgx.ForEachRow(rows, []any{&sql, &types}, func() error { all = append(all, expressions(t, sql, types)...); return nil })
	if err != nil || count.RowsAffected() < 200 {
		t.Fatalf("%d entries: %v", count.RowsAffected(), err)
	}
	var outcomes [2][]string
	for i, conn := range []*pgx.Conn{oldest, newest} {
		if err := conn.QueryRow(t.Context(), "SELECT ARRAY(SELECT public.outcome(e) FROM unnest($1::text[]) e)", all).Scan(&outcomes[i]); err != nil {
			t.Fatal(err)
		}
	}
	for i, expression := range all {
		if outcomes[0][i] != outcomes[1][i] {
			t.Errorf("%s gives %s on PostgreSQL 15, and %s on 18", expression, outcomes[0][i], outcomes[1][i])
		}
	}
	t.Logf("%d entries, %d expressions", count.RowsAffected(), len(all))
}
