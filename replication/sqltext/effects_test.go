package sqltext

import (
	"slices"
	"strings"
	"testing"
)

func TestEffects(t *testing.T) {
	for _, tc := range []struct {
		text, names string
		routine     bool
		unknown     bool
	}{
		{text: "SET app.tenant = 'x'", names: "app.tenant"},
		{text: "set  SESSION\n app.tenant TO x; SET LOCAL my.other = 1", names: "app.tenant my.other"},
		{text: `SET "App.Tenant" = 1; SET /* a /* b */ */ app . "user" = 1; SET session.tenant = 1; SET locale.lang = 1`, names: "app.tenant app.user session.tenant locale.lang"},
		{text: "SELECT set_config('app.tenant', $1, true), SET_CONFIG ( 'b.c'::text , '', false)", names: "app.tenant b.c"},
		{text: "SELECT \"pg_catalog\".\"set_config\"('a.' -- it goes on\n 'b', '', false), set_config(E'c\\x2ed', '', false), set_config($x$e.f$x$, '', false)", names: "a.b c.d e.f"},
		{text: `SELECT '\''; SET a.b = 1; --'`, names: "a.b"}, // without standard_conforming_strings
		{text: "SELECT current_setting('a.b', true); SHOW c.d; RESET e.f", names: "a.b c.d e.f"},
		{text: "SELECT set_config($1, $2, false)"}, // the Bind message has the name
		{text: "PREPARE p AS SELECT set_config($1, $2, false)", unknown: true},
		{text: "SELECT set_config('app.' || x, '', false)", unknown: true},
		{text: "SELECT set_config($1, f($2, 1), true)"},
		{text: `SET U&"a\002eb" = 1`, unknown: true},
		{text: "SET work_mem = '1MB'"},
		{text: "UPDATE t SET a = b.c WHERE op = 'set' OFFSET 1.5"},
		{text: "SELECT 'set' /* set_config(a, b, c) */"}, {text: "set"}, {text: "EXECUTE plan(1)"},
		{text: "GRANT EXECUTE ON FUNCTION set_config(text, text, bool) TO app"},
		{text: "DO $$BEGIN EXECUTE 'SET ' || x; END$$", unknown: true},
		{text: "DO LANGUAGE plpgsql 'BEGIN SET a.b = 1; END'", names: "a.b"},
		{routine: true, text: "BEGIN EXECUTE format('SET a.b = %L', t); END", names: "a.b"},
		{routine: true, text: "BEGIN EXECUTE 'SET a.b TO ' || quote_literal(t); END", names: "a.b"},
		{routine: true, text: "BEGIN EXECUTE format('SET a.%s = 1', k); END", unknown: true},
		{routine: true, text: "BEGIN EXECUTE format('SET a.b%s = 1', k); END", names: "a.b", unknown: true},
		{routine: true, text: "BEGIN EXECUTE format('SET %I = 1', k); END", unknown: true},
		{routine: true, text: "BEGIN EXECUTE format('SET \"a.%s\" = 1', k); END", unknown: true},
		{routine: true, text: "BEGIN EXECUTE format('SELECT set_config(%L, ''1'', false)', k); END", unknown: true},
		{routine: true, text: "BEGIN EXECUTE format('SET LOCAL %I = 1', k); EXECUTE 'SET ROLE ' || r; END"},
		{routine: true, text: "BEGIN EXECUTE command; END", unknown: true},
		{routine: true, text: "BEGIN EXECUTE 'SE' || 'T a.b = 1'; END", unknown: true},
		{routine: true, text: "DECLARE q text := 'SELECT 1'; BEGIN SELECT sql INTO q FROM jobs; EXECUTE q; END", unknown: true},
		{routine: true, text: "DECLARE q text; BEGIN q := format('INSERT INTO %I ', t); q := q || 'VALUES (1)'; EXECUTE q; END"},
		{routine: true, text: "BEGIN EXECUTE format('UPDATE %I SET %I = 1', t, c); END"},
		{routine: true, text: "BEGIN EXECUTE 'UPDATE ' || t || ' SET ' || c || ' = 1'; END"},
		{routine: true, text: "BEGIN EXECUTE 'SELECT 1; ' || 'SET ' || c; END", unknown: true},
		{routine: true, text: "BEGIN IF q IS NULL THEN q := 'SELECT 1'; END IF; EXECUTE q; END", unknown: true},
		{text: "SET dynamic_library_path = '/x'", unknown: true},
		{text: "SELECT set_config('Session_Preload_Libraries', 'x', false)", unknown: true},
		{text: "SELECT query_to_xml($1, true, true, '')", unknown: true},
		{text: "SELECT query_to_xml('TABLE t', true, true, '')"},
		{text: "SELECT ts_rewrite(q, $1)", unknown: true},
		{text: "SELECT ts_rewrite(q, 'TABLE aliases'), ts_rewrite(q, a, b)"},
		{text: "LOAD 'auto_explain'", unknown: true},
		{text: "DO $$BEGIN EXECUTE 'SELECT ' || (TABLE stored); END$$", unknown: true},
		{text: "SELECT setseed($1)", unknown: true}, {text: "SET SESSION seed TO 0.5", unknown: true}, {text: "SELECT set_config('seed', '0', true)", unknown: true},
		{routine: true, text: "BEGIN SET seed = 0; END", unknown: true},
		{text: "UPDATE games SET seed = 1, note = 'setseed(1); SET seed = 1'"},
		{text: "SET a." + strings.Repeat("b", 70) + " = 1", names: "a." + strings.Repeat("b", 63)},
	} {
		e := Analyze(tc.text, false).Effects()
		if tc.routine {
			e = AnalyzeRoutine("plpgsql", tc.text).Effects()
		}
		if !slices.Equal(e.Names, strings.Fields(tc.names)) || e.Lasting != tc.unknown {
			t.Errorf("%s: %+v, want %q and unknown %v", tc.text, e, tc.names, tc.unknown)
		}
	}
	if !AnalyzeRoutine("plpython3u", `plpy.execute("SET " + name)`).Effects().Lasting {
		t.Error("a routine of another language is taken to set nothing")
	}
}

func TestPrepare(t *testing.T) {
	const text = `PREPARE a AS SELECT ';'; /* ; */ PREPARE "B" (int) AS SELECT $1; PREPARE c AS SELECT 1; DEALLOCATE c; PREPARE c AS SELECT 2`
	for name, want := range map[string]string{"a": "PREPARE a AS SELECT ';'", "B": `PREPARE "B" (int) AS SELECT $1`, "b": "", "c": ""} {
		if got, ok := Prepare(text, name, false); ok != (want != "") || ok && got != want {
			t.Errorf("%s: %q, %v", name, got, ok)
		}
	}
}

// No text makes the lexer panic, or lose its place.
func FuzzLex(f *testing.F) {
	for _, text := range []string{`U&"a`, `E'\u12`, "$a$", "/* /*", "'a'\n'", "DO $$EXECUTE format('SET"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		askAll(text)
		end := 0
		for _, one := range lex(text, true) {
			if one.start < end || one.end <= one.start || one.end > len(text) {
				t.Fatalf("%+v after %d", one, end)
			}
			end = one.end
		}
	})
}
