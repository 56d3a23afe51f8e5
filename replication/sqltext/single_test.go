package sqltext

import "testing"

func TestAccessOf(t *testing.T) {
	for text, want := range map[string]Access{
		"insert into t values (1)": WritesRows, "-- a\n/* b /* c */ */ Update t SET n = 1": WritesRows, "WITH d AS (DELETE FROM t) SELECT 1": WritesRows,
		"WITH updated AS (SELECT 1) TABLE updated": ReadsRows, "(SELECT 1)": ReadsRows, "SELECT * FROM t FOR UPDATE": ReadsRows,
		"CALL p()": NoRows, "inserts": NoRows, "/* INSERT": NoRows, "": NoRows,
	} {
		if got := AccessOf([]byte(text)); got != want {
			t.Errorf("%q has access %d, want %d", text, got, want)
		}
	}
}

func TestIsSingle(t *testing.T) {
	for text, want := range map[string]bool{
		"SELECT 1;; ": true, "SELECT ';', $a$;$1$a$, a$1; -- ;": true,
		"SELECT 1; SELECT 2": false, "SELECT $1": false, `SELECT '\'; SELECT '1'`: false, `SELECT '\''; SELECT '1'`: false, "SELECT E'\x95\\'; SELECT ''": false,
	} {
		if got := IsSingle([]byte(text)); got != want {
			t.Errorf("%q is single: %v", text, got)
		}
	}
}

func TestMentions(t *testing.T) {
	for text, want := range map[string]bool{"a_b Keep_Session": true, "keep_session": true, "_ keep_sess": false, "eep_session": false, "": false} {
		if got := Mentions([]byte(text), "keep_session"); got != want {
			t.Errorf("%q mentions it: %v", text, got)
		}
	}
}
