package internals

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/catalog/catalogtest"
)

// breakage makes a probe fail with a text. Either sabotage changes what the server does, in the
// probe's transaction, or the script runs with one piece replaced, as if the server had ignored it.
type breakage struct {
	probe, says string
	sabotage    string
	from, to    string
}

// replaced returns a sabotage that gives the name of a built-in function to one with this definition.
func replaced(name, arguments, definition string) string {
	return fmt.Sprintf("ALTER FUNCTION pg_catalog.%[1]s(%[2]s) RENAME TO former_%[1]s; CREATE FUNCTION pg_catalog.%[1]s(%[2]s) %[3]s", name, arguments, definition)
}

// ignored returns a sabotage by which some statements change no row of a catalog. The server
// reads no rules of pg_class, pg_attribute, pg_proc and pg_type.
func ignored(operation, table, condition string) string {
	return fmt.Sprintf("SET LOCAL allow_system_table_mods = on; CREATE RULE sabotage AS ON %s TO pg_catalog.%s WHERE %s DO INSTEAD NOTHING", operation, table, condition)
}

// builtIn returns a sabotage that adds a function as a new release would.
func builtIn(name, definition string) string {
	return fmt.Sprintf("CREATE FUNCTION pg_catalog.%[1]s%[2]s; UPDATE pg_proc SET oid = 16300 WHERE proname = '%[1]s' AND oid >= 16384", name, definition)
}

