package undo

import (
	"bufio"
	"context"
	_ "embed"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"unicode"

	"github.com/jackc/pgx/v5"

	"quorate/backup"
	"quorate/replication/entry"
	"quorate/replication/sqltext"
)

//go:embed apply.sql
var apply string

// statementBytes is about how many bytes of rows one INSERT of the script has.
const statementBytes = 1 << 20

const preamble = `-- Takes back slot %d of shard %s, which committed in region %s at %s, in %s.
-- Run it as a superuser: psql -f FILE. It changes nothing if one of its rows has changed since.
-- Writers of these tables wait until it ends. To leave a row as it is, delete its line.

\set ON_ERROR_STOP on
\set QUIET on
BEGIN ISOLATION LEVEL READ COMMITTED;
SET LOCAL session_replication_role = replica; -- what triggers did is among the rows below
SET LOCAL row_security = off;
SET LOCAL constraint_exclusion = off;
SET LOCAL jit = off;
`

// checkDatabase keeps a script out of another database of the cluster, which may have been copied from the same template.
const checkDatabase = `
DO $$ DECLARE here text := '%[1]s'; BEGIN
    IF to_regclass('quorate.further') IS NOT NULL THEN
        here := coalesce((SELECT id FROM quorate.further), '%[2]s');
    END IF;
    IF here <> '%[1]s' THEN
        RAISE 'the transaction was made in another database: see the first lines of the script';
    END IF;
END $$;
`

const tables = `
CREATE TEMPORARY TABLE undo_table (number int, name text, columns text, same_key text, key_columns name[], key_operators regoperator[],
                                   restarted bool) ON COMMIT DROP;
CREATE TEMPORARY TABLE undo_row (number int, before text, after text, equal_rows bigint) ON COMMIT DROP;
`

func writeScript(ctx context.Context, conn *pgx.Conn, tx *transaction, to io.Writer) (all []Counts, _ error) {
	w := bufio.NewWriter(to) // keeps its first error
	database := "the cluster's first database"
	if tx.database.ID != entry.FirstDatabase {
		database = "database " + oneLine(tx.database.Name)
	}
	fmt.Fprintf(w, preamble, tx.slot, oneLine(tx.shard), oneLine(tx.region), backup.FormatTime(tx.committed), database)
	settings := sqltext.TextFormSettings()
	settings["search_path"] = "pg_catalog, pg_temp"
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		fmt.Fprintf(w, "SET LOCAL %s = %s;\n", name, settingValue(name, settings[name]))
	}
	fmt.Fprintf(w, checkDatabase, tx.database.ID, entry.FirstDatabase)
	w.WriteString(tables)
	for _, t := range tx.tables {
		counts, err := t.write(ctx, conn, w)
		if err != nil {
			return nil, err
		}
		all = append(all, counts)
	}
	fmt.Fprintf(w, "\n%s\nCOMMIT;\n\\echo slot %d is undone\n", apply, tx.slot)
	return all, w.Flush()
}

func settingValue(name, value string) string {
	if name == "search_path" { // a list
		return value
	}
	return literal(value)
}

// write writes the rows of a table. Each line ends with a comma, so that any can be deleted.
func (t *table) write(ctx context.Context, conn *pgx.Conn, w *bufio.Writer) (Counts, error) {
	const begin, end = "INSERT INTO undo_row VALUES\n", "(0, NULL, NULL, NULL);\n"
	fmt.Fprintf(w, "\n-- %s: each row before and after the transaction\nINSERT INTO undo_table VALUES (%d, %s, %s, %s, %s, %s, %t);\n%s",
		oneLine(t.shown), t.number, literal(t.shown), literal(t.columns), literal(t.sameKey), literal(t.keyColumns), literal(t.keyOperators),
		t.restarted, begin)
	counts, written := Counts{Table: t.shown}, 0
	err := t.differences(ctx, conn, func(before, after, equal string) error {
		switch {
		case after == "NULL":
			counts.Inserts++
		case before == "NULL":
			counts.Deletes++
		default:
			counts.Updates++
		}
		if written >= statementBytes {
			w.WriteString(end + begin)
			written = 0
		}
		n, err := fmt.Fprintf(w, "(%d, %s, %s, %s),\n", t.number, inLine(before), inLine(after), equal)
		written += n
		return err
	})
	w.WriteString(end)
	return counts, err
}

// literal quotes text as PostgreSQL's quote_literal does, on one line.
func literal(text string) string { return inLine(sqltext.Literal(text)) }

// inLine escapes the control characters in a result of quote_literal, which a terminal would obey
// and an editor may change.
func inLine(quoted string) string {
	if !strings.ContainsFunc(quoted, isASCIIControl) {
		return quoted
	}
	out := []byte{'E'}
	for _, b := range []byte(strings.TrimPrefix(quoted, "E")) {
		if isASCIIControl(rune(b)) {
			out = fmt.Appendf(out, `\x%02x`, b)
		} else {
			out = append(out, b)
		}
	}
	return string(out)
}

func isASCIIControl(r rune) bool { return r < ' ' || r == 0x7f }

// oneLine makes text fit for a comment or a terminal.
func oneLine(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, text)
}
