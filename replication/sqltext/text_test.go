package sqltext

import (
	"slices"
	"testing"
)

func TestLiteralIsReadBackUnderEitherSetting(t *testing.T) {
	for value, want := range map[string]string{"": `''`, "it's": `'it''s'`, `a\`: `E'a\\'`, `\'; --`: `E'\\''; --'`, "two\nlines": "'two\nlines'"} {
		if got := Literal(value); got != want {
			t.Errorf("%q is written as %s, want %s", value, got, want)
		}
		for _, backslashes := range []bool{false, true} {
			if ts := lex(Literal(value), backslashes); len(ts) != 1 || ts[0].kind != literal || ts[0].text != value {
				t.Errorf("%q is read back as %+v", value, ts)
			}
		}
	}
}

func TestSplitScript(t *testing.T) {
	const script = "--\n-- it's a dump;\n\\restrict 0aE9\n\nSET a = 'b;';\nCREATE TABLE \"t;\" (\n    v text DEFAULT E'\\';' /* ; */\n);\n" +
		"CREATE FUNCTION f() AS $_$ SELECT ';' ; $_$;\n\\unrestrict 0aE9\n"
	want := []string{"SET a = 'b;'", "CREATE TABLE \"t;\" (\n    v text DEFAULT E'\\';' /* ; */\n)", "CREATE FUNCTION f() AS $_$ SELECT ';' ; $_$"}
	for _, rest := range []string{"", "SELECT 'open;"} {
		if got, unended := SplitScript(script + rest); !slices.Equal(got, want) || unended != rest {
			t.Errorf("got %q and the rest %q", got, unended)
		}
	}
}