var breakages = []breakage{
	{probe: "fixed_oids", says: "does not have OID 10", sabotage: "UPDATE pg_class SET relowner = 'pg_monitor'::regrole WHERE oid = 'pg_class'::regclass"},
	{probe: "call_context", says: "with its schema", from: "(shard text) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog", to: "(shard text) RETURNS void LANGUAGE plpgsql SET search_path = quorate_probe"},
	{probe: "call_context", says: "not one line", from: "noted;\nINSERT INTO pg_temp.noted DEFAULT VALUES", to: "noted; SELECT quorate_probe.open_fence('')"},
	{probe: "written_triggers", says: "before each write", sabotage: ignored("INSERT", "pg_trigger", "true")},
	{probe: "written_triggers", says: "before each write", from: "fenced', 62", to: "fenced', 30"},
	{probe: "written_triggers", says: "not read again", from: "UPDATE pg_class SET relhastriggers = true WHERE oid = 'pg_temp.fenced'::regclass;", to: ""},
	{probe: "written_triggers", says: "does not always fire", from: "type, 'A'", to: "type, 'O'"},
	{probe: "written_identity", says: "has no effect", from: "relreplident = 'f'", to: "relreplident = 'd'"},
	{probe: "lifted_triggers", says: "do not follow", from: "relhastriggers = false", to: "relhastriggers = true"},
	{probe: "node_trees", says: "that calls", from: "CHECK (pg_temp.own(i, i))", to: "CHECK (true)"},
	{probe: "node_trees", says: "that prints float", sabotage: "CREATE FUNCTION print(float8) RETURNS text RETURN ''; CREATE CAST (float8 AS text) WITH FUNCTION print"},
	{probe: "own_rows", says: "negative age", sabotage: replaced("age", "xid", "RETURNS integer RETURN 0")},
	{probe: "old_snapshots", says: "in xmax", from: "ALTER TABLE pg_temp.earlier RENAME b TO renamed;", to: ""},
	{probe: "old_snapshots", says: "the present name", from: "ALTER TABLE pg_temp.earlier RENAME TO later;", to: ""},
	{probe: "old_snapshots", says: "a dropped column from none", from: "a.attrelid, 3)", to: "a.attrelid, 5)"},
	{probe: "sequence_state", says: "not null before", sabotage: replaced("pg_sequence_last_value", "regclass", "RETURNS bigint RETURN 1")},
	{probe: "sequence_state", says: "keeps no RowExclusiveLock", sabotage: replaced("pg_sequence_last_value", "regclass", "RETURNS bigint RETURN NULL::bigint")},
	{probe: "sequence_state", says: "neither counts log_cnt down", sabotage: replaced("pg_current_wal_insert_lsn", "", "RETURNS pg_lsn RETURN '0/1'::pg_lsn")},
	{probe: "fetched_pages", says: "as a search of pg_sequence", sabotage: replaced("pg_stat_get_xact_numscans", "oid", "RETURNS bigint RETURN 0")},
	{probe: "fetched_pages", says: "is not counted", sabotage: replaced("pg_stat_get_xact_blocks_fetched", "oid", "RETURNS bigint RETURN 0")},
	{probe: "fetched_pages", says: "does not last", from: "SELECT nextval('quorate_probe.counted') AS undone;", to: ""},
	{probe: "folded_answers", says: "outlasts the reset", from: "'quorate_probe.opened'::regclass", to: "NULL"},
	{probe: "folded_answers", says: "outlasts a write", from: "SET proacl = proacl WHERE", to: "SET proacl = proacl WHERE false AND"},
	{probe: "passed_flag", says: "an ordinary role can set", from: "run('SET LOCAL backtrace_functions", to: "run('SET LOCAL application_name"},
	{probe: "passed_flag", says: "does not keep", sabotage: replaced("set_config", "text, text, boolean",
		"RETURNS text RETURN former_set_config($1, CASE $1 WHEN 'backtrace_functions' THEN '' ELSE $2 END, $3)")},
	{probe: "session_functions", says: "pg_lock_status", sabotage: "ALTER FUNCTION pg_lock_status RENAME TO gone"},
	{probe: "stored_roles", says: "pg_authid has no effect", from: "rolcreaterole = true", to: "rolcreaterole = false"},
	{probe: "stored_roles", says: "as they were", sabotage: replaced("hashtidextended", "tid, bigint", "RETURNS bigint RETURN 1")},
	{probe: "statement_context", says: "not the whole query string", sabotage: replaced("current_query", "", "RETURNS text RETURN left(former_current_query(), 1024)")},
	{probe: "statement_context", says: "the whole command", from: "EXECUTE pg_temp.long_command()", to: "EXECUTE replace(pg_temp.long_command(), 'long ', '')"},
	{probe: "statement_context", says: "which statement", from: "'SELECT 1; CREATE", to: "'CREATE"},
	{probe: "statement_context", says: "three lines", from: "PERFORM quorate_probe.ddl_end();", to: "EXECUTE 'DO ''BEGIN PERFORM quorate_probe.ddl_end(); END''';"},
	{probe: "reported_commands", says: "fires no event trigger", from: "ON ddl_command_end", to: "ON ddl_command_end WHEN TAG IN ('CREATE TABLE')"},
	{probe: "reported_commands", says: "neither reported nor found", from: "EXPLAIN ANALYZE CREATE", to: "EXPLAIN CREATE"},
	{probe: "extension_members", says: "does not make an object a member", sabotage: ignored("INSERT", "pg_depend", "true")},
	{probe: "lent_rights", says: "evtenabled has no effect", sabotage: ignored("UPDATE", "pg_event_trigger", "true")},
	{probe: "lent_rights", says: "does not run as the owner", from: "proowner = 'quorate_probe'::regrole", to: "proowner = proowner"},
	{probe: "function_bodies", says: "does not return the body", sabotage: replaced("pg_get_function_sqlbody", "oid", "RETURNS text RETURN NULL")},
	{probe: "filled_views", says: "takes no rows", from: "relkind = 'r'", to: "relkind = 'm'"},
	{probe: "swapped_files", says: "does not appear empty", from: "oid = 'quorate_probe.empty'", to: "oid = 'quorate_probe.full'"},
	{probe: "missing_values", says: "older rows do not show", from: "AND atthasmissing", to: "AND false"},
	{probe: "idle_indexes", says: "is enforced", sabotage: ignored("UPDATE", "pg_index", "true")},
	{probe: "retired_indexes", says: "is enforced", from: ", indislive = false", to: ""},
	{probe: "marked_constraints", says: "is validated again", from: "convalidated = true", to: "convalidated = false"},
	{probe: "stored_values", says: "does not name its functions", sabotage: "ALTER FUNCTION int4pl RENAME TO plus"},
	{probe: "changed_tables", says: "bit 4", sabotage: replaced("pg_event_trigger_table_rewrite_reason", "", "RETURNS integer RETURN 2 * former_pg_event_trigger_table_rewrite_reason()")},
	{probe: "changed_tables", says: "are not counted", sabotage: replaced("pg_stat_get_xact_tuples_inserted", "oid", "RETURNS bigint RETURN 0")},
	{probe: "type_numbers", says: "catalog pg_enum keeps", from: "WHERE enumtypid = was", to: "WHERE false"},
	{probe: "type_numbers", says: "label cannot be used", from: "AND enumlabel = 'calm'", to: "AND false"},
	{probe: "wrapped_large_objects", says: "lo_append(oid) writes large objects", sabotage: builtIn("lo_append", "(oid) RETURNS void LANGUAGE plpgsql AS 'BEGIN DELETE FROM pg_largeobject; END'")},
	{probe: "wrapped_large_objects", says: "another function has", sabotage: "UPDATE pg_proc SET oid = 16355 WHERE proname = 'pi'"},
	{probe: "large_object_catalogs", says: "does not make a large object", sabotage: ignored("INSERT", "pg_largeobject_metadata", "true")},
	{probe: "large_object_catalogs", says: "in progress", sabotage: replaced("pg_xact_status", "xid8", "RETURNS text RETURN 'committed'")},
	{probe: "wrapped_messages", says: "other arguments", sabotage: builtIn("pg_logical_emit_message", "(boolean, text, json) RETURNS pg_lsn RETURN '0/0'::pg_lsn")},
	{probe: "published_tables", says: "does not tell tables", sabotage: replaced("pg_relation_is_publishable", "regclass", "RETURNS boolean RETURN true")},
	{probe: "published_tables", says: "numbers of its columns", from: "(filtered > 0)", to: "(true)"},
	{probe: "permission_errors", says: "does not name function reserved", from: "BEGIN EXECUTE statement; END", to: "BEGIN EXECUTE statement; " +
		"EXCEPTION WHEN insufficient_privilege THEN RAISE insufficient_privilege USING MESSAGE = replace(SQLERRM, 'function', 'routine'); END"},
	{probe: "permission_errors", says: "has no effect", sabotage: ignored("UPDATE", "pg_namespace", "true")},
	{probe: "confinement", says: "does not evaluate", sabotage: replaced("brin_summarize_range", "regclass, bigint", "RETURNS integer RETURN 1")},
	{probe: "confinement", says: "not a security-restricted", sabotage: replaced("brin_summarize_range", "regclass, bigint",
		"RETURNS integer LANGUAGE plpgsql AS $$ BEGIN EXECUTE format('SELECT %s.confined(1)', split_part($1::text, '.', 1)); RETURN 1; END $$")},
	{probe: "lifted_constraints", says: "is enforced although", sabotage: ignored("UPDATE", "pg_constraint", "true")},
	{probe: "lifted_constraints", says: "not enforced again", from: "relchecks = 1", to: "relchecks = 0"},
	{probe: "text_input", says: "is not read by", from: "typinput = 'textin'::regproc", to: "typinput = typinput"},
	{probe: "lenient_input", says: "reads the circle", sabotage: replaced("circle", "point, float8", "RETURNS circle RETURN former_circle($1, abs($2))")},
	{probe: "binary_input", says: "is not read by", sabotage: "ALTER FUNCTION int8recv RENAME TO former; ALTER FUNCTION timestamp_recv RENAME TO int8recv"},
	{probe: "lifted_for_loading", says: "is in force although", from: "relhasindex = false", to: "relhasindex = true"},
	{probe: "written_function", says: "as its owner", from: "'prosecdef', true", to: "'prosecdef', false"},
	{probe: "written_function", says: "prosecdef has no effect", from: "SET prosecdef = false", to: "SET prosecdef = true"},
	{probe: "loaded_definitions", says: "proconfig has no effect", from: "'search_path=quorate_probe'", to: "'jit=off'"},
	{probe: "hidden_shared_objects", says: "finds a shared object", from: "WHERE dbid = 0", to: "WHERE false"},
	{probe: "known_hashes", says: "not that of other servers", sabotage: replaced("hashtextextended", "text, bigint", "RETURNS bigint RETURN former_hashtextextended($1, $2 + 1)")},
	{probe: "reserved_schema", says: "does not permit", from: "mods = on", to: "mods = off"},
	{probe: "setting_calls", says: "does not show the OID", sabotage: replaced("current_setting", "text", "RETURNS text RETURN former_current_setting($1)")},
	{probe: "analyze_time", says: "does not notice", sabotage: replaced("pg_stat_get_last_analyze_time", "oid", "RETURNS timestamptz RETURN NULL::timestamptz")},
}

