package preflight

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"

	"quorate/replication/sqltext"
)

// serverSetting is a setting of the server, from pg_settings.
type serverSetting struct {
	value   string
	restart bool // a change needs a restart; a reload is not enough
	byArgs  bool // it was set on the command line, which overrides all files
}

func readSettings(ctx context.Context, conn *pgx.Conn) (map[string]serverSetting, error) {
	rows, err := conn.Query(ctx, "SELECT name, setting, context IN ('postmaster', 'internal'), source = 'command line' FROM pg_settings")
	if err != nil {
		return nil, err
	}
	settings := map[string]serverSetting{}
	var name string
	var s serverSetting
	_, err = pgx.ForEachRow(rows, []any{&name, &s.value, &s.restart, &s.byArgs}, func() error {
		settings[name] = s
		return nil
	})
	return settings, err
}

// mend says how to give a setting of the server another value.
func mend(settings map[string]serverSetting, name, value string) string {
	then := "then SELECT pg_reload_conf()"
	if settings[name].restart {
		then = "then restart the server"
	}
	switch {
	case settings[name].byArgs:
		return fmt.Sprintf("remove %s from the server's command line, and restart the server", name)
	case !systemCanBeAltered(settings):
		return fmt.Sprintf("set %s = %s in postgresql.conf, %s", name, value, then)
	}
	return fmt.Sprintf("ALTER SYSTEM SET %s = %s, %s", name, value, then)
}

// raise says how to give a setting of the server a value that is higher by so much.
func raise(settings map[string]serverSetting, name string, by int) string {
	now, _ := strconv.Atoi(settings[name].value)
	return mend(settings, name, strconv.Itoa(now+by))
}

// originsSetting is the setting that bounds the replication origins in use.
func originsSetting(settings map[string]serverSetting) string {
	if _, ok := settings["max_active_replication_origins"]; ok { // from version 18 on
		return "max_active_replication_origins"
	}
	return "max_replication_slots"
}

// systemCanBeAltered reports whether ALTER SYSTEM works. From version 17 on
// allow_alter_system may be off, on servers whose configuration is written by a
// program.
func systemCanBeAltered(settings map[string]serverSetting) bool {
	return settings["allow_alter_system"].value != "off"
}

// requiredSettings are the values that a server must have, if its version has the setting.
var requiredSettings = []struct{ name, value, why string }{
	{"wal_level", "logical", "logical decoding needs it"},
	{"fsync", "on", "a crash would lose what was acknowledged"},
	{"full_page_writes", "on", "a crash could leave torn pages"},
	{"max_prepared_transactions", "0", "a prepared transaction cannot be ended on failover, so do not follow the hint of PREPARE TRANSACTION"},
	{"max_slot_wal_keep_size", "-1", "the server could drop WAL that has not been replicated"},
	{"idle_replication_slot_timeout", "0", "the server could drop the replication slot"},
}

func checkSettings(settings map[string]serverSetting, standby string, add addProblem) {
	for _, want := range requiredSettings {
		if have, ok := settings[want.name]; ok && have.value != want.value {
			add(true, want.name, fmt.Sprintf("%s is %s (%s)", want.name, have.value, want.why), mend(settings, want.name, want.value))
		}
	}
	checkOutputPlugins(settings, add)
	if settings["track_counts"].value == "off" {
		add(false, "track_counts", "track_counts is off: other regions do not repeat ANALYZE, and quorate.commit = early has no effect", mend(settings, "track_counts", "on"))
	}
	if systemCanBeAltered(settings) {
		return
	}
	if settings["synchronous_standby_names"].value == "" {
		add(true, "allow_alter_system", "allow_alter_system is off, and synchronous_standby_names is not set: commits would not wait for the other regions",
			fmt.Sprintf("set synchronous_standby_names = '%s' (postgres.application_name, if that is another) in postgresql.conf, then SELECT pg_reload_conf(); "+
				"from then on commits wait until the sidecar runs", standby))
		return
	}
	add(false, "allow_alter_system", "allow_alter_system is off: postgres.default_read_only has no effect, and nextval is not refused where the region does not lead",
		"call nextval on the leader only, or allow ALTER SYSTEM")
}

