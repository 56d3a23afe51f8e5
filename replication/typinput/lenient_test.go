package typinput

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/sqltext"
)

// extremes are expressions at the edges of their types. Each {a|b} is a choice.
var extremes = []string{
	`'{294276-12-31 23:59:59|4714-11-24 00:00:00|0001-01-01 23:59:59}{.999999|.5|.4|}{| BC}'::timestamp::timestamp({0|3|5|6})`,
	`'{294276-12-31 23:59:59|4714-11-24 00:00:00}{.999999|.5|}{+00|-15:59|+15:59}{| BC}'::timestamptz::timestamptz({0|3|6})`,
	`make_interval(months => {-2147483647 - 1|-1|0|2147483647}, days => {-2147483647 - 1|0|1|2147483647})
		+ (interval '{-9223372036854775807|9223372036854775807|0} us' - interval '{0|1} us')`,
	`(timetz '{00:00|12:34:56.789|23:59:59.999999|24:00}{+00|-15:59}' AT TIME ZONE interval '{|-}{15:59:59|16:00|20:30|23:00:01|24:00|100:00|500000:00}')::timetz({0|6})`,
	`circle(point({0|-1.5e300|'NaN'::float8}, {1|-1e-300}), {-1|-0.1|-1e300|'-Infinity'::float8|'NaN'::float8|'-0'::float8|2})`,
	`makeaclitem({0|10|70001}, {10|70001|70002}, '{SELECT|USAGE}', {true|false})`,
	`acldefault('{r|n|f}', {10|70001})`,
	`ARRAY[tsrange('2000-01-01', '294276-12-31 23:59:59.9'::timestamp({0|1}))]`,
	`({'5874897-12-31'|'4714-11-24 BC'}::date + {0|1|-1})`,
	`'23:59:59.999999'::time({0|6})`,
	`({'92233720368547758.07'|'-92233720368547758.08'}::money)`,
	`(1e131071 * {1|9|-9} + {0|1e-16383})`,
	`({5e-324|1.7976931348623157e308}::float8 * {1|-1|0.5})`,
	`({1e-45|3.4028235e38}::float4)`,
	`({-128|0|127|92}::"char")`,
	`box(point({0|'NaN'::float8|'Infinity'::float8}, 1), point(2, {3|'NaN'::float8}))`,
	`polygon({2|12}, circle(point(0, 0), {1|-1|1e308}))`,
	`set_masklen({'255.255.255.255'|'::ffff:1.2.3.4'}::inet, {0|7|32})::{cidr|inet}`,
}

var choice = regexp.MustCompile(`\{[^{}]*\}`)

func connect(t *testing.T) *pgx.Conn {
	conn := postgrestest.Connect(t, postgrestest.Start(t, nil), "postgres")
	for name, value := range sqltext.TextFormSettings() {
		postgrestest.Exec(t, conn, fmt.Sprintf("SET %s = '%s'", name, value))
	}
	return conn
}

// read returns the text of the value that a text is read as.
func read(t *testing.T, conn *pgx.Conn, typ, text string) (string, error) {
	postgrestest.Exec(t, conn, "SAVEPOINT reading")
	defer postgrestest.Exec(t, conn, "ROLLBACK TO reading")
	result := conn.PgConn().ExecParams(t.Context(), "SELECT $1::"+typ, [][]byte{[]byte(text)}, nil, nil, nil).Read()
	if result.Err != nil {
		return "", result.Err
	}
	return string(result.Rows[0][0]), nil
}

func enable(t *testing.T, conn *pgx.Conn) {
	t.Helper()
	for _, types := range [][]uint32{{1033}, nil, nil} { // aclitem first
		if err := Enable(t.Context(), conn, types); err != nil {
			t.Fatal(err)
		}
	}
}

