package replay

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/sqltext"
)

// The owner of a table chooses functions that the server calls when a row is written:
// in indexes, statistics, constraints, generated columns and types. In a superuser's session they
// could make their owner a superuser. So rows of such a table are written with its
// owner's rights, by quorate.confine.

// wrongCount is the SQLSTATE with which quorate.run_confined reports that a statement
// changed another number of rows than expected.
const wrongCount = "P0Q01"

// loadOwner finds out whether writing to the table may call code that anyone but a
// superuser could have written, and if so, whose rights it needs.
//
// Functions that come with the server and those written in C are safe if they are not
// volatile, with the exception of the ones that run queries to make XML.
func (t *target) loadOwner(ctx context.Context, conn *pgx.Conn) error {
	err := queryRow(ctx, conn, `
		WITH RECURSIVE tree AS (
			SELECT relid::oid AS oid FROM pg_partition_tree(pg_partition_root($1)) UNION SELECT $1),
		`+typesUsed+`,
		types AS (SELECT oid FROM used WHERE oid >= 16384),
		expressions (text) AS (
			SELECT conbin::text FROM pg_constraint WHERE conrelid = ANY (ARRAY (TABLE tree))
			UNION ALL SELECT conbin::text FROM pg_constraint WHERE contypid = ANY (ARRAY (TABLE types))
			UNION ALL SELECT concat(indexprs::text, indpred::text) FROM pg_index WHERE indrelid = ANY (ARRAY (TABLE tree))
			UNION ALL SELECT stxexprs::text FROM pg_statistic_ext WHERE stxrelid IN (SELECT oid FROM tree)
			UNION ALL SELECT partexprs::text FROM pg_partitioned_table WHERE partrelid IN (SELECT oid FROM tree)
			UNION ALL SELECT d.adbin::text FROM pg_attrdef d JOIN pg_attribute a ON a.attrelid = d.adrelid AND a.attnum = d.adnum
			           WHERE a.attgenerated <> '' AND d.adrelid = ANY (ARRAY (TABLE tree))),
		called (oid) AS (
			SELECT f[1]::oid FROM expressions, regexp_matches(text, ':funcid (\d+)', 'g') f
			UNION SELECT oprcode FROM pg_operator WHERE oid IN (SELECT f[1]::oid FROM expressions, regexp_matches(text, ':opno (\d+)', 'g') f)
			UNION SELECT unnest(ARRAY[rngsubdiff, rngcanonical]) FROM pg_range WHERE rngtypid IN (SELECT oid FROM types) OR rngmultitypid IN (SELECT oid FROM types))
		SELECT c.relowner FROM pg_class c JOIN pg_roles r ON r.oid = c.relowner
		 WHERE c.oid = $1 AND NOT r.rolsuper AND (
		       EXISTS (SELECT FROM pg_proc p WHERE p.oid = ANY (ARRAY (TABLE called))
		                  AND (p.provolatile <> 'v' AND p.proname !~ '_to_xml' AND (SELECT o.rolsuper FROM pg_roles o WHERE o.oid = p.proowner)
		                       AND (p.oid < 16384 OR (SELECT l.lanname FROM pg_language l WHERE l.oid = p.prolang) IN ('internal', 'c'))) IS NOT TRUE)
		    OR EXISTS (SELECT FROM expressions, regexp_matches(text, ':resulttype (\d+)', 'g') f WHERE f[1]::oid >= 16384))`, t.oid).Scan(&t.owner)
	if err != nil && !errors.Is(err, pgx.ErrNoRows) {
		return fmt.Errorf("find out whose functions table %s calls: %w", t.shown, err)
	}
	return nil
}

// confining returns the call of a function that runs a statement with the rights of the table's owner. The
// call names the table, because noteRunning sees only its text, and not the statement in its parameters.
func (t *target) confining() *statement {
	function := "confine"
	if t.lends {
		function = "run_with_loans"
	}
	if t.calls[function] == nil {
		if t.calls == nil {
			t.calls = map[string]*statement{}
		}
		t.calls[function] = &statement{sql: "SELECT quorate." + function + "(" + parameter(1, "oid") + ", " + parameter(2, "text") + ", " +
			parameter(3, "text") + ", " + parameter(4, "int8") + ") WHERE " + sqltext.Literal(t.name) + " IS NOT NULL"}
	}
	return t.calls[function]
}

// confine sends a statement that runs with the rights of the table's owner. The
// statement contains its values, because there it cannot have parameters.
func (pl *pipeline) confine(st *statement, params [][]byte, want expectation) error {
	t := want.plan.target
	pl.confined = true
	want.confined = true
	var rows []byte // NULL stands for any number
	if !want.anyRows {
		rows = strconv.AppendInt(nil, want.rows, 10)
	}
	return pl.send(t.confining(), [][]byte{
		strconv.AppendUint(nil, uint64(t.owner), 10), []byte(t.searchPath()), withValues(st.sql, params), rows,
	}, want)
}

// In the text of statements a parameter is its number between two zero bytes, which
// cannot be part of anything else.
const parameterMark = "\x00"

func parameter(n int, typ string) string {
	return parameterMark + strconv.Itoa(n) + parameterMark + "::" + typ
}

// withNumbers returns a statement with its parameters as $1, $2 and so on.
func withNumbers(sql string) string {
	parts := strings.Split(sql, parameterMark)
	for i := 1; i < len(parts); i += 2 {
		parts[i] = "$" + parts[i]
	}
	return strings.Join(parts, "")
}

// withValues returns a statement that contains the values of its parameters.
func withValues(sql string, params [][]byte) []byte {
	size := len(sql)
	for _, p := range params { // count the size first, so that a large value is copied once
		size += len(p) + bytes.Count(p, []byte("'")) + bytes.Count(p, []byte(`\`)) + len(" E''")
	}
	out := make([]byte, 0, size)
	for i, part := range strings.Split(sql, parameterMark) {
		if i%2 == 0 {
			out = append(out, part...)
			continue
		}
		n, _ := strconv.Atoi(part) // parameter wrote it
		out = sqltext.AppendValue(out, params[n-1])
	}
	return out
}

// canLend reports whether a failed batch may succeed if the owner of the table gets rights
// that were taken from it: the writer of the row had them.
func (f *fallbackState) canLend(r refusal) bool {
	return r.conflict != nil && isCode(r.conflict.Err, "42501") && !f.lends[r.conflict.Table]
}

func (f *fallbackState) enableLend(r refusal) {
	if f.lends == nil || len(f.lends) > 1000 {
		f.lends = make(map[string]bool)
	}
	f.lends[r.conflict.Table] = true
}

// countOf returns how many rows a confined statement changed, if it was not the expected
// number.
func countOf(err error) (string, bool) {
	var pg *pgconn.PgError
	if errors.As(err, &pg) && pg.Code == wrongCount {
		return pg.Message, true
	}
	return "", false
}
