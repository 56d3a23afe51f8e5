package replay

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/eventually"
)

// Hidden indexes go before an index of the application is made idle, and only once.
func TestBuildsEndBeforeIndexIdles(t *testing.T) {
	state := fallbackState{hiddenIndexes: true}
	r := refusalOf(&ConflictError{Table: "public.t", Err: &pgconn.PgError{Code: "23505", SchemaName: "public", ConstraintName: "u"}})
	state.enableNext(r)
	if state.enableNext(r); !state.rowByRow || !state.withoutBuilds || state.idle != nil {
		t.Errorf("after two refusals: %+v", state)
	}
	if state.enableNext(r); len(state.idle) != 1 || state.enableNext(r) != nil {
		t.Errorf("after three refusals: %+v", state)
	}
}

// TestFallbacksEnd repeats one refusal: each fallback that fits is tried once, in order.
func TestFallbacksEnd(t *testing.T) {
	const domains, hollow, lend, lenient, lift, rowByRow, idle, compress = 1, 2, 3, 4, 7, 8, 11, 12
	row := func(code, constraint string) error {
		return &ConflictError{Slot: 7, Table: "public.t", Err: &pgconn.PgError{Code: code, SchemaName: "public", ConstraintName: constraint}}
	}
	for _, tc := range []struct {
		name string
		err  error
		want []int
	}{
		{"a check constraint", row("23514", "c"), []int{lift, rowByRow}},
		{"a missing right", row("42501", ""), []int{lend, lift, rowByRow}},
		{"a value out of range", row("22008", ""), []int{lenient, lift, rowByRow}},
		{"a unique index", row("23505", "u"), []int{rowByRow, idle}},
		{"a large index entry", row("54000", "i"), []int{lift, rowByRow, compress}},
		{"a missing row", &ConflictError{Table: "public.t", Found: "no row"}, []int{rowByRow}},
		{"a schema change", &ConflictError{Slot: 7, Want: wantSchemaChange, Err: &pgconn.PgError{Code: "23514"}}, []int{domains, hollow, rowByRow}},
		{"a refusal without a table", &pgconn.PgError{Code: "22003"}, []int{rowByRow}},
		{"a lost connection", errors.New("EOF"), nil},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var state fallbackState
			var got []int
			for range len(fallbacks) + 1 {
				next := state.enableNext(refusalOf(tc.err))
				for i := range fallbacks {
					if next == &fallbacks[i] {
						got = append(got, i)
					}
				}
			}
			if !slices.Equal(got, tc.want) {
				t.Errorf("fallbacks %v, want %v", got, tc.want)
			}
		})
	}
}

// The writer of these rows chooses the only method of compression with which they fit into an index.
func TestEntriesThatFitWithOneCompression(t *testing.T) {
	const (
		lz4      = "repeat('abc', 100000)"
		pglz     = "(SELECT string_agg(left(md5(g::text), 3) || 'xyz', '') FROM generate_series(1, 730) g)"
		withLZ4  = "SET default_toast_compression = lz4; "
		withPGLZ = "SET default_toast_compression = pglz; "
	)
	p, s := installed(t)
	postgrestest.SkipWithoutLZ4(t, p.source)
	p.carried(s, "CREATE TABLE keyed (id int PRIMARY KEY, v text)", "CREATE INDEX ON keyed (v)", "CREATE TABLE whole (id int, v text)", "CREATE INDEX ON whole (v)",
		"CREATE FUNCTION loud(v text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN upper(v); END'",
		"CREATE TABLE owned (id int PRIMARY KEY, v text)", "CREATE INDEX ON owned (loud(v))", "ALTER TABLE owned OWNER TO pg_monitor", "CREATE TABLE other (id int)")
	if _, err := p.source.Exec(t.Context(), withLZ4+"INSERT INTO keyed VALUES (0, "+pglz+")"); !isCode(err, programLimitExceeded) {
		t.Fatalf("the value for pglz with lz4: got %v, want it not to fit", err)
	}
	for _, table := range []string{"keyed", "whole", "owned"} {
		insert := "INSERT INTO other VALUES (1); INSERT INTO " + table
		for _, sql := range []string{
			withLZ4 + insert + " VALUES (1, " + lz4 + "), (2, 'short'); " + withPGLZ + insert + " VALUES (3, " + pglz + "); " + withLZ4 + insert + " VALUES (4, " + lz4 + ")",
			withLZ4 + "UPDATE " + table + " SET v = " + lz4 + " || 'd' WHERE id = 2; UPDATE " + table + " SET id = 5 WHERE id = 1; DELETE FROM " + table + " WHERE id = 4",
		} {
			p.do(sql)
			p.apply(s, p.transactions())
			p.same(table, "other")
		}
	}
}

