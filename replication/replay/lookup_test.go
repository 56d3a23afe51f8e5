package replay

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/entry"
)

var shapeSeeds = flag.Uint64("shapes", 24, "how many tables TestStatisticsDecideNothing generates")

const shapeRows = 1500

// drawnTable is a generated table s.t. Column g numbers its rows, and a, b and c together tell them apart.
type drawnTable struct {
	create    []string
	row       string // the values of row g
	keyed     bool
	owned     bool // its statements run as its owner, and have constants for parameters
	selective bool // without a key: an index tells its rows apart
}

func pick[T any](r *rand.Rand, among ...T) T { return among[r.IntN(len(among))] }

// drawTable makes the kind of identity go round with the seed, so that few seeds have all kinds.
func drawTable(seed uint64, owner string) drawnTable {
	r := rand.New(rand.NewPCG(seed, 0))
	identity := []string{"primary key", "index", "full with primary key", "none", "index", "none"}[seed%6]
	key := pick(r, []string{"c"}, []string{"a", "c"}, []string{"a", "b", "c"})
	numbers := map[string]string{"a": "g % 3", "b": "g % 7", "c": []string{"g", "g / 3", "g / 21"}[len(key)-1]}
	types, definitions, values := map[string]string{}, "", ""
	for _, name := range []string{"a", "b", "c"} {
		types[name] = pick(r, "int", "int8", "text", "varchar(20)", "char(20)", "numeric", "uuid", "public.code", "int[]")
		if name == "a" && r.IntN(3) == 0 {
			types[name] = pick(r, "public.digit", "public.digit", "public.small_digit")
		}
		form, special := map[string]string{"uuid": "md5((%s)::text)", "int[]": "ARRAY[%s]"}[types[name]]
		if !special {
			form = "(%s)::text"
		}
		definitions += fmt.Sprintf("%s %s NOT NULL, ", name, types[name])
		values += fmt.Sprintf(form+"::%s, ", numbers[name], types[name])
	}
	s := drawnTable{row: values + "g, nullif(g % 2, 0), g, 'row'", keyed: identity != "none"}
	add := func(format string, args ...any) { s.create = append(s.create, fmt.Sprintf(format, args...)) }
	add("CREATE SCHEMA s AUTHORIZATION %s", owner)
	definitions += "g int, odd int, n int, note text"
	if s.owned = r.IntN(4) == 0; s.owned {
		add("SET ROLE %s", owner)
		definitions += " CHECK (public.anything(note))"
	}
	leaves := []string{"t"}
	if types["a"] == "public.digit" && len(key) > 1 && identity != "index" {
		leaves = []string{"t0", "t1"}
		add("CREATE TABLE s.t (%s) PARTITION BY HASH (a)", definitions)
		for i, leaf := range leaves {
			add("CREATE TABLE s.%s PARTITION OF s.t FOR VALUES WITH (MODULUS 2, REMAINDER %d)", leaf, i)
		}
	} else {
		add("CREATE TABLE s.t (%s)", definitions)
	}

	others := []string{"(odd)", "(a)", "(note) WHERE c IS NOT NULL", "((n + 1))"}
	if s.keyed {
		others = append(others, "(note, c)", "(odd) INCLUDE (a, b, c, g, n, note)", "(b, a)", "USING hash (c)", "(odd) WHERE a IS NOT NULL")
		others = append(others, [][]string{nil, {"(c)", "(c, a)"}, {"(c)", "(a, c)", "(a, b)", "(c, b, a)"}}[len(key)-1]...)
	}
	r.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	others = others[:pick(r, 0, 1, 2, 4)]
	var indexes []string
	for _, other := range others {
		indexes = append(indexes, "CREATE INDEX ON s.t "+other)
	}
	switch identity {
	case "none":
		if s.selective = r.IntN(4) > 0; s.selective {
			indexes = append(indexes, "CREATE INDEX ON s.t "+pick(r, "(g)", "(b, odd, g DESC)", "USING hash (g)", "(g) WHERE g IS NOT NULL", "(b, g, (n + 2))"))
		}
	case "index":
		columns := slices.Clone(key)
		for i, name := range key {
			if types[name] == "text" || types[name] == "varchar(20)" || types[name] == "public.code" {
				columns[i] += pick(r, "", ` COLLATE "POSIX"`, " text_pattern_ops")
			}
			columns[i] += pick(r, "", " DESC", " NULLS FIRST")
		}
		indexes = append(indexes, "CREATE UNIQUE INDEX key ON s.t ("+strings.Join(columns, ", ")+"); ALTER TABLE s.t REPLICA IDENTITY USING INDEX key")
	default:
		indexes = append(indexes, "ALTER TABLE s.t ADD PRIMARY KEY ("+strings.Join(key, ", ")+")")
	}
	r.Shuffle(len(indexes), func(i, j int) { indexes[i], indexes[j] = indexes[j], indexes[i] }) // their order decides ties
	s.create = append(s.create, indexes...)
	for _, leaf := range leaves {
		add("ALTER TABLE s.%s SET (autovacuum_enabled = off)", leaf)
		if identity == "none" || identity == "full with primary key" {
			add("ALTER TABLE s.%s REPLICA IDENTITY FULL", leaf)
		}
	}
	add("RESET ROLE")
	add("INSERT INTO s.t SELECT %s FROM generate_series(1, %d) g", s.row, shapeRows)
	return s
}

