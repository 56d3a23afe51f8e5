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
		"BEGIN UPDATE t SET n = 1; SET LOCAL work_mem = 100; END":                           false,
		"BEGIN INSERT INTO t VALUES (1) ON CONFLICT (n) DO UPDATE SET n = 2; END":           false,
		"DECLARE temp int; BEGIN SELECT n INTO temp FROM t; RAISE 'set it'; END":            false,
		"BEGIN PERFORM set_config('a.b', f(1, false), true), pg_advisory_xact_lock(1); END": false,
		"BEGIN IF a THEN SET work_mem = 100; END IF; END":                                   true,
		"BEGIN PERFORM set_config('a.b', 'c', false); END":                                  true,
		"BEGIN CREATE TEMPORARY TABLE t (); END":                                            true,
		"BEGIN EXECUTE 'LISTEN ' || channel; END":                                           true,
		"BEGIN EXECUTE format('INSERT INTO %I.%I (n) VALUES (1)', s, t); END":               false,
		"BEGIN EXECUTE format('SELECT %I.%I(1)', s, f); END":                                true,
		"BEGIN EXECUTE 'SELECT ' || f || '()'; END":                                         true,
		"BEGIN EXECUTE 'CREATE ' || 'TEMP TABLE t ()'; END":                                 true,
		"BEGIN EXECUTE statement; END":                                                      true,
		"BEGIN PERFORM pg_try_advisory_lock(1); END":                                        true,
	} {
		if got := RoutineMayChangeSession("plpgsql", body); got != want {
			t.Errorf("%s: got %v", body, got)
		}
	}
	if !RoutineMayChangeSession("plpython3u", "GD['n'] = 1") {
		t.Error("a routine in Python leaves its session as it is")
	}
}