// While DROP INDEX CONCURRENTLY waits for readers, the leader takes rows that the index
// forbids. The command may be interrupted then, and be repeated later.
func TestRowsBeforeUniqueIndexIsDropped(t *testing.T) {
	p, s := installed(t)
	p.carried(s, `CREATE TABLE guest (id int PRIMARY KEY, email text, n int UNIQUE)`, `CREATE UNIQUE INDEX "guest;email" ON guest (email)`, `INSERT INTO guest SELECT g, 'e' || g, g FROM generate_series(1, 9) g`)
	first, second, dropper := postgrestest.Connect(t, p.server, p.sourceDB), postgrestest.Connect(t, p.server, p.sourceDB), postgrestest.Connect(t, p.server, p.sourceDB)
	postgrestest.Exec(t, first, "BEGIN", "SELECT FROM guest")
	done := make(chan error, 1)
	go func() {
		_, err := dropper.Exec(t.Context(), `DROP INDEX CONCURRENTLY "guest;email"`)
		done <- err
	}()
	// The command changes the state first, and then chooses the readers to wait for.
	waits := fmt.Sprintf("cardinality(pg_blocking_pids(%d)) > 0", dropper.PgConn().PID())
	await := func(state string) {
		t.Helper()
		eventually.True(t, 20*time.Second, "the command waits and the index is no longer "+state, func() bool {
			return one[bool](t, p.source, "SELECT NOT "+state+" AND "+waits+` FROM pg_index WHERE indexrelid = '"guest;email"'::regclass`)
		})
	}
	await("indisvalid")
	postgrestest.Exec(t, second, "BEGIN", "SELECT FROM guest")
	postgrestest.Exec(t, first, "COMMIT")
	await("indislive")
	p.do(`INSERT INTO guest VALUES (10, 'e1', 10), (11, 'e1', 11)`, `UPDATE guest SET email = 'e1' WHERE id = 5`)
	p.apply(s, p.transactions())
	p.same("guest")

	postgrestest.Exec(t, p.source, "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE query LIKE 'DROP INDEX CONCURRENTLY%' AND datname = current_database()")
	var pg *pgconn.PgError
	if err := <-done; !errors.As(err, &pg) || pg.Code != "57014" {
		t.Fatalf("the interrupted command ended with %v", err)
	}
	postgrestest.Exec(t, second, "COMMIT")
	p.do(`INSERT INTO guest VALUES (12, 'e2', 12)`, `DROP INDEX CONCURRENTLY "guest;email"`, `CREATE UNIQUE INDEX "guest;email" ON guest (email, id)`)
	p.apply(s, p.transactions())
	p.same("guest")
	if want, got := shape(t, p.source), shape(t, p.target); want != got {
		t.Errorf("the region has\n%s\nwant\n%s", got, want)
	}

	// A constraint is never dropped in this way: the databases differ.
	p.do("DELETE FROM guest WHERE id = 9")
	p.drop()
	p.do("INSERT INTO guest VALUES (99, 'e99', 9)")
	var conflict *ConflictError
	if err := s.Apply(t.Context(), p.transactions()); !errors.As(err, &conflict) || conflict.Key != "(id)=(99)" {
		t.Errorf("a row that contradicts a constraint: %v", err)
	}
}

// Rows that the leader wrote in an order that its unique index allows do not cost the index
// here, whatever the order in which many of them are replayed together.
func TestUniqueIndexOutlivesOrder(t *testing.T) {
	p, s := installed(t)
	p.carried(s, `CREATE TABLE item (id int PRIMARY KEY, place int)`, `CREATE UNIQUE INDEX ON item (place)`, `INSERT INTO item SELECT g, g FROM generate_series(1, 500) g`)
	p.do(`DO $$ BEGIN FOR i IN REVERSE 500..1 LOOP UPDATE item SET place = place + 1 WHERE id = i; END LOOP; END $$`, `DO $$ BEGIN FOR i IN 1..500 LOOP UPDATE item SET place = place - 1 WHERE id = i; END LOOP; END $$`)
	p.apply(s, p.transactions())
	p.same("item")
	if !one[bool](t, p.target, "SELECT bool_and(indisvalid) FROM pg_index WHERE indrelid = 'item'::regclass") {
		t.Error("an index was made invalid")
	}
}