// falsehoods return the statements that give the tables in schema s their statistics.
var falsehoods = []func(r *rand.Rand) []string{
	func(*rand.Rand) []string { return []string{"ANALYZE s.t"} },
	func(*rand.Rand) []string {
		return []string{"UPDATE pg_class SET reltuples = 1, relpages = 1000, relallvisible = 1000 WHERE relnamespace = 's'::regnamespace"}
	},
	func(r *rand.Rand) []string {
		return []string{"ANALYZE s.t", fmt.Sprintf("SELECT setseed(%f)", r.Float64()),
			`UPDATE pg_class SET reltuples = ('{0,1,30,1e5,1e9}'::real[])[1 + floor(random() * 5)], relpages = ('{1,10,1000}'::int[])[1 + floor(random() * 3)]
			  WHERE relnamespace = 's'::regnamespace`,
			`UPDATE pg_statistic SET stadistinct = ('{1,2,-1}'::real[])[1 + floor(random() * 3)], stanullfrac = floor(random() * 2)
			  WHERE starelid IN (SELECT oid FROM pg_class WHERE relnamespace = 's'::regnamespace)`}
	},
}

// work is what the server has counted for the tables in schema s.
type work struct{ tableScans, keyScans, otherScans, rows int64 }

func workSoFar(t *testing.T, conns ...*pgx.Conn) (w work) {
	t.Helper()
	for _, conn := range conns {
		postgrestest.Exec(t, conn, "SELECT pg_stat_force_next_flush()")
	}
	err := conns[0].QueryRow(t.Context(), `SELECT sum(scans * (i IS NULL)::int), coalesce(sum(scans * key::int), 0), coalesce(sum(scans * (NOT key)::int), 0),
		       sum(pg_stat_get_tuples_returned(c.oid))
		  FROM pg_class c LEFT JOIN pg_index i ON i.indexrelid = c.oid, pg_stat_get_numscans(c.oid) scans, LATERAL (SELECT indisprimary OR indisreplident) k (key)
		 WHERE c.relnamespace = 's'::regnamespace`).Scan(&w.tableScans, &w.keyScans, &w.otherScans, &w.rows)
	if err != nil {
		t.Fatal(err)
	}
	return w
}

func (w work) since(before work) work {
	return work{w.tableScans - before.tableScans, w.keyScans - before.keyScans, w.otherScans - before.otherScans, w.rows - before.rows}
}

// plansOf returns the plans that the server has for the session's statements on rows.
func plansOf(t *testing.T, s *Session) []string {
	t.Helper()
	var plans []string
	for _, p := range s.plans.plans {
		for _, st := range append(slices.Collect(maps.Values(p.others)), p.update, p.updateMany, p.remove, p.removeMany) {
			if st == nil || st.name == "" {
				continue
			}
			n := one[int](t, s.conn, "SELECT cardinality(parameter_types) FROM pg_prepared_statements WHERE name = $1", st.name)
			postgrestest.Exec(t, s.conn, fmt.Sprint("BEGIN; SET LOCAL enable_sort = ", !st.inOrder))
			rows, _ := s.conn.Query(t.Context(), "EXPLAIN (COSTS OFF) EXECUTE "+st.name+" (NULL"+strings.Repeat(", NULL", n-1)+")")
			lines, err := pgx.CollectRows(rows, pgx.RowTo[string])
			if err != nil {
				t.Fatal(err)
			}
			postgrestest.Exec(t, s.conn, "ROLLBACK")
			plans = append(plans, strings.Join(lines, "\n"))
		}
	}
	slices.Sort(plans)
	return slices.Compact(plans)
}

