package replay

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestRandomChangesWithoutKey replays random changes of tables whose rows are found by all
// their values: many are equal or NULL, and some values are equal only to an operator.
func TestRandomChangesWithoutKey(t *testing.T) {
	for _, rowByRow := range []bool{false, true} {
		t.Run(fmt.Sprintf("row by row=%v", rowByRow), func(t *testing.T) {
			seed := uint64(1)
			t.Logf("seed %d", seed)
			r := rand.New(rand.NewPCG(seed, 0))
			p := newPair(t)
			const columns = `(a int, b text, n numeric, f float8, j json, big text, p point)`
			p.both(`CREATE TABLE plain `+columns, `CREATE TABLE indexed `+columns, `CREATE INDEX ON indexed (a, b)`, `CREATE INDEX ON indexed (n)`,
				`CREATE TABLE uniq `+columns, `CREATE UNIQUE INDEX ON uniq (a, n)`,
				`CREATE TABLE parts `+columns+` PARTITION BY LIST (a)`, `CREATE TABLE part1 PARTITION OF parts FOR VALUES IN (1, 2)`, `CREATE TABLE part2 PARTITION OF parts DEFAULT`,
				`CREATE TABLE heir () INHERITS (plain)`)
			tables := []string{"plain", "indexed", "uniq", "part1", "part2", "heir"}
			for _, table := range tables {
				p.both(`ALTER TABLE `+table+` REPLICA IDENTITY FULL`, `ALTER TABLE `+table+` ALTER big SET STORAGE EXTERNAL`)
			}
			s := p.connect()
			s.fallbacks = fallbackState{rowByRow: true, suspects: make(map[string]bool)}
			for _, table := range tables {
				s.fallbacks.suspects["public."+table] = true
			}
			values := map[string][]string{
				"a": {"NULL", "1", "2", "3", "4"}, "b": {"NULL", "''", "'x'", "'X'", "'NULL'"}, "n": {"NULL", "1.1", "1.10", "2", "'NaN'"}, "f": {"NULL", "0", "'-0'", "'NaN'"},
				"j": {"NULL", `'{"a":1}'`, `'{"a": 1}'`}, "big": {"NULL", "'small'", "repeat('x', 3000)", "repeat('y', 3000)"}, "p": {"NULL", "'(0,1)'", "'(-0,1)'"},
			}
			names := []string{"a", "b", "n", "f", "j", "big", "p"}
			value := func(name string) string { return values[name][r.IntN(len(values[name]))] }
			change := func() string {
				table := []string{"plain", "indexed", "uniq", "parts", "heir"}[r.IntN(5)]
				some := fmt.Sprintf("(tableoid, ctid) IN (SELECT tableoid, ctid FROM %s ORDER BY tableoid, ctid LIMIT %d OFFSET %d)", table, 1+r.IntN(30), r.IntN(60))
				switch r.IntN(5) {
				case 0, 1:
					row := make([]string, len(names))
					for i, name := range names {
						row[i] = value(name)
					}
					return fmt.Sprintf("INSERT INTO %s SELECT %s FROM generate_series(1, %d) ON CONFLICT DO NOTHING", table, strings.Join(row, ", "), 1+r.IntN(20))
				case 2:
					return fmt.Sprintf("DELETE FROM %s WHERE %s", table, some)
				default:
					x, y := names[r.IntN(len(names))], names[r.IntN(len(names))]
					if x == y {
						return fmt.Sprintf("UPDATE %s SET %s = %s WHERE %s", table, x, value(x), some)
					}
					return fmt.Sprintf("UPDATE %s SET %s = %s, %s = %s WHERE %s", table, x, value(x), y, value(y), some)
				}
			}
			for range 25 {
				for range 1 + r.IntN(12) {
					statements := make([]string, 1+r.IntN(4))
					for i := range statements {
						statements[i] = change()
					}
					_, err := p.source.Exec(t.Context(), "BEGIN; "+strings.Join(statements, "; ")+"; COMMIT")
					if isCode(err, "23505") {
						_, err = p.source.Exec(t.Context(), "ROLLBACK")
					}
					if err != nil {
						t.Fatalf("%q: %v", statements, err)
					}
				}
				batch := p.transactions()
				for i := range batch {
					if r.IntN(3) == 0 {
						batch[i] = inFragments(batch[i], 1000)
					}
				}
				if len(batch) == 0 {
					continue // all were rolled back
				}
				if !rowByRow {
					p.apply(s, batch)
				} else if _, err := s.attempt(t.Context(), batch, false); err != nil {
					t.Fatal(err)
				}
				p.same(tables...)
			}
			if retries := s.Stats().Retries; retries != 0 {
				t.Errorf("%d batches were repeated", retries)
			}
		})
	}
}