// Every value that the server can make is read back as it was, and Disable leaves no trace.
func TestExtremeValuesAreReadBack(t *testing.T) {
	conn := connect(t)
	random := rand.New(rand.NewPCG(1, 2))
	values := map[[2]string]bool{}
	for _, pattern := range extremes {
		before := len(values)
		for range 150 {
			sql := choice.ReplaceAllStringFunc(pattern, func(c string) string {
				options := strings.Split(c[1:len(c)-1], "|")
				return options[random.IntN(len(options))]
			})
			var typ, text string
			err := conn.QueryRow(t.Context(), "SELECT format_type(pg_typeof(v), -1), format('%s', v) FROM (SELECT "+sql+") s (v)", pgx.QueryExecModeExec).Scan(&typ, &text)
			if err == nil { // otherwise there is no such value
				values[[2]string{typ, text}] = true
			}
		}
		if len(values) == before {
			t.Errorf("no value of %s", pattern)
		}
	}
	catalogs := func() (digest string) {
		err := conn.QueryRow(t.Context(), `SELECT concat_ws(' ', (SELECT sum(typinput::oid::int8) FROM pg_type), (SELECT count(*) FROM pg_proc), (SELECT count(*) FROM pg_authid))`).Scan(&digest)
		if err != nil {
			t.Fatal(err)
		}
		return digest
	}
	before := catalogs()
	postgrestest.Exec(t, conn, "BEGIN")
	refused := map[string]int{}
	for v := range values {
		if _, err := read(t, conn, v[0], v[1]); err != nil {
			if refused[v[0]]++; !MayHelp(err) {
				t.Errorf("%s %s: %v is not recognised", v[0], v[1], err)
			}
		}
	}
	if t.Logf("of %d values PostgreSQL refuses %v", len(values), refused); len(refused) == 0 {
		t.Error("no value needs this package")
	}
	enable(t, conn)
	for v := range values {
		if got, err := read(t, conn, v[0], v[1]); err != nil || got != v[1] {
			t.Errorf("%s %.100s is read as %.100s: %v", v[0], v[1], got, err)
		}
	}
	if err := Disable(t.Context(), conn); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, conn, "COMMIT")
	if after := catalogs(); after != before {
		t.Errorf("the catalogs are %s, and were %s", after, before)
	}
}

func TestReferences(t *testing.T) {
	conn := connect(t)
	postgrestest.Exec(t, conn, `CREATE ROLE "12345"`, "CREATE ROLE clerk", "BEGIN")
	var clerk string
	if err := conn.QueryRow(t.Context(), "SELECT oid::text FROM pg_roles WHERE rolname = 'clerk'").Scan(&clerk); err != nil {
		t.Fatal(err)
	}
	const nothing, refused = `4[0-9]{9}`, ""
	cases := []struct{ typ, text, want string }{
		{"regclass", "pg_temp_7.t", nothing}, {"regclass", "pg_toast.pg_toast_70001_index", nothing}, {"regclass", "pg_toast_temp_7.pg_toast_70001", nothing},
		{"regtype", "pg_temp_7.t[]", nothing}, {"regnamespace", "pg_temp_7", nothing}, {"regproc", "pg_temp_7.f", nothing},
		{"regprocedure", "pg_temp_7.f(integer)", nothing}, {"regoper", "pg_temp_7.+", nothing}, {"regoperator", "pg_temp_7.+(integer,integer)", nothing},
		{"regcollation", "pg_temp_7.c", nothing}, {"regconfig", "pg_temp_7.c", nothing}, {"regdictionary", "pg_temp_7.d", nothing},
		{"regproc", "abs(integer)", `pg_catalog[.]abs`}, {"regoper", "+(integer,integer)", `pg_catalog[.][+]`},
		{"regclass", "pg_toast.pg_toast_2619", `pg_toast[.]pg_toast_2619`}, {"regclass", "public.missing", refused},
		{"aclitem", "70001=ar*w/12345", `70001=ar[*]w/12345`}, {"aclitem", clerk + "=r/clerk", nothing + "=r/clerk"}, {"aclitem", "missing=r/70001", refused},
	}
	for _, tc := range cases {
		if _, err := read(t, conn, tc.typ, tc.text); err != nil && !MayHelp(err) {
			t.Errorf("%s %s: %v is not recognised", tc.typ, tc.text, err)
		}
	}
	enable(t, conn)
	for _, tc := range cases {
		got, err := read(t, conn, tc.typ, tc.text)
		if (err != nil) != (tc.want == refused) || !regexp.MustCompile("^"+tc.want+"$").MatchString(got) {
			t.Errorf("%s %s is read as %q, want %q: %v", tc.typ, tc.text, got, tc.want, err)
		}
	}
}