// repairFromItself undoes transactions, and takes their rows from the same database. It returns the connection that has read them.
func (p *pair) repairFromItself(s *Session, undo []Transaction) *pgx.Conn {
	p.t.Helper()
	ctx := p.t.Context()
	postgrestest.Exec(p.t, p.target, "BEGIN ISOLATION LEVEL REPEATABLE READ")
	defer postgrestest.Exec(p.t, p.target, "ROLLBACK")
	rows, err := ConnectRows(ctx, p.server.DSN(p.destDB), one[string](p.t, p.target, "SELECT pg_export_snapshot()"))
	if err != nil {
		p.t.Fatal(err)
	}
	p.t.Cleanup(rows.Close)
	_, err = s.Repair(ctx, Repair{Undo: undo, Slot: s.Applied() + 1, RowsMax: shapeRows, Rows: rows.Copy,
		Log: func(func(*Transaction) error) error { return nil }, Record: func(context.Context, *pgx.Conn) error { return nil }})
	if err != nil {
		p.t.Fatal(err)
	}
	postgrestest.Exec(p.t, rows.conn, "ROLLBACK")
	return rows.conn
}

// TestStatisticsDecideNothing replays and repairs the same changes of generated tables under true and false
// statistics. The plans must be the same, and the rows that they read must be few.
func TestStatisticsDecideNothing(t *testing.T) {
	p := newPair(t)
	if err := catalog.Prepare(t.Context(), p.target); err != nil {
		t.Fatal(err)
	}
	owner := "owner_" + p.sourceDB
	p.do("CREATE ROLE " + owner)
	p.both("CREATE SCHEMA s", "CREATE DOMAIN code AS text COLLATE \"C\"", "CREATE TYPE digit AS ENUM ('0', '1', '2')", "CREATE DOMAIN small_digit AS digit",
		"CREATE FUNCTION anything(text) RETURNS bool LANGUAGE plpgsql AS 'BEGIN RETURN true; END'")
	for seed := range *shapeSeeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			p.t = t
			shape := drawTable(seed, owner)
			create := append([]string{"DROP SCHEMA s CASCADE"}, shape.create...)
			t.Log(strings.Join(create, ";\n"))
			p.do(create...)
			p.drop()
			p.do("UPDATE s.t SET n = -n WHERE g % 25 = 0", "UPDATE s.t SET note = 'one' WHERE g = 1400", "DELETE FROM s.t WHERE g = 1301",
				"DELETE FROM s.t WHERE g % 25 = 1", "UPDATE s.t SET n = 0 WHERE g BETWEEN 1202 AND 1204", "UPDATE s.t SET note = note WHERE g = 1402",
				fmt.Sprintf("UPDATE s.t SET (a, b, c, g, odd, n, note) = (SELECT %s FROM (SELECT g + 2100) moved (g)) WHERE g IN (1102, 1103)", shape.row))
			changes := p.transactions()
			var truePlans []string
			for variant, falsify := range falsehoods {
				postgrestest.Exec(t, p.target, slices.Concat(create, falsify(rand.New(rand.NewPCG(seed, 1))))...)
				s := p.connect()
				check := func(what string, w work, rows int64) {
					t.Helper()
					var ok bool
					switch {
					case shape.keyed: // a key is looked up in each partition, and may have an old version
						// For a constant, the planner itself may look at the ends of any index.
						ok = w.tableScans == 0 && w.keyScans >= rows && (w.otherScans == 0 || shape.owned) && w.rows <= 6*rows
					case shape.selective:
						ok = w.tableScans == 0 && w.rows <= 40*rows
					default: // once for a run, or once for each of a few rows
						ok = w.rows <= 5*shapeRows*min(rows, wholeFewMax)/2 && (rows <= wholeFewMax || w.rows <= 3*shapeRows)
					}
					if !ok || w.rows == 0 {
						t.Errorf("statistics %d, %s of %d rows: %+v", variant, what, rows, w)
					}
				}
				before := workSoFar(t, p.target, s.conn)
				for i, tx := range changes {
					tx.Slot = s.Applied() + 1
					p.apply(s, []Transaction{tx})
					after := workSoFar(t, p.target, s.conn)
					check(fmt.Sprint("change ", i), after.since(before), int64(tx.Payload.Header.Changes))
					before = after
				}
				plans := plansOf(t, s)
				if variant == 0 {
					truePlans = plans
				}
				for i, plan := range plans {
					if len(plans) != len(truePlans) || plan != truePlans[i] {
						t.Fatalf("statistics %d give the plan\n%s\ninstead of\n%s", variant, plan, truePlans[min(i, len(truePlans)-1)])
					}
					if strings.Contains(plan, "(SubPlan") {
						t.Fatalf("a subquery is run for each row:\n%s", plan)
					}
				}
				if shape.keyed {
					reader := p.repairFromItself(s, []Transaction{changes[0], changes[3]})
					check("the repair", workSoFar(t, p.target, s.conn, reader).since(before), 2*shapeRows/25)
					reader.Close(t.Context())
				}
				p.same("s.t")
				if retries := s.Stats().Retries; retries != 0 {
					t.Errorf("%d batches were repeated", retries)
				}
				s.Close()
			}
		})
	}
}