// TestIndexesWithoutKey: an index on some of the columns serves to find a row by all its
// values, also where some are NULL.
func TestIndexesWithoutKey(t *testing.T) {
	p := newPair(t)
	p.both(`CREATE DOMAIN code AS text`, `CREATE TYPE mood AS ENUM ('sad', 'glad')`)
	tables := make(map[string]string)
	var inserts []string
	for i, typ := range []string{"int", "text", "varchar(9)", "char(9)", "numeric", "code", "uuid", "mood"} {
		table := fmt.Sprintf("t%d", i)
		tables[table] = typ
		v := "g::text"
		switch typ {
		case "uuid":
			v = "md5(g::text)"
		case "mood":
			v = "CASE WHEN g < 9 THEN 'sad' ELSE 'glad' END"
		}
		p.both(fmt.Sprintf(`CREATE TABLE %s (v %s, note text, at timestamptz)`, table, typ), `CREATE INDEX ON `+table+` (v)`, `ALTER TABLE `+table+` REPLICA IDENTITY FULL`)
		inserts = append(inserts, fmt.Sprintf(`INSERT INTO %s SELECT (%s)::%s, 'n' || g FROM generate_series(1, 2000) g`, table, v, typ), `INSERT INTO `+table+` VALUES (NULL, 'none')`)
	}
	p.do(inserts...)
	s := p.connect()
	p.apply(s, p.transactions())
	for table := range tables {
		p.do(`UPDATE `+table+` SET note = 'new' WHERE note = 'n7'`, `DELETE FROM `+table+` WHERE note = 'n8'`, `DELETE FROM `+table+` WHERE note = 'none'`)
	}
	for _, tx := range p.transactions() {
		p.apply(s, []Transaction{tx})
	}
	for table := range tables {
		p.same(table)
	}
	for table, typ := range tables {
		if byIndex := reported(t, p, s, table, "idx_scan"); byIndex != 3 {
			t.Errorf("%s: %d rows were found by the index, want 3", typ, byIndex)
		}
	}
}

// reported returns a count of PostgreSQL's about a table, which is above zero once the
// session has ended: its backend reports then what it did.
func reported(t *testing.T, p *pair, s *Session, table, count string) int {
	t.Helper()
	s.Close()
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		if n := one[int](t, p.target, "SELECT "+count+" FROM pg_stat_user_tables WHERE relname = $1", table); n > 0 {
			return n
		}
	}
	t.Fatalf("PostgreSQL reports no %s of table %s", count, table)
	return 0
}

// TestStatementsAreBounded: each combination of columns that are NULL needs a statement of
// its own.
func TestStatementsAreBounded(t *testing.T) {
	p := newPair(t)
	p.both(`CREATE TABLE t (id int, a int, b int, c int, d int, e int, f int, g int, h int)`, `ALTER TABLE t REPLICA IDENTITY FULL`)
	p.do(`INSERT INTO t SELECT g, nullif(g & 1, 0), nullif(g & 2, 0), nullif(g & 4, 0), nullif(g & 8, 0), nullif(g & 16, 0), nullif(g & 32, 0), nullif(g & 64, 0), nullif(g & 128, 0)
		FROM generate_series(0, 255) g`, `UPDATE t SET id = -id`, `DELETE FROM t WHERE id < -9`)
	s := p.connect()
	p.apply(s, p.transactions())
	p.same("t")
	if n := one[int](t, s.conn, "SELECT count(*) FROM pg_prepared_statements"); n > othersMax+50 {
		t.Errorf("%d statements are prepared", n)
	}
}

