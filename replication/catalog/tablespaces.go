package catalog

import (
	"context"
	"errors"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// Tablespaces and the privileges on them belong to one server. Where a command names one that cannot
// be used here, replay puts the relation in the database's default tablespace, as a copy of the database does.

// tablespacesMax is how many such tablespaces one command may name.
const tablespacesMax = 16

var (
	mentionsTablespace = regexp.MustCompile(`(?i)tablespace`)
	unusableTablespace = regexp.MustCompile(`(?s)^(?:tablespace "(.*)" does not exist|permission denied for tablespace (.*))$`) // quorate.replay sets lc_messages
)

// inUsableTablespaces calls replay, and again after it has taken from d each tablespace that the server refuses.
// The server's refusal tells which words are a tablespace: a column may have that name too.
func (d *DDL) inUsableTablespaces(ctx context.Context, db Executor, replay func() error) error {
	if d.Settings["default_tablespace"] == "" && !mentionsTablespace.MatchString(d.Statement) {
		return replay()
	}
	var usual string
	err := db.QueryRow(ctx, `SELECT t.spcname::text FROM pg_catalog.pg_database d JOIN pg_catalog.pg_tablespace t ON t.oid = d.dattablespace
		WHERE d.datname = pg_catalog.current_database()`).Scan(&usual)
	if err != nil {
		return err
	}
	if _, err := db.Exec(ctx, "SAVEPOINT tablespaces"); err != nil {
		return err
	}
	for attempt := 0; d.Statement != ""; attempt++ {
		err := replay()
		if err == nil {
			break
		}
		if name := refusedTablespace(err); name == "" || attempt == tablespacesMax || !d.leaveTablespace(name, usual) {
			return err
		}
		if _, err := db.Exec(ctx, "ROLLBACK TO tablespaces"); err != nil {
			return err
		}
	}
	_, err = db.Exec(ctx, "RELEASE tablespaces")
	return err
}

// refusedTablespace returns the tablespace that an error is about; empty if it is about none.
func refusedTablespace(err error) string {
	if refusal, ok := errors.AsType[*pgconn.PgError](err); ok {
		if m := unusableTablespace.FindStringSubmatch(refusal.Message); m != nil {
			return m[1] + m[2]
		}
	}
	return ""
}

// leaveTablespace changes the command so that it uses the tablespace usual instead of name, and reports whether
// it has named that. The statement becomes empty if it would move relations out of name.
func (d *DDL) leaveTablespace(name, usual string) (changed bool) {
	if d.Settings["default_tablespace"] == name {
		d.Settings["default_tablespace"], changed = "", true
	}
	var out strings.Builder
	words, copied := wordsOf(d.Statement), 0
	is := func(i int, keyword string) bool { return i >= 0 && !words[i].quoted && words[i].name == keyword }
	for i := 0; i+1 < len(words); i++ {
		if !is(i, "tablespace") || words[i+1].name != name {
			continue
		}
		// A partitioned table may not name the default tablespace, so the clause goes where it can.
		from, with := words[i].from, ""
		switch {
		case is(i-2, "all") && is(i-1, "in"):
			d.Statement = ""
			return true
		case is(i-1, "set"):
			with = "TABLESPACE " + pgx.Identifier{usual}.Sanitize()
		case is(i-2, "using") && is(i-1, "index"):
			from = words[i-2].from
		}
		out.WriteString(d.Statement[copied:from] + with + " ")
		copied, changed = words[i+1].to, true
		i++
	}
	d.Statement = out.String() + d.Statement[copied:]
	return changed
}

// word is a keyword, a name or a sign of a statement.
type word struct {
	name     string // as the server reads it
	quoted   bool
	from, to int
}

// wordsOf returns the words of a statement that are outside its comments. A string constant is a word without a name.
func wordsOf(sql string) (words []word) {
	for at := 0; at < len(sql); {
		rest, w := sql[at:], word{from: at}
		n := 1
		switch c := rest[0]; {
		case strings.IndexByte(" \t\n\r\f", c) >= 0:
			at++
			continue
		case strings.HasPrefix(rest, "--"):
			at += strings.IndexByte(rest+"\n", '\n') + 1
			continue
		case strings.HasPrefix(rest, "/*"):
			at += commentLen(rest)
			continue
		case c == '\'':
			n = quotedLen(rest, len(words) > 0 && words[len(words)-1].name == "e" && words[len(words)-1].to == at)
		case c == '$' && dollarLen(rest) > 0:
			n = dollarLen(rest)
		case c == '"':
			n = quotedLen(rest, false)
			w.name, w.quoted = strings.ReplaceAll(strings.TrimSuffix(rest[1:n], `"`), `""`, `"`), true
		case isWord(c):
			for n < len(rest) && (isWord(rest[n]) || rest[n] == '$') {
				n++
			}
			w.name = strings.Map(lowerASCII, rest[:n])
		}
		at += n
		w.to = at
		words = append(words, w)
	}
	return words
}

func lowerASCII(r rune) rune {
	if r >= 'A' && r <= 'Z' {
		return r + 'a' - 'A'
	}
	return r
}