// TestTemporalKeyIsLookedUp: a row is found by the index of a key WITHOUT OVERLAPS, and not by reading its history.
func TestTemporalKeyIsLookedUp(t *testing.T) {
	p := newPair(t)
	postgrestest.Since(t, p.server, 18)
	p.both(`CREATE EXTENSION btree_gist; CREATE TABLE rates (currency text, valid daterange, rate numeric, PRIMARY KEY (currency, valid WITHOUT OVERLAPS));
		INSERT INTO rates SELECT 'USD', daterange(date '2010-01-01' + i, date '2010-01-02' + i), 1 FROM generate_series(1, 2000) i`)
	p.do("UPDATE rates SET rate = 2 WHERE valid && daterange('2015-01-01', '2015-02-01')", "DELETE FROM rates WHERE valid && daterange('2015-03-01', '2015-04-01')")
	s := p.connect()
	p.apply(s, p.transactions())
	postgrestest.Exec(t, s.conn, "SELECT pg_stat_force_next_flush()", "SELECT")
	if read := one[int](t, s.conn, "SELECT (seq_tup_read + idx_tup_fetch)::int FROM pg_stat_user_tables WHERE relname = 'rates'"); read < 62 || read > 5000 {
		t.Errorf("replay has read %d rows to change 62", read)
	}
	p.same("rates")
}

// TestConsecutiveKeysAreDeletedByRange also deletes the ends of the type, and keys with a gap between them.
func TestConsecutiveKeysAreDeletedByRange(t *testing.T) {
	p := newPair(t)
	p.both(`CREATE SCHEMA s`, `CREATE TABLE s.t (id int8 PRIMARY KEY)`,
		`INSERT INTO s.t SELECT generate_series(500, -500, -1) UNION ALL VALUES (9223372036854775807), (-9223372036854775808)`)
	postgrestest.Exec(t, p.target, falsehoods[1](nil)...) // the table seems to have one row
	s := p.connect()
	p.do(`DELETE FROM s.t WHERE id <> 7 AND id NOT BETWEEN 100 AND 200`)
	before := workSoFar(t, p.target, s.conn)
	p.apply(s, p.transactions())
	if w := workSoFar(t, p.target, s.conn).since(before); w.keyScans != 5 || w.tableScans != 0 {
		t.Errorf("five ranges took %+v", w)
	}
	p.same("s.t")

	postgrestest.Exec(t, p.target, `DELETE FROM s.t WHERE id = 150`)
	p.do(`DELETE FROM s.t`)
	var conflict *ConflictError
	if err := s.Apply(t.Context(), p.transactions()); !errors.As(err, &conflict) || conflict.Key != "(id)=(150)" {
		t.Errorf("a range lacks a row: %v", err)
	}
}

