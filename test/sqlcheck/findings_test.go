package sqlcheck

import (
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

// findings lists the errors and warnings of the functions that meet a condition, and of the mutant. A trigger
// function is checked with a table that uses it, or else with any table. It leaves out the warning that an
// assignment converts a text, as all do that read a setting.
const findings = `SELECT format('%s, line %s: %s: %s%s', p.oid::regproc, f.lineno, f.level, f.message, ' (' || f.detail || ')')
	  FROM (SELECT * FROM pg_proc p WHERE p.prolang = (SELECT oid FROM pg_language WHERE lanname = 'plpgsql')
	           AND (CONDITION OR p.oid = 'checker.mutant'::regproc) ORDER BY p.oid) p,
	       LATERAL (SELECT CASE WHEN p.prorettype <> 'trigger'::regtype THEN 0
	                       ELSE coalesce((SELECT min(t.tgrelid) FROM pg_trigger t WHERE t.tgfoid = p.oid), 'quorate.version'::regclass) END) r (relation),
	       checker.plpgsql_check_function_tb(p.oid, r.relation, fatal_errors => false, extra_warnings => false) f
	 WHERE (f.level = 'warning' AND f.detail LIKE 'cast "text" value to %') IS NOT TRUE`

// mutant has a wrong column in a branch that never runs.
const mutant = `CREATE FUNCTION checker.mutant() RETURNS void LANGUAGE plpgsql AS
	'BEGIN IF random() < 0 THEN PERFORM c.relnaem FROM pg_class c; END IF; END'`

// requireNoFindings uses a new session, because plpgsql_check spoils the plans of functions that its session has run.
func requireNoFindings(t *testing.T, s *postgres.Server, condition string) {
	conn := postgrestest.Connect(t, s, "postgres")
	// The planner reads this setting, which quorate.index_ends uses only where it exists.
	postgrestest.Exec(t, conn, "SET search_path = pg_catalog, pg_temp", "SET quorate.index_build = '1'")
	caught := false
	for _, finding := range lines(t, conn, strings.Replace(findings, "CONDITION", condition, 1)) {
		if strings.HasPrefix(finding, "checker.mutant,") {
			caught = true
		} else {
			t.Error(finding)
		}
	}
	if !caught {
		t.Error("plpgsql_check has not found the fault in checker.mutant")
	}
}
