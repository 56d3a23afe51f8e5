package sqltext

import (
	"slices"
	"testing"
)

func TestCommands(t *testing.T) {
	for text, want := range map[string][]Command{
		"":                              nil,
		"/* c */ commit work;;":         {Commit},
		"END TRANSACTION AND NO CHAIN":  {Commit},
		"COMMIT AND CHAIN":              {Tangled},
		"COMMIT PREPARED 'a'":           {Tangled},
		"PREPARE TRANSACTION 'a'":       {Tangled},
		"ABORT; ROLLBACK WORK TO s":     {Rollback, Other},
		"BEGIN; (SELECT ';'); CALL p()": {Begin, Data, Other},
		`SELECT '\'; COMMIT; --'`:       {Tangled},
	} {
		if got := Commands(text); !slices.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", text, got, want)
		}
	}
}

func TestRoutineMayChangeSession(t *testing.T) {
	for body, want := range map[string]bool{
		"BEGIN UPDATE t SET n = 1; SET LOCAL work_mem = 100; END":                              false,
		"BEGIN INSERT INTO t VALUES (1) ON CONFLICT (n) DO UPDATE SET n = 2; END":              false,
		"DECLARE temp int; BEGIN SELECT n INTO temp FROM t; RAISE 'set it'; END":               false,
		"BEGIN PERFORM set_config('a.b', f(1, false), true), pg_advisory_xact_lock(1); END":    false,
		"BEGIN IF a THEN SET work_mem = 100; END IF; END":                                      true,
		"BEGIN PERFORM set_config('a.b', 'c', false); END":                                     true,
		"BEGIN CREATE TEMPORARY TABLE t (); END":                                               true,
		"BEGIN EXECUTE 'LISTEN ' || channel; END":                                              true,
		"BEGIN EXECUTE format('INSERT INTO %I.%I (n) VALUES (1)', s, t); END":                  false,
		"BEGIN EXECUTE format('SELECT %I.%I(1)', s, f); END":                                   true,
		"BEGIN EXECUTE 'SELECT ' || f || '()'; END":                                            true,
		"BEGIN EXECUTE 'CREATE ' || 'TEMP TABLE t ()'; END":                                    true,
		"BEGIN EXECUTE statement; END":                                                         true,
		"BEGIN EXECUTE 'UPDATE ' || t || ' SET n = n + 1'; END":                                false,
		"BEGIN EXECUTE ('UPDATE ' || t || ' SET ' || quote_ident(c) || ' = $1;') USING n; END": false,
		"DECLARE q text := 'UPDATE t'; BEGIN q := q || ' SET n = 1'; EXECUTE q; END":           false,
		"BEGIN INSERT INTO t VALUES ('reset', 'load it') ON CONFLICT DO NOTHING; END":          false,
		"BEGIN EXECUTE 'INSERT INTO t VALUES ($1)' USING 'reset'; NEW.what := 'reset'; END":    false,
		"BEGIN EXECUTE 'UPDATE ' || t || ' SET n = 1; ' || 'SET work_mem = 100'; END":          true,
		"BEGIN EXECUTE format('SELECT 1; %s', 'RESET ALL'); END":                               true,
		"BEGIN EXECUTE pg_catalog.format('SET work_mem = %s', n); END":                         true,
		"DECLARE q text := 'LISTEN'; BEGIN q := q || ' news'; EXECUTE q; END":                  true,
		"BEGIN DO 'BEGIN RESET ALL; END'; END":                                                 true,
		"BEGIN PERFORM pg_try_advisory_lock(1); END":                                           true,
	} {
		if got := AnalyzeRoutine("plpgsql", body).MayChangeSession(); got != want {
			t.Errorf("%s: got %v", body, got)
		}
	}
	if !AnalyzeRoutine("plpython3u", "GD['n'] = 1").MayChangeSession() {
		t.Error("a routine in Python leaves its session as it is")
	}
}
