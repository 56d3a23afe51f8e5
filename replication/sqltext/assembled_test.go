package sqltext

import "testing"

func TestRoutineRunsData(t *testing.T) {
	for _, tc := range []struct {
		runs bool
		body string
	}{
		{true, "BEGIN EXECUTE 'SELECT ' || a; END"},
		{true, "BEGIN EXECUTE 'SELECT ' || (SELECT v FROM t); END"},
		{true, "BEGIN EXECUTE format('SELECT %s', current_setting('app.hook')); END"},
		{true, "BEGIN EXECUTE 'SELECT 1 WHERE ' || lower(NEW.condition); END"},
		{true, "DECLARE v text; BEGIN SELECT e INTO v FROM t; EXECUTE 'VALUES (' || v || ')'; END"},
		{true, "DECLARE v text; BEGIN DELETE FROM t RETURNING e INTO v; EXECUTE 'CALL ' || v; END"},
		{true, "DECLARE v text; BEGIN EXECUTE 'TABLE t' INTO v; EXECUTE 'SELECT ' || v; END"},
		{true, "BEGIN FOR r IN SELECT * FROM hooks LOOP EXECUTE format('SELECT %I()', r.name); END LOOP; END"},
		{true, "DECLARE c CURSOR FOR SELECT * FROM t; q text := 'SELECT 1'; BEGIN FOR r IN c LOOP q := q || r.e; END LOOP; EXECUTE q; END"},
		{false, "BEGIN EXECUTE format('SELECT %L FROM %I', (SELECT v FROM t), a) INTO b USING NEW; END"},
		{false, "BEGIN EXECUTE 'INSERT INTO ' || TG_TABLE_NAME || to_char(NEW.at, '_YYYY') || ' SELECT ($1).*' USING NEW; END"},
		{false, "DECLARE n int; BEGIN SELECT count(*) INTO n FROM t; EXECUTE 'TABLE t LIMIT ' || n; END"},
		{false, "BEGIN FOR i IN 1..cardinality(a) LOOP EXECUTE 'DELETE FROM t' || i; END LOOP; END"},
		{false, "DECLARE q text := 'SELECT 1'; BEGIN IF found() THEN q := q || ' WHERE n = ' || quote_literal(a); END IF; EXECUTE q; END"},
		{false, "BEGIN FOR r IN SELECT * FROM pg_event_trigger_ddl_commands() LOOP EXECUTE format('ALTER TABLE %s OWNER TO o', r.object_identity); END LOOP; END"},
		{true, "BEGIN EXECUTE to_char(; EXECUTE; FOR; END"},
	} {
		if got := RoutineRunsData("a;" + tc.body); got != tc.runs {
			t.Errorf("%s: got %v", tc.body, got)
		}
	}
}