// TestMissingRowWithoutKey: a run that does not find all its rows names the one that is
// missing, and changes nothing.
func TestMissingRowWithoutKey(t *testing.T) {
	p := newPair(t)
	p.both(`CREATE TABLE t (a int, b text)`, `ALTER TABLE t REPLICA IDENTITY FULL`, `CREATE TABLE other (a int)`, `ALTER TABLE other REPLICA IDENTITY FULL`)
	p.do(`INSERT INTO other SELECT generate_series(1, 300)`, `INSERT INTO t SELECT g / 3, nullif(g % 2, 0) FROM generate_series(1, 300) g`)
	s := p.connect()
	p.apply(s, p.transactions())
	postgrestest.Exec(t, p.target, `DELETE FROM t WHERE ctid = (SELECT min(ctid) FROM t WHERE a = 50 AND b IS NULL)`)
	p.do(`DELETE FROM other`, `DELETE FROM t WHERE a < 90`)
	var conflict *ConflictError
	if err := s.Apply(t.Context(), p.transactions()); !errors.As(err, &conflict) || conflict.Key != "(a, b)=(50, null)" {
		t.Fatalf("%v, key %q", err, conflict.Key)
	}
	if n := one[int](t, p.target, `SELECT count(*) FROM t`); n != 299 {
		t.Errorf("%d rows are left", n)
	}
	if scans := reported(t, p, s, "other", "seq_scan"); scans > 10 {
		t.Errorf("another table was read %d times", scans)
	}
}

// TestOddTablesWithoutKey has values that an operator takes for equal or for NULL, and
// tables where rows are in other places than at the source.
func TestOddTablesWithoutKey(t *testing.T) {
	p := newPair(t)
	postgrestest.NeedICU(t, p.server)
	p.both(`CREATE COLLATION ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false)`, `CREATE DOMAIN word AS text COLLATE "C"`, `CREATE TYPE pair AS (a int, b int)`,
		`CREATE TYPE mood AS ENUM ('a', 'b', 'c', 'd', 'e', 'f', 'g', 'h')`,
		`CREATE TABLE words (n int, v text COLLATE ci, w word COLLATE "POSIX", x word, p pair)`, `CREATE INDEX ON words (v)`,
		`CREATE TABLE always (id int GENERATED ALWAYS AS IDENTITY, n int)`,
		`CREATE TABLE h (m mood, n int) PARTITION BY HASH (m)`, `CREATE TABLE h0 PARTITION OF h FOR VALUES WITH (MODULUS 2, REMAINDER 0)`, `CREATE TABLE h1 PARTITION OF h FOR VALUES WITH (MODULUS 2, REMAINDER 1)`)
	tables := []string{"words", "always", "h"}
	for _, table := range []string{"words", "always", "h", "h0", "h1"} {
		p.both(`ALTER TABLE ` + table + ` REPLICA IDENTITY FULL`)
	}
	s := p.connect()
	p.do(`INSERT INTO words SELECT g % 2, (ARRAY['a', 'A'])[g % 2 + 1], (ARRAY['b', 'B'])[g % 3 + 1], 'x', (ARRAY[NULL, ROW(NULL, NULL), ROW(1, NULL)]::pair[])[g % 5 + 1] FROM generate_series(1, 400) g`,
		`INSERT INTO always (n) SELECT g FROM generate_series(1, 40) g`, `INSERT INTO h SELECT m, g % 4 FROM unnest(enum_range(NULL::mood)) m, generate_series(1, 40) g`)
	for _, from := range []int{0, 100, 200} {
		some := fmt.Sprintf(` WHERE ctid IN (SELECT ctid FROM words ORDER BY ctid LIMIT 50 OFFSET %d)`, from)
		p.do(`UPDATE words SET v = upper(v)`+some, `UPDATE words SET p = ROW(NULL, 2), n = NULL`+some, `UPDATE words SET p = NULL WHERE n = 1`, `DELETE FROM words WHERE p IS NOT DISTINCT FROM ROW(NULL, NULL)::pair`, `DELETE FROM words`+some,
			`UPDATE always SET id = DEFAULT WHERE n % 3 = 0`, `UPDATE always SET n = n + 1`, `DELETE FROM always WHERE n % 7 = 0`,
			`UPDATE h SET m = 'b' WHERE m = 'a' AND n < 2`, `UPDATE h SET n = n + 1 WHERE m > 'c'`, `DELETE FROM h WHERE n = 3 AND m <> 'd'`, `INSERT INTO h SELECT 'a', 1 FROM generate_series(1, 9)`)
	}
	for batch := range slices.Chunk(p.transactions(), 5) {
		p.apply(s, batch)
	}
	p.same(tables...)
	if retries := s.Stats().Retries; retries != 1 || len(s.fallbacks.numbers) != 1 {
		t.Errorf("%d batches were repeated, want only the first that changes the identity column", retries)
	}
}