// checkOutputPlugins finds a server that does not allow pgoutput for logical decoding. The setting
// exists from 15.19 on, and from the other minor releases of that date.
func checkOutputPlugins(settings map[string]serverSetting, add addProblem) {
	const name, needed = "output_plugin_libraries", "pgoutput"
	have, ok := settings[name]
	if !ok {
		return
	}
	var plugins []string
	for plugin := range strings.SplitSeq(have.value, ",") {
		if plugin = strings.Trim(strings.TrimSpace(plugin), `"`); plugin != "" {
			plugins = append(plugins, plugin)
		}
	}
	if slices.Contains(plugins, needed) {
		return
	}
	value := sqltext.Literal(strings.Join(append(plugins, needed), ", "))
	if systemCanBeAltered(settings) { // ALTER SYSTEM takes one literal for one name
		value = strings.ReplaceAll(value, ", ", "', '")
	}
	add(true, name, fmt.Sprintf("%s is %s and lacks %s (logical decoding needs it)", name, sqltext.Literal(have.value), needed), mend(settings, name, value))
}

// given is who gives sessions a value of a setting, in words, and how to end that.
type given struct{ who, reset string }

// givers are several of them, the server first.
type givers []given

func (g givers) String() string {
	who := make([]string, len(g))
	for i := range g {
		who[i] = g[i].who
	}
	return strings.Join(who, ", ")
}

// mend says how to have no session begin with the value.
func (g givers) mend() string {
	steps := make([]string, len(g), len(g)+1)
	for i := range g {
		steps[i] = g[i].reset
	}
	return strings.Join(append(steps, "reconnect the sessions (change roles and databases on the leader)"), ", then ")
}

// startsWith returns whose sessions in some databases begin with one of the given values
// of a setting, although this session has another one.
func startsWith(ctx context.Context, conn *pgx.Conn, databases []string, name string, values ...string) (givers, error) {
	// No view shows the command line, but a file in the data directory does. pg_settings does not
	// serve: it shows the value that this session has set, and hides the one beneath.
	rows, err := conn.Query(ctx, `WITH given (place, who, value, reset) AS (
			SELECT 1, 'the server', setting, CASE WHEN sourcefile LIKE '%postgresql.auto.conf' THEN format('ALTER SYSTEM RESET %s', $1::text)
				ELSE format('remove %s from %s', $1::text, sourcefile) END || ', then SELECT pg_reload_conf()' FROM pg_file_settings WHERE name = $1 AND applied
			UNION ALL
			SELECT 1, 'the server''s command line', (regexp_match(pg_read_file('postmaster.opts', 0, 65536, true), replace($1, '_', '[_-]') || '=''?(\w+)'))[1], 'remove it from the command line, then restart the server'
			UNION ALL
			SELECT 2, concat_ws(' in ', 'role ' || quote_ident(r.rolname), 'database ' || quote_ident(d.datname)), split_part(c, '=', 2),
				CASE WHEN s.setrole = 0 THEN format('ALTER DATABASE %I', d.datname) WHEN s.setdatabase = 0 THEN format('ALTER ROLE %I', r.rolname)
					ELSE format('ALTER ROLE %I IN DATABASE %I', r.rolname, d.datname) END || format(' RESET %s', $1::text)
			FROM pg_db_role_setting s CROSS JOIN unnest(s.setconfig) c LEFT JOIN pg_roles r ON r.oid = s.setrole LEFT JOIN pg_database d ON d.oid = s.setdatabase
			WHERE split_part(c, '=', 1) = $1 AND (s.setdatabase = 0 OR d.datname = ANY ($3)))
		SELECT who, reset FROM given WHERE lower(value COLLATE "C") = ANY ($2) ORDER BY place, who`, name, values, databases)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) (g given, err error) {
		err = row.Scan(&g.who, &g.reset)
		return g, err
	})
}

// checkCommandLine warns if startsWith cannot see the server's command line.
func checkCommandLine(ctx context.Context, conn *pgx.Conn, add addProblem) error {
	var recorded bool
	err := conn.QueryRow(ctx, "SELECT coalesce((pg_stat_file('postmaster.opts', true)).size, 0) > 0").Scan(&recorded)
	if err == nil && !recorded {
		add(false, "command_line", "the data directory has no postmaster.opts: it is not known whether the server's command line turns synchronous_commit or event_triggers off",
			"restart the server, which writes that file")
	}
	return err
}

