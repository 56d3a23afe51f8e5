package catalog

import (
	"encoding/json"
	"strings"
	"testing"
	"unicode/utf8"
)

func TestShown(t *testing.T) {
	for _, tc := range []struct{ name, statement, want string }{
		{"a plain statement is as it was", `CREATE TABLE shop."Order" (id int PRIMARY KEY);`, `CREATE TABLE shop."Order" (id int PRIMARY KEY)`},
		{"a password is left out", `CREATE USER MAPPING FOR x SERVER s OPTIONS (user 'u', password 'se''cret');`, `CREATE USER MAPPING FOR x SERVER s OPTIONS (user '…', password '…')`},
		{"so is one behind an escaped quote", `ALTER SERVER s OPTIONS (ADD password E'a\'secret');`, `ALTER SERVER s OPTIONS (ADD password E'…')`},
		{"and one that goes on in the next line", "ALTER SERVER s OPTIONS (ADD password E'ab'\n'c\\'secret')", `ALTER SERVER s OPTIONS (ADD password E'…')`},
		{"and one in a body", "CREATE FUNCTION f() RETURNS text LANGUAGE sql AS $body$ SELECT 'secret' $$ $body$ STABLE", "CREATE FUNCTION f() RETURNS text LANGUAGE sql AS $…$ STABLE"},
		{"a word that ends in e is no escape", `SELECT x LIKE'\', 'secret'`, `SELECT x LIKE'…', '…'`},
		{"and in comments, which nest", "/* a /* secret */ secret */ CREATE -- secret\n SCHEMA x", "CREATE SCHEMA x"},
		{"a constant without an end is one to the end", `SELECT 'secret`, `SELECT '…'`},
		{"a dollar within a name opens nothing", `DROP TABLE a$b$, c$b$`, `DROP TABLE a$b$, c$b$`},
		{"a parameter's dollar opens nothing", `PREPARE x AS SELECT $1`, `PREPARE x AS SELECT $1`},
		{"a quote in a name opens nothing", `DROP TABLE "it's", "a""b"`, `DROP TABLE "it's", "a""b"`},
	} {
		t.Run(tc.name, func(t *testing.T) {
			content, err := json.Marshal(DDL{Version: 1, Tag: "X", Statement: tc.statement})
			if err != nil {
				t.Fatal(err)
			}
			if got := Shown(content); got != tc.want {
				t.Errorf("shown as %s\nwant     %s", got, tc.want)
			}
		})
	}
	escaped, _ := json.Marshal(DDL{Statement: `SELECT 'a\'secret'`, Settings: map[string]string{"standard_conforming_strings": "off"}})
	if got := Shown(escaped); got != "SELECT '…'" {
		t.Errorf("without standard_conforming_strings it is shown as %s", got)
	}
	long := shorten("SELECT " + strings.Repeat("ä", 1000))
	if !strings.HasSuffix(long, " …") || len(long) > shownBytesMax+5 || !utf8.ValidString(long) {
		t.Errorf("a long statement is shown as %q", long)
	}
}