// unreadable is a row of values that PostgreSQL does not read back from their text.
const unreadable = `'294276-12-31 23:59:59.9'::timestamp(0) AS a, ARRAY[interval '-9223372036854775807 us' - interval '1 us'] AS i,
	timetz '12:00+00' AT TIME ZONE interval '20:00' AS z, circle(point(0, 0), -1) AS c, acldefault('r', 70001) AS rights`

func TestValuesThatAreNotReadBack(t *testing.T) {
	p, s := installed(t)
	p.carried(s, "CREATE TABLE keyed AS SELECT 0 AS id, "+unreadable+" WITH NO DATA", "ALTER TABLE keyed ADD PRIMARY KEY (id, a)",
		"CREATE TABLE whole (LIKE keyed)", "CREATE TABLE nested (id int PRIMARY KEY, r whole[])", "CREATE MATERIALIZED VIEW m AS TABLE keyed",
		"CREATE FUNCTION twice(n int) RETURNS int IMMUTABLE RETURN 2 * n", "CREATE TABLE owned (LIKE keyed, CHECK (twice(id) > 0))",
		"ALTER TABLE owned OWNER TO pg_monitor", "CREATE TABLE audit (id int PRIMARY KEY, relation regclass UNIQUE)")
	replay := func(sql string) {
		t.Helper()
		s.fallbacks = fallbackState{} // it has not learned from an earlier refusal
		p.do(sql)
		p.apply(s, p.transactions())
	}
	for _, tc := range []struct{ table, sql string }{
		{"keyed", "INSERT INTO keyed SELECT 1, " + unreadable},
		{"keyed", "INSERT INTO keyed SELECT g, " + unreadable + " FROM generate_series(2, 1000) g"},
		{"keyed", "UPDATE keyed SET c = circle(point(id, 0), -id)"},
		{"keyed", "DELETE FROM keyed WHERE id > 3"},
		{"whole", "INSERT INTO whole TABLE keyed; UPDATE whole SET id = id + 10; DELETE FROM whole WHERE id = 11"},
		{"nested", "INSERT INTO nested SELECT 1, array_agg(w) FROM whole w"},
		{"owned", "INSERT INTO owned TABLE keyed"},
		{"m", "REFRESH MATERIALIZED VIEW m"},
		{"owned", "ALTER TABLE owned ADD since timestamp(0) DEFAULT '294276-12-31 23:59:59.9'"},
		{"deep", `CREATE TABLE deep (j json); DO $$ DECLARE v json; n int := 65536; BEGIN
			LOOP BEGIN v := (repeat('[', n) || repeat(']', n))::json; EXIT; EXCEPTION WHEN statement_too_complex THEN n := n * 0.99; END; END LOOP;
			FOR i IN 1..n / 20 LOOP v := json_build_array(v); END LOOP;
			INSERT INTO deep VALUES (v); END $$`},
		{"copied", "CREATE TABLE copied AS TABLE keyed"},
		{"keyed", "UPDATE keyed SET id = -id; ALTER TABLE keyed ADD r float8 DEFAULT random(); UPDATE keyed SET id = -id"},
	} {
		replay(tc.sql)
		p.same(tc.table)
	}

	replay("CREATE TEMP TABLE a (); CREATE TEMP TABLE b (); INSERT INTO audit VALUES (1, 'a'), (2, 'b'), (3, 'audit')")
	const named = "SELECT string_agg(concat(id, c.relname), ' ' ORDER BY id) FROM audit LEFT JOIN pg_class c ON c.oid = relation"
	if got := one[string](t, p.target, named); got != "1 2 3audit" {
		t.Errorf("the rows name %q", got)
	}
	if n := one[int](t, p.target, "SELECT count(*) FROM pg_type y JOIN pg_proc p ON p.oid = y.typinput WHERE p.proname ~ 'quorate'"); n > 0 {
		t.Errorf("%d input functions were not restored", n)
	}

	// A lasting table that is missing shows that the databases differ.
	p.do("CREATE TABLE lost ()")
	p.drop()
	p.do("INSERT INTO audit VALUES (4, 'lost')")
	if _, ok := errors.AsType[*ConflictError](s.Apply(t.Context(), p.transactions())); !ok {
		t.Error("the name of a missing table is no conflict")
	}
}