// TestNeighboursWithoutKey: a span that has as many rows as the run is deleted only if all their values are the run's.
func TestNeighboursWithoutKey(t *testing.T) {
	for _, index := range []string{"(at)", "(at DESC)", "(n, at)", "((n + 1))"} {
		t.Run(index, func(t *testing.T) {
			p := newPair(t)
			p.both(`CREATE SCHEMA s`, `CREATE TYPE mood AS ENUM ('sad', 'glad')`, `CREATE DOMAIN code AS varchar(9)`,
				`CREATE TABLE s.t (at timestamptz, n int, f float8, u text COLLATE "POSIX", t numeric, m mood, c code, v varchar, a int[], b bytea, ch "char")`,
				`CREATE INDEX ON s.t `+index, `ALTER TABLE s.t REPLICA IDENTITY FULL`,
				`INSERT INTO s.t SELECT to_timestamp(g / 2), g, g % 50, nullif(g % 3, 0), 1.0, 'sad', 'c', 'v', '{1}', 'b', 'c' FROM generate_series(0, 1999) g`)
			s := p.connect()
			for _, rows := range []string{"n < 100", "n < 201", "n < 300 AND n <> 250", "n > 1000 AND n % 9 = 0"} {
				p.do(`DELETE FROM s.t WHERE ` + rows)
				p.apply(s, p.transactions())
				p.same("s.t")
			}
			if retries := s.Stats().Retries; retries != 0 {
				t.Errorf("%d batches were repeated", retries)
			}
			p.do(`DELETE FROM s.t WHERE n < 502`)
			batch := p.transactions()
			// The last row of the run stays the last when it is updated.
			for _, difference := range [][3]string{{"f", "2", "1"}, {"u", "''", "NULL"}, {"t", "1.00", "1.0"}, {"m", "'glad'", "'sad'"}, {"c", "'C'", "'c'"}} {
				const set = "UPDATE s.t SET %s = %s WHERE n = 501"
				postgrestest.Exec(t, p.target, fmt.Sprintf(set, difference[0], difference[1]))
				var conflict *ConflictError
				if err := s.Apply(t.Context(), batch); !errors.As(err, &conflict) {
					t.Fatalf("column %s differs: %v", difference[0], err)
				}
				postgrestest.Exec(t, p.target, fmt.Sprintf(set, difference[0], difference[2]))
				s.Close()
				s = p.connect()
			}
			p.apply(s, batch)
			p.same("s.t")
		})
	}
}

// TestNeighboursNeedNoSort forbids temporary files, which the general search needs for this run.
func TestNeighboursNeedNoSort(t *testing.T) {
	for _, index := range []string{"(at)", "(at DESC)", "((n + 1))"} {
		p := newPair(t)
		p.both(`CREATE TABLE t (at timestamp, n int, note text)`, `CREATE INDEX ON t `+index, `ALTER TABLE t REPLICA IDENTITY FULL`,
			`INSERT INTO t SELECT '2026-01-01'::timestamp + g % 2500 * interval '0.1s', g, md5(g::text) FROM generate_series(1, 5000) g`)
		s := p.connect()
		postgrestest.Exec(t, s.conn, "SET work_mem = '64kB'", "SET temp_file_limit = 0")
		p.do(`DELETE FROM t WHERE n % 2500 < 2000`)
		if _, err := s.attempt(t.Context(), p.transactions(), false); err != nil {
			t.Fatalf("index %s: %v", index, err)
		}
		p.same("t")
	}
}

// TestBinaryArraysMeanTheirText has the server write back what it has read in binary.
func TestBinaryArraysMeanTheirText(t *testing.T) {
	s := newPair(t).connect()
	for typ, texts := range map[string]struct{ usual, unusual []string }{
		"text":              {usual: []string{"", "NULL", `"ä\{,`}},
		"character varying": {usual: []string{" a "}},
		"integer":           {[]string{"-2147483648", "-1", "2147483647"}, []string{"2147483648", "1.5", ""}},
		"bigint":            {usual: []string{"-9223372036854775808", "9223372036854775807"}},
		"double precision":  {usual: []string{"-0", "NaN", "-Infinity", "5e-324", "1.7976931348623157e+308", "0.14285714285714285"}},
		"timestamp without time zone": {[]string{"0001-01-01 00:00:00", "1582-10-10 01:02:03.5", "1969-12-31 23:59:59.999999", "9999-12-31 23:59:59.000001"},
			[]string{"infinity", "0001-01-01 00:00:00 BC", "10000-01-01 00:00:00"}},
		"timestamp with time zone": {[]string{"2024-02-29 12:00:00.25+00"}, []string{"-infinity", "2024-02-29 12:00:00+01", "0044-03-15 12:00:00+00 BC"}},
	} {
		array := func(text string) []byte {
			return binaryArray(typ, []entry.Value{{Kind: entry.Null}, {Kind: entry.Text, Data: []byte(text)}}, 1, 0)
		}
		for _, text := range texts.usual {
			got := s.conn.PgConn().ExecParams(t.Context(), "SELECT unnest($1::"+typ+"[])", [][]byte{array(text)}, nil, []int16{pgx.BinaryFormatCode}, nil).Read()
			if got.Err != nil || len(got.Rows) != 2 || got.Rows[0][0] != nil || string(got.Rows[1][0]) != text {
				t.Errorf("%s %q arrives as %q: %v", typ, text, got.Rows, got.Err)
			}
		}
		for _, text := range texts.unusual {
			if array(text) != nil {
				t.Errorf("%s %q is not left to the server", typ, text)
			}
		}
	}
}
