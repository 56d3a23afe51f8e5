package rules

import (
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The installed SQL must work on a server that is old, and that does not speak English. These rules forbid the spellings
// that work only on a new one.

const installedSQL = "replication/catalog/objects"

var (
	sqlComment  = regexp.MustCompile(`(?m)(^|\s)-- .*$`)
	sqlFunction = regexp.MustCompile(`(?m)^CREATE OR REPLACE FUNCTION ([\w.]+)`)
	constant    = `(?:'(?:[^']|'')*'|\$re\$.*?\$re\$)`

	foldingMatch = regexp.MustCompile(`(COLLATE (?:pg_catalog\.)?"C" (?:!|OPERATOR\(pg_catalog\.)?)?~\*\)? (?:` + constant + `|\w+|\((?:[^()']|` + constant + `|\((?:[^()']|` + constant + `)*\))*\))( COLLATE)?`)
	foldingCall  = regexp.MustCompile(`\b(lower|upper|regexp_\w+|substring)\(`)
	foldingFlag  = regexp.MustCompile(`, '(?:g?i|ig)'\)$|'\(\?i\)`)
	rangeBound   = regexp.MustCompile(`^\((?:c\.writers|o\.dropper|(?:sent\.)?ended|later|unseen|run)\)$`)
	beyondASCII  = regexp.MustCompile(`\\x01-\\x7F|\\u0080-\\U0010FFFF`)
	letterClass  = regexp.MustCompile(`\[:(?:alpha|alnum|upper|lower):\]|\\w|(?i:\bilike\b)`)

	rawXmin       = regexp.MustCompile(`(?:xmin|writer)::text::bigint *[<>]`)
	rawAge        = regexp.MustCompile(`(?:^|[^\w])age\(\w+\.(?:xmin|writer)\)`)
	highestOID    = regexp.MustCompile(`(?i)(?:oid|relid) DESC LIMIT|max\(\w+\.oid\)`)
	translated    = regexp.MustCompile(`PG_(?:EXCEPTION_)?CONTEXT|\(SQLERRM|SQLERRM *(?:!?~|LIKE|=)`)
	ownNotice     = regexp.MustCompile(`RAISE (?:NOTICE|WARNING)`)
	speaksEnglish = "SET lc_messages = 'C'"
)

// anyLanguage are the functions that only count the lines of a context, or look for the client's own words in it.
var anyLanguage = []string{
	"quorate.check_draws", "quorate.ddl_end", "quorate.ddl_start", "quorate.index_ends", "quorate.index_starts", "quorate.require_before_ddl",
	"quorate.settle_before", "quorate.wait_after_all", "quorate_fence.ddl_start", "quorate_fence.guess",
}

func TestSQLWorksOnWornServers(t *testing.T) {
	sources := repository(t)
	names, err := fs.Glob(sources, installedSQL+"/*.sql")
	if err != nil || len(names) == 0 {
		t.Fatalf("%d files were found: %v", len(names), err)
	}
	for _, name := range names {
		text, err := fs.ReadFile(sources, name)
		if err != nil {
			t.Fatal(err)
		}
		for _, breach := range sqlBreaches(string(text)) {
			t.Errorf("%s:%s", path.Base(name), breach)
		}
	}
}

// goComment matches a line that is only a comment. Go has no function that findFolding would take for one of SQL.
var goComment = regexp.MustCompile(`(?m)^\t*//.*$`)

// The sidecar's own queries run in the same databases. There lower('BufferIO') may be 'bufferıo'.
func TestQueriesFoldCaseInAnyLocale(t *testing.T) {
	sources := repository(t)
	for _, folder := range []string{"backup", "cmd", "replication", "sidecar", "snapshot"} {
		err := fs.WalkDir(sources, folder, func(name string, _ fs.DirEntry, err error) error {
			if ext := path.Ext(name); err != nil || ext != ".go" && ext != ".sql" || strings.HasSuffix(name, "_test.go") || path.Dir(name) == installedSQL {
				return err
			}
			source, err := fs.ReadFile(sources, name)
			text := goComment.ReplaceAllString(sqlComment.ReplaceAllString(string(source), "$1"), "")
			findFolding(text, func(at int, advice string) { t.Errorf("%s:%d: %s", name, 1+strings.Count(text[:at], "\n"), advice) })
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}

func TestSQLBreachesAreFound(t *testing.T) {
	const reads = "CREATE OR REPLACE FUNCTION quorate.f() RETURNS void LANGUAGE plpgsql %s AS $$ BEGIN GET DIAGNOSTICS c = PG_CONTEXT; END $$;"
	for sql, want := range map[string]int{
		`a ~* 'like'`: 1,
		`a !~* 'it''s' COLLATE "C" AND b ~* ('x' || c)`: 1,
		`a COLLATE "C" ~* 'like' -- not a ~* 'b'`:       0,
		`lower(a) = upper(left(b, 2) COLLATE "C")`:      1,
		`regexp_match(a, '\(in', 'i')`:                  1,
		`regexp_match(a, '\(in', 'g')`:                  0,
		`a ~ '[[:alpha:]_]'`:                            1,
		`a ~ '\w|[^\x01-\x7F]'`:                         0,
		`a.xmin::text::bigint >= 5`:                     1,
		`age(a.xmin) <= 0`:                              1,
		`quorate.row_age(a.xmin) <= 0`:                  0,
		`ORDER BY c.oid DESC LIMIT 64`:                  1,
		"CREATE OR REPLACE FUNCTION f RAISE NOTICE":     1,
		fmt.Sprintf(reads, ""):                          1,
		fmt.Sprintf(reads, speaksEnglish):               0,
	} {
		if got := sqlBreaches(sql); len(got) != want {
			t.Errorf("%s: found %q, want %d", sql, got, want)
		}
	}
}

// sqlBreaches lists the forbidden spellings in a file, each with its line and what to write instead.
func sqlBreaches(sql string) (found []string) {
	sql = sqlComment.ReplaceAllString(sql, "$1")
	add := func(at int, advice string) {
		found = append(found, fmt.Sprintf("%d: %s", 1+strings.Count(sql[:at], "\n"), advice))
	}
	findFolding(sql, add)
	at := 0
	for line := range strings.Lines(sql) {
		switch {
		case letterClass.MatchString(line) && !beyondASCII.MatchString(line):
			add(at, `letters depend on the database's locale: a name has those of ASCII, and all of [^\x01-\x7F]`)
		case rawXmin.MatchString(line), rawAge.MatchString(line) && !strings.Contains(line, "quorate.is_own("):
			add(at, "the xmin of a frozen row can be any number: use quorate.is_own or quorate.row_age")
		case highestOID.MatchString(line) && !strings.Contains(line, "counter"):
			add(at, "the highest OID need not be the newest: search from quorate.oid_counter")
		}
		at += len(line)
	}
	heads := sqlFunction.FindAllStringSubmatchIndex(sql, -1)
	for i, head := range heads {
		body := sql[head[0]:]
		if i+1 < len(heads) {
			body = sql[head[0]:heads[i+1][0]]
		}
		name := sql[head[2]:head[3]]
		if ownNotice.MatchString(body) && name != "quorate.tell_client" {
			add(head[0], name+" sends a notice that may not fit the client's encoding: call quorate.tell_client")
		}
		if translated.MatchString(body) && !strings.Contains(body, speaksEnglish) && !slices.Contains(anyLanguage, name) {
			add(head[0], name+" reads translated text: call quorate.english_context, or give it "+speaksEnglish)
		}
	}
	return found
}

// findFolding reports each place that folds letter case by the database's locale.
func findFolding(sql string, add func(at int, advice string)) {
	for _, m := range foldingMatch.FindAllStringSubmatchIndex(sql, -1) {
		if m[2] < 0 && m[4] < 0 {
			add(m[0], `~* goes by the database's locale: write COLLATE "C" after the pattern`)
		}
	}
	for _, m := range foldingCall.FindAllStringSubmatchIndex(sql, -1) {
		name, arguments := sql[m[2]:m[3]], parenthesis(sql[m[3]:])
		folds := (name == "lower" || name == "upper") && !rangeBound.MatchString(arguments) || foldingFlag.MatchString(arguments)
		if folds && !strings.Contains(arguments, "COLLATE ") {
			add(m[0], name+` folds case by the database's locale: give an argument COLLATE "C"`)
		}
	}
}

// parenthesis returns the beginning of sql up to the parenthesis that closes its first one.
func parenthesis(sql string) string {
	depth, quote := 0, ""
	for i := 0; i < len(sql); i++ {
		switch rest := sql[i:]; {
		case quote != "":
			if strings.HasPrefix(rest, quote) {
				i, quote = i+len(quote)-1, ""
			}
		case rest[0] == '\'':
			quote = "'"
		case strings.HasPrefix(rest, "$re$"):
			i, quote = i+len("$re$")-1, "$re$"
		case rest[0] == '(':
			depth++
		case rest[0] == ')':
			if depth--; depth == 0 {
				return sql[:i+1]
			}
		}
	}
	return sql
}
