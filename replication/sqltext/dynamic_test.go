package sqltext

import "testing"

func TestRoutineRunsArgument(t *testing.T) {
	for body, want := range map[string]bool{
		"BEGIN EXECUTE 'SELECT ' || a; END":                                                                         true,
		"BEGIN EXECUTE 'SELECT ' || $1; END":                                                                        true,
		"BEGIN RETURN QUERY EXECUTE format('SELECT %L FROM t WHERE %s', 1, A); END":                                 true,
		"BEGIN EXECUTE format('SELECT %2$s, %1$L', 1, a); END":                                                      true,
		"BEGIN EXECUTE format('SELECT %*s', 3, a); END":                                                             true,
		"BEGIN EXECUTE format('SELECT ' || '%s', a); END":                                                           true,
		"BEGIN EXECUTE format('SELECT 1 WHERE s.%I(1)', a); END":                                                    true,
		"BEGIN EXECUTE 'SELECT ' || quote_ident(a) || '(1)'; END":                                                   true,
		"DECLARE q text := 'SELECT ' || a; BEGIN EXECUTE q; END":                                                    true,
		"DECLARE b ALIAS FOR $1; BEGIN OPEN c FOR EXECUTE 'SELECT ' || b; END":                                      true,
		"BEGIN q := 'SELECT ' || CASE WHEN n THEN '1' ELSE a END; EXECUTE q; END":                                   true,
		"BEGIN SELECT 1, a INTO STRICT n, b; EXECUTE 'SELECT ' || b; END":                                           true,
		"BEGIN FOREACH b IN ARRAY a LOOP EXECUTE 'SELECT ' || b; END LOOP; END":                                     true,
		"BEGIN LOOP EXECUTE 'SELECT ' || b; b := c; c := a; END LOOP; END":                                          true,
		"BEGIN EXECUTE 'SELECT $1' INTO n USING a; END":                                                             false,
		"BEGIN q := 'SELECT $1'; EXECUTE q USING a; EXECUTE q USING a; END":                                         false,
		"BEGIN IF a = 'x' THEN q := 'SELECT 1'; END IF; EXECUTE q; END":                                             false,
		"BEGIN EXECUTE format('INSERT INTO %I.%I (n) VALUES (%L, 5 %% %s)', a, a, a, n); END":                       false,
		"BEGIN EXECUTE 'INSERT INTO ' || quote_ident(a) || ' (n) VALUES (' || quote_literal(lower(a)) || ')'; END":  false,
		"BEGIN q := pg_catalog.format('CREATE INDEX ON %I (n)', a); EXECUTE q; RAISE NOTICE 'indexed %', a; END":    false,
		"BEGIN FOR r IN SELECT * FROM t WHERE k = a LOOP EXECUTE format('TRUNCATE %I', r.name); END LOOP; END":      false,
		"BEGIN EXECUTE 'UPDATE ' || t || ' SET n = 1'; INSERT INTO log VALUES (a); EXECUTE format(; EXECUTE (; END": false,
	} {
		if got := AnalyzeRoutine("plpgsql", body).RunsArgument("a"); got != want {
			t.Errorf("%s: got %v", body, got)
		}
	}
}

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
		if got := AnalyzeRoutine("plpgsql", tc.body).RunsData("a"); got != tc.runs {
			t.Errorf("%s: got %v", tc.body, got)
		}
	}
}