const readOnlyDefault = "default_transaction_read_only"

// ProblemNotWaiting names the warning that some sessions are configured not to wait in
// COMMIT.
const ProblemNotWaiting = "synchronous_commit"

// checkWaiting finds out whose sessions begin with a synchronous_commit with which
// COMMIT returns before any other region has the transaction. What a session sets for
// itself is invisible to others.
func checkWaiting(ctx context.Context, conn *pgx.Conn, databases []string, add addProblem) error {
	if err := checkCommandLine(ctx, conn, add); err != nil {
		return err
	}
	who, err := startsWith(ctx, conn, databases, "synchronous_commit", "local", "off", "false", "no", "0")
	if err != nil || len(who) == 0 {
		return err
	}
	add(false, ProblemNotWaiting, "synchronous_commit is local or off for "+who.String()+": commits are acknowledged before any other region has them",
		who.mend())
	return nil
}

// checkReadOnly finds out whether a database itself makes its sessions read-only. It is
// often set to end the writes on a server that is moved, and comes along with a dump. A database
// that waits for its copy is read-only on purpose.
func checkReadOnly(ctx context.Context, conn *pgx.Conn, databases []string, add addProblem) error {
	rows, _ := conn.Query(ctx, `SELECT quote_ident(d.datname) FROM pg_db_role_setting s JOIN pg_database d ON d.oid = s.setdatabase CROSS JOIN unnest(s.setconfig) c
		WHERE s.setrole = 0 AND d.datname = ANY ($3) AND CASE WHEN split_part(c, '=', 1) = $1 THEN split_part(c, '=', 2)::boolean END
		  AND $2 <> ALL (s.setconfig) ORDER BY 1`, readOnlyDefault, catalog.ReservedSetting+"=on", databases)
	readOnly, err := pgx.CollectRows(rows, pgx.RowTo[string])
	for _, database := range readOnly {
		add(false, readOnlyDefault, fmt.Sprintf("%s is on for database %s: clients cannot write, even where the region leads", readOnlyDefault, database),
			fmt.Sprintf("SET %[1]s = off, then ALTER DATABASE %[2]s RESET %[1]s, then reconnect the sessions (run it on the leader)", readOnlyDefault, database))
	}
	return err
}

// checkEventTriggers finds settings that prevent DDL from being captured, and login
// event triggers that keep clients out of a region that does not lead. Both exist from
// version 17 on.
func checkEventTriggers(ctx context.Context, conn *pgx.Conn, settings map[string]serverSetting, databases []string, add addProblem) error {
	if _, ok := settings["event_triggers"]; !ok {
		return nil
	}
	who, err := startsWith(ctx, conn, databases, "event_triggers", "off", "false", "no", "0")
	if err != nil {
		return err
	}
	if len(who) > 0 {
		// Only a setting of the whole server is fatal. One of a role or database is the
		// same in every region, and concerns the few who run DDL that way.
		add(strings.HasPrefix(who[0].who, "the server"), "event_triggers", "event_triggers is off for "+who.String()+
			": objects that their DDL creates are neither replicated nor protected from writes in regions that do not lead",
			who.mend())
	}
	return checkLoginTriggers(ctx, conn, add)
}

func checkLoginTriggers(ctx context.Context, conn *pgx.Conn, add addProblem) error {
	rows, err := conn.Query(ctx, `SELECT quote_ident(t.evtname) || ' (function ' || t.evtfoid::regproc || ')' FROM pg_event_trigger t JOIN pg_proc p ON p.oid = t.evtfoid
		WHERE t.evtevent = 'login' AND t.evtenabled IN ('O', 'A')
		AND p.prosrc COLLATE "C" ~* '\m(insert\s+into|update|delete\s+from|merge\s+into|truncate|copy)\M'
		AND p.prosrc COLLATE "C" !~* '\m(read_only_sql_transaction|25006|when\s+others)\M' ORDER BY 1`)
	if err != nil {
		return err
	}
	triggers, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return err
	}
	if len(triggers) > 0 {
		add(false, "login_triggers", "login event triggers write: "+strings.Join(triggers, ", ")+"; in regions that do not take writes, every login fails",
			"catch the error in the function: BEGIN … EXCEPTION WHEN read_only_sql_transaction THEN NULL; END")
	}
	return nil
}
