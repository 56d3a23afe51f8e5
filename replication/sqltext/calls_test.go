package sqltext

import (
	"strings"
	"testing"
)

func TestTargets(t *testing.T) {
	for text, want := range map[string]bool{
		"INSERT INTO lease VALUES (1)":                              true,
		`insert /* a */ into app.dhcp."lease" (n) values (1)`:       true,
		"UPDATE ONLY (dhcp.Lease) SET n = 1":                        true,
		"DELETE FROM ONLY lease":                                    true,
		"WITH gone AS (DELETE FROM lease RETURNING *) TABLE gone":   true,
		"MERGE INTO lease USING other ON true WHEN MATCHED THEN DO": true,
		"COPY BINARY lease FROM STDIN":                              true,
		"TRUNCATE TABLE other *, ONLY dhcp.lease":                   true,
		"TRUNCATE other CASCADE":                                    true,
		"SELECT 1 AS update; UPDATE update.lease SET n = 1":         true,
		`UPDATE U&"le!0061se" UESCAPE '!' SET n = 1`:                true,
		"DO $$BEGIN EXECUTE 'DELETE FROM ' || 'lea' || 'se'; END$$": true,

		"SELECT lease(n) FROM dhcp.lease FOR UPDATE":        false,
		"INSERT INTO other SELECT * FROM lease":             false,
		"UPDATE other SET lease = 'delete from lease'":      false,
		"DELETE FROM other USING lease":                     false,
		"TRUNCATE other; TABLE lease":                       false,
		`INSERT INTO "Lease" VALUES (1) -- or UPDATE lease`: false,
		"DO $$BEGIN PERFORM FROM lease; END$$":              false,
	} {
		calls := Calls{UTF8: true}
		if Analyze(text, false).EachCall(calls.Add); calls.Writes("lease") != want {
			t.Errorf("%s: want a write to lease: %v", text, want)
		}
	}
	var latin1 Calls
	if Analyze("DELETE FROM w\xe4hle", false).EachCall(latin1.Add); !latin1.Writes("wähle") || latin1.Writes("other") {
		t.Error("a name in another encoding is missed, or stands for all")
	}
}

func TestEachCall(t *testing.T) {
	long := strings.Repeat("n", 62)
	for _, c := range []struct {
		text, routine string
		want          bool
	}{
		{"SELECT Set_Limit /* why */ (1)", "set_limit", true},
		{`SELECT "Set Limit"(1)`, "Set Limit", true},
		{`SELECT "Set_Limit"(1)`, "set_limit", false},
		{"SELECT t . f FROM t", "f", true},
		{"SELECT f, 'a.f f()', $$f()$$ -- f()", "f", false},
		{`SELECT '\', f() -- '`, "f", true},
		{`SELECT '\'', f()`, "f", true},
		{"INSERT INTO t VALUES ('f()') ON CONFLICT DO NOTHING", "f", false},
		{"Do $$BEGIN EXECUTE format('SELECT %I()', 'f'); END$$", "f", true},
		{"SELECT query_to_xml('SELECT f()', true, true, '')", "f", true},
		{`SELECT U&"\0066"()`, "f", true},
		{"SELECT " + long + "abc()", long + "a", true},
		{"SELECT " + long + "é()", long, true},
		{"SELECT wähle(1)", "wähle", true},
		{"SELECT wähle(1)", "zähle", false},
	} {
		calls := Calls{UTF8: true}
		if Analyze(c.text, false).EachCall(calls.Add); calls.Has(c.routine) != c.want {
			t.Errorf("%s: the answer for %s is not %v", c.text, c.routine, c.want)
		}
	}
	var latin1 Calls
	if Analyze("SELECT w\xe4hle(1)", false).EachCall(latin1.Add); !latin1.Has("wähle") || latin1.Has("other") {
		t.Error("a name in another encoding is missed, or stands for names in ASCII too")
	}
}

func TestSchemaChange(t *testing.T) {
	for a, want := range map[*Analysis]bool{
		Analyze("SELECT 1; /* why */ Create EXTENSION hstore", false):                               true,
		Analyze("GRANT r TO s", false):                                                              true,
		Analyze("SELECT 1 INTO t", false):                                                           true,
		Analyze("DO $$BEGIN DROP TABLE t; END$$", false):                                            true,
		Analyze("SELECT quorate.drop_invalid_index('i')", false):                                    true,
		AnalyzeRoutine("sql", "COMMENT ON TABLE t IS NULL"):                                         true,
		AnalyzeRoutine("plpgsql", "BEGIN IF a THEN ALTER TABLE t ADD n int; END IF; END"):           true,
		AnalyzeRoutine("plpgsql", "BEGIN EXECUTE format('CREATE TABLE %I ()', a); END"):             true,
		AnalyzeRoutine("plpgsql", "BEGIN FOR one IN TABLE jobs LOOP EXECUTE one; END LOOP; END"):    true,
		AnalyzeRoutine("plpython3u", "plpy.execute(a)"):                                             true,
		Analyze("SELECT comment, 'DROP TABLE t' FROM t; SET quorate.read = local", false):           false,
		Analyze("INSERT INTO t (comment) VALUES ('create')", false):                                 false,
		AnalyzeRoutine("plpgsql", "BEGIN SELECT comment INTO a FROM t; RAISE 'cannot drop'; END"):   false,
		AnalyzeRoutine("plpgsql", "BEGIN EXECUTE format('SELECT count(*) FROM %I', a) INTO n; END"): false,
	} {
		var calls Calls
		if a.EachCall(calls.Add); calls.ChangesSchema() != want {
			t.Errorf("%s: want a schema change: %v", a.Text(), want)
		}
	}
}
