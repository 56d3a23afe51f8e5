package values

import (
	"fmt"
	"slices"
	"strings"
)

// streamedRows is enough for a transaction to be sent while it runs.
const streamedRows = 700

// texts make the column v of the number i. The configurations of text search disagree on these words, and so do
// major versions. The last text is stored out of line, in a few rows.
const texts = "{'added hotels running ' ¦¦ i|'the same houses'|'Hotels ' ¦¦ i % 3|" +
	"CASE WHEN i % 200 < 3 THEN (SELECT string_agg(md5(j::text), ' added ') FROM generate_series(i, i + 150) j) ELSE 'walking' END}"

// source returns some columns, and a query with values for them. Its ids are new, except for the first few if some may be old.
func (g *generator) source(t *table, rows int, someOld bool) (columns []string, query string) {
	from := g.ids + 1
	if g.ids += rows; someOld {
		from = max(1, from-30)
	}
	columns, values := []string{"id", "v"}, []string{"i", g.fill(texts)}
	if t.Key == "" && g.chance(3) { // Rows that differ only in what is generated.
		values[0] = "i / 3 + 1"
	}
	if t.Parent != "" {
		columns, values = append(columns, "parent"), append(values, g.fillf("(SELECT {min|max}(id) FROM ONLY $1)", t.Parent))
	}
	for _, c := range t.further() {
		if !c.Generated && !c.Identity && g.chance(2) {
			columns, values = append(columns, c.Name), append(values, g.fillf("($1)::$2", g.value(c.kind(), "i::text"), c.Type))
		}
	}
	return columns, fmt.Sprintf("SELECT %s FROM generate_series(%d, %d) i", strings.Join(values, ", "), from, g.ids)
}

func (g *generator) insert(t *table, rows int, someOld bool) string {
	columns, query := g.source(t, rows, someOld)
	return g.fillf("INSERT INTO $1 ($2) OVERRIDING SYSTEM VALUE $3", t.Name, strings.Join(columns, ", "), query)
}

// assignment is what an UPDATE sets. PostgreSQL computes a generated column again only if that names the column or an input.
func (g *generator) assignment(t *table) string {
	if g.favours(staleValues) {
		return g.unchanged(t)
	}
	if further := t.further(); len(further) > 0 && g.chance(4) {
		if c := one(g, further); !c.Generated && !c.Identity {
			return g.fillf("$1 = {DEFAULT|$2}", c.Name, g.value(c.kind(), "t.v"))
		} else {
			return c.Name + " = DEFAULT"
		}
	}
	if !t.Columns[0].Identity && g.chance(6) {
		return "id = t.id + 100000"
	}
	return g.fill("{n = t.n + 1|n = t.n + 1|n = t.n + 1|v = t.v|v = left(t.v, 50) ¦¦ ' changed'|n = t.n + 1, v = 'other houses'}")
}

// write returns a statement that changes rows. If large, it changes enough for its transaction to be streamed.
func (g *generator) write(large bool) string {
	t, rows, where := g.table(), 1+g.IntN(6), g.fillf("id % {2|3|7} = $1 AND id % 1000 < 90", fmt.Sprint(g.IntN(2)))
	if large {
		rows, where = streamedRows, "true"
	}
	if g.favours(staleValues) {
		return g.fillf("UPDATE $1 t SET {$2|$2|n = n + 1 WHERE $3; UPDATE $1 SET n = n - 1} WHERE $3", t.Name, g.assignment(t), where)
	}
	switch n := g.IntN(12); {
	case n < 2 || large && n < 5:
		return g.insert(t, rows, false)
	case n == 2 && t.Key != "":
		return g.fillf("$1 ON CONFLICT {DO NOTHING|($2) DO UPDATE SET $3|($2) DO UPDATE SET v = excluded.v}",
			strings.Replace(g.insert(t, rows, true), " (", " AS t (", 1), t.Key, g.assignment(t))
	case n == 3 || n == 5 && large:
		columns, query := g.source(t, rows, true)
		return g.fillf("MERGE INTO $1 t USING ($2) s ($3) ON t.id = s.id {|WHEN MATCHED AND t.id % 5 = 0 THEN DELETE }WHEN MATCHED THEN UPDATE SET $4 "+
			"WHEN NOT MATCHED THEN INSERT ($3) OVERRIDING SYSTEM VALUE VALUES (s.$5)", t.Name, query, strings.Join(columns, ", "), g.assignment(t), strings.Join(columns, ", s."))
	case n == 4 || n == 6 && large:
		g.ids += rows
		return fmt.Sprintf(copyStatement, t.Name, g.ids-rows+1, g.ids)
	case n == 5:
		return g.fillf("{DELETE FROM $1 WHERE $2|DELETE FROM $1 WHERE (tableoid, ctid) = (SELECT tableoid, ctid FROM $1 ORDER BY id LIMIT 1)|"+
			"WITH gone AS (DELETE FROM $1 WHERE $2 RETURNING id, v) INSERT INTO $1 (id, v) OVERRIDING SYSTEM VALUE TABLE gone}", t.Name, where)
	case n == 6 && slices.ContainsFunc(g.tables, func(t table) bool { return t.Partition }):
		t = &g.tables[slices.IndexFunc(g.tables, func(t table) bool { return t.Partition })]
	}
	return g.fillf("UPDATE $1 t SET $2 WHERE $3", t.Name, g.assignment(t), where)
}

// copyStatement says in its comment which rows the client sends.
const copyStatement = "COPY %s (id, v) FROM STDIN -- rows %d to %d"

// copyRows returns what the client sends for a statement; nil if that is no COPY.
func copyRows(sql string) []byte {
	var table string
	var from, to int
	var rows []byte
	if _, err := fmt.Sscanf(sql, copyStatement, &table, &from, &to); err == nil {
		for id := from; id <= to; id++ {
			rows = fmt.Appendf(rows, "%d\tcopied houses %d\n", id, id%4)
		}
	}
	return rows
}

// block returns a DO block whose exception undoes one of its writes.
func (g *generator) block(large bool) string {
	var writes []string
	for len(writes) < 3 {
		if sql := g.write(large && g.chance(2)); copyRows(sql) == nil {
			writes = append(writes, sql)
		}
	}
	return g.fillf("DO $do$ BEGIN {|$1; }BEGIN $2; RAISE 'undo'; EXCEPTION WHEN OTHERS THEN $3; END; END $do$", writes...)
}