func scriptText(t *testing.T, name string) string {
	t.Helper()
	text, err := scripts.ReadFile("probes/" + name + ".sql")
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// broken returns the probe with the breakage.
func (b breakage) broken(t *testing.T) probe {
	p := scriptProbes[slices.IndexFunc(scriptProbes, func(p probe) bool { return p.name == b.probe })]
	intact := p.try
	p.try = func(ctx context.Context, s *sessions) error {
		if b.sabotage == "" {
			text := scriptText(t, b.probe)
			if strings.Count(text, b.from) != 1 {
				t.Errorf("probe %s does not have %q once", b.probe, b.from)
			}
			return s.runScript(ctx, strings.Replace(text, b.from, b.to, 1))
		}
		if _, err := s.first.Exec(ctx, "BEGIN; "+b.sabotage); err != nil {
			t.Errorf("%s: %v", b.sabotage, err)
		}
		return intact(ctx, s)
	}
	return p
}

func TestEachScriptProbeCanFail(t *testing.T) {
	server := shared.Server(t)
	admin := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, "CREATE DATABASE sabotaged")
	defer postgrestest.Exec(t, admin, "DROP DATABASE sabotaged WITH (FORCE)")
	var list []probe
	for i, b := range breakages {
		list = append(list, b.broken(t))
		list[i].name = fmt.Sprint(b.probe, " ", i)
	}
	report, err := try(t.Context(), connectTo(server, "sabotaged"), list)
	if err != nil {
		t.Fatal(err)
	}
	for i, b := range breakages {
		at := slices.IndexFunc(report, func(f Failure) bool { return f.Probe == list[i].name })
		if at < 0 {
			t.Errorf("probe %s passes, and is to say %q", b.probe, b.says)
		} else if f := report[at]; f.Untried || !strings.Contains(f.Err.Error(), b.says) {
			t.Errorf("probe %s says %q, want %q", b.probe, f.Err, b.says)
		}
	}
}