// TestNaNWithoutKey changes rows that the only index of their table does not find.
func TestNaNWithoutKey(t *testing.T) {
	p := newPair(t)
	p.both(`CREATE EXTENSION btree_gist`, `CREATE TABLE readings (value float8, n int)`, `CREATE INDEX ON readings USING gist (value)`,
		`ALTER TABLE readings REPLICA IDENTITY FULL`, `INSERT INTO readings SELECT CASE WHEN g < 3 THEN 'NaN'::float8 ELSE g END, g FROM generate_series(1, 40) g`)
	s := p.connect()
	for _, change := range []string{`DELETE FROM readings WHERE n = 1`, `UPDATE readings SET n = -n`} {
		p.do(change)
		p.apply(s, p.transactions())
	}
	p.same("readings")
}

// TestWideTableWithoutKey has as many columns as a table can.
func TestWideTableWithoutKey(t *testing.T) {
	p := newPair(t)
	columns := make([]string, 1600)
	for i := range columns {
		columns[i] = fmt.Sprintf("c%d bool", i)
	}
	p.both(`CREATE TABLE wide (`+strings.Join(columns, ", ")+`)`, `ALTER TABLE wide REPLICA IDENTITY FULL`)
	p.do(`INSERT INTO wide (c0, c1, c1599) SELECT true, g % 2 = 0, g % 3 = 0 FROM generate_series(1, 30) g`, `UPDATE wide SET c7 = c1`, `DELETE FROM wide WHERE c1`)
	s := p.connect()
	p.apply(s, p.transactions())
	p.same("wide")
	if retries := s.Stats().Retries; retries != 0 {
		t.Errorf("%d batches were repeated", retries)
	}
}

// TestOwnersTableWithoutKey: rows are found with the rights of the table's owner, whose
// functions the server calls.
func TestOwnersTableWithoutKey(t *testing.T) {
	p, s := newInstalledPair(t)
	owner := "owner_" + p.sourceDB
	p.do(`CREATE ROLE `+owner, `CREATE SCHEMA app AUTHORIZATION `+owner, `SET ROLE `+owner,
		`CREATE FUNCTION app.low(text) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT lower($1)'`,
		`CREATE TABLE app.t (n int, v text, low text GENERATED ALWAYS AS (app.low(v)) STORED)`, `ALTER TABLE app.t REPLICA IDENTITY FULL`, `RESET ROLE`)
	p.apply(s, p.transactions())
	p.do(`INSERT INTO app.t SELECT nullif(g % 7, 0), 'It''s \ ' || g % 5 FROM generate_series(1, 200) g`, `UPDATE app.t SET v = upper(v) || n WHERE n > 3`, `UPDATE app.t SET n = 9 WHERE n IS NULL`,
		`DELETE FROM app.t WHERE n < 3`, `DELETE FROM app.t WHERE ctid = (SELECT min(ctid) FROM app.t)`)
	p.apply(s, p.transactions())
	p.same("app.t")
	if retries := s.Stats().Retries; retries != 0 {
		t.Errorf("%d batches were repeated", retries)
	}
}