// A release may add what does no harm.
func TestScriptsAcceptHarmlessNovelties(t *testing.T) {
	var list []probe
	for _, b := range []breakage{
		{probe: "wrapped_large_objects", sabotage: builtIn("lo_size", "(oid) RETURNS integer RETURN length(lo_get($1))")},
		{probe: "reported_commands", from: "EXPLAIN ANALYZE CREATE", to: "CREATE"},
	} {
		list = append(list, b.broken(t))
	}
	report, err := try(t.Context(), connectTo(shared.Server(t), "postgres"), list)
	if err != nil || len(report) > 0 {
		t.Errorf("got %v, %v", report, err)
	}
}

func TestEachScriptIsUsedAndBroken(t *testing.T) {
	for _, p := range scriptProbes {
		if !slices.ContainsFunc(breakages, func(b breakage) bool { return b.probe == p.name }) {
			t.Errorf("nothing shows that probe %s can fail", p.name)
		}
		if p.feature.Consequence() == "" {
			t.Errorf("the feature of probe %s has no text", p.name)
		}
	}
	files, err := fs.ReadDir(scripts, "probes")
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		name := strings.TrimSuffix(file.Name(), ".sql")
		if name != "prelude" && !slices.ContainsFunc(probes(), func(p probe) bool { return p.name == name }) {
			t.Errorf("no probe runs %s", file.Name())
		}
	}
}

// These probes repeat statements of the product, and prove nothing once the two differ.
func TestScriptsRepeatTheProduct(t *testing.T) {
	for _, c := range []struct{ probe, file, pattern string }{
		{"type_numbers", "type_numbers", `WITH labels AS .* typarray\);`},
		{"written_triggers", "fence", `INSERT INTO pg_trigger \([^)]*\)`},
		{"permission_errors", "replay", `'\^permission denied[^']*'`},
		{"permission_errors", "replay", `'\^query would be[^']*'`},
		{"statement_context", "statement", `'\^SQL function [^']*'`},
		{"stored_values", "generated", `':\(\?:op\)[^']*'`},
	} {
		product, err := os.ReadFile("../catalog/objects/" + c.file + ".sql")
		if err != nil {
			t.Fatal(err)
		}
		if want := regexp.MustCompile("(?sU)" + c.pattern).Find(product); want == nil || !strings.Contains(scriptText(t, c.probe), string(want)) {
			t.Errorf("probe %s does not have what %s.sql has at %s", c.probe, c.file, c.pattern)
		}
	}
}

func passAll(t *testing.T, connect Connect) {
	t.Helper()
	report, err := try(t.Context(), connect, scriptProbes)
	if err != nil {
		t.Fatal(err)
	}
	for _, failure := range report {
		t.Error(failure)
	}
}

func TestScriptsIgnoreWhatOperatorsHaveSet(t *testing.T) {
	server := shared.Server(t)
	admin := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, "CREATE DATABASE unusual ENCODING LATIN1 LOCALE 'C' TEMPLATE template0", "REVOKE ALL ON DATABASE unusual FROM PUBLIC")
	postgrestest.Exec(t, postgrestest.Connect(t, server, "unusual"),
		"ALTER DEFAULT PRIVILEGES REVOKE ALL ON FUNCTIONS FROM PUBLIC", "ALTER DEFAULT PRIVILEGES REVOKE ALL ON TYPES FROM PUBLIC",
		"ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO PUBLIC", "ALTER DEFAULT PRIVILEGES GRANT ALL ON SCHEMAS TO PUBLIC",
		"CREATE SCHEMA quorate_probe", "CREATE TABLE t ()", "CREATE PUBLICATION everything FOR ALL TABLES", "CREATE EXTENSION lo",
		"CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'no DDL here'; END $$",
		"CREATE EVENT TRIGGER refuse ON ddl_command_start EXECUTE FUNCTION refuse()", "ALTER EVENT TRIGGER refuse ENABLE ALWAYS")
	settings := []string{"DateStyle = 'German'", "IntervalStyle = iso_8601", "TimeZone = 'Asia/Kathmandu'", "row_security = off", "check_function_bodies = off",
		"plpgsql.check_asserts = off", "plpgsql.extra_errors = 'all'", "plpgsql.variable_conflict = use_variable", "plpgsql.print_strict_params = on",
		"session_replication_role = replica", "quote_all_identifiers = on", "exit_on_error = on", "standard_conforming_strings = off", "backslash_quote = off",
		"array_nulls = off", "transform_null_equals = on", "bytea_output = escape", "extra_float_digits = -15", "xmloption = document", "track_counts = off",
		"track_activities = off", "backtrace_functions = 'errstart'", "default_transaction_isolation = serializable", "default_transaction_read_only = on",
		"search_path = public", "enable_seqscan = off", "enable_indexscan = off", "plan_cache_mode = force_generic_plan", "constraint_exclusion = on", "lo_compat_privileges = on"}
	if query := "SELECT FROM pg_settings WHERE name = 'event_triggers'"; admin.QueryRow(t.Context(), query).Scan() == nil {
		settings = append(settings, "event_triggers = off")
	}
	for _, setting := range settings {
		postgrestest.Exec(t, admin, "ALTER DATABASE unusual SET "+setting)
	}
	passAll(t, connectTo(server, "unusual"))
}

// catalogDigests returns a digest of the rows of each catalog.
func catalogDigests(t *testing.T, conn *pgx.Conn) []string {
	t.Helper()
	rows, err := conn.Query(t.Context(), `SELECT relname::text FROM pg_class WHERE relnamespace = 11 AND relkind = 'r' ORDER BY 1`)
	if err != nil {
		t.Fatal(err)
	}
	digests, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		t.Fatal(err)
	}
	for i, name := range digests {
		if err := conn.QueryRow(t.Context(), fmt.Sprintf(`SELECT concat('%[1]s ', count(*), ' ', sum(hashtextextended(concat(xmin, r), 0))) FROM pg_catalog.%[1]s r`, name)).Scan(&digests[i]); err != nil {
			t.Fatal(err)
		}
	}
	return digests
}

// The maintenance database may be the replicated one, whose fence is closed and whose commits wait.
func TestScriptsLeaveNothingAndWaitForNobody(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"autovacuum": "off"})
	own := catalogtest.Sidecar(t, server, "postgres")
	postgrestest.Exec(t, own, "CREATE DATABASE plain")
	if err := catalog.Install(t.Context(), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	asSidecar := map[string]*pgx.Conn{"postgres": own, "plain": catalogtest.Sidecar(t, server, "plain")}
	awaitAbsentStandby(t, server)
	for database, conn := range asSidecar {
		before := catalogDigests(t, conn)
		passAll(t, func(ctx context.Context) (*pgx.Conn, error) { return pgx.ConnectConfig(ctx, conn.Config()) })
		for i, after := range catalogDigests(t, conn) {
			if after != before[i] {
				t.Errorf("in database %s the catalog %s has become %s", database, before[i], after)
			}
		}
	}
}

// awaitAbsentStandby makes commits wait for a standby that never connects.
func awaitAbsentStandby(t *testing.T, server *postgres.Server) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	conn := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, conn, "ALTER SYSTEM SET synchronous_standby_names = 'absent'", "SELECT pg_reload_conf()")
	for names := ""; names == ""; {
		if err := conn.QueryRow(ctx, "SELECT current_setting('synchronous_standby_names') FROM pg_sleep(0.01)").Scan(&names); err != nil {
			t.Fatal(err)
		}
	}
}
