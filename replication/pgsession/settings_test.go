package pgsession

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/sqltext"
	"quorate/test/eventually"
)

// inherited has the settings that a session leaves to its defaults, by the reason. A pattern matches the
// whole name of a setting, or its whole category.
var inherited = map[string]string{
	"it only refines a plan":                  `Query Tuning.*|jit_.*|synchronize_seqscans`,
	"it is about the machine's resources":     `Resource Usage.*|(Autov|V)acuum.*|vacuum_.*|Write-Ahead Log.*|Lock Management|gin_pending_list_limit|tcp_keepalives_.*|client_connection_check_interval`,
	"it is about logs and statistics":         `Reporting and Logging.*|Statistics.*|Process Title|trace_.*|backtrace_functions|escape_string_warning|md5_password_warnings`,
	"it says where and how values are stored": `default_tablespace|temp_tablespaces|default_toast_compression`,
	"it is the operator's rule for passwords": `password_encryption|scram_iterations`,
	"it follows from a fixed one":             `transaction_(isolation|read_only|deferrable)`,
	"a replayed command brings its own":       `default_text_search_config`,
	"the applications' functions rest on it":  `plpgsql\.(check_asserts|variable_conflict)`,
	"those who read messages set it":          `lc_messages`,
	"it says which libraries the server has":  `dynamic_library_path|extension_control_path|extension_destdir|session_preload_libraries|output_plugin_libraries`,
	"a superuser permits more with it":        `allow_.*|composite_type_mismatch|lo_compat_privileges|ignore_checksum_failure|zero_damaged_pages|ignore_system_indexes`,
	"a superuser debugs the server with it":   `debug_discard_caches|wal_consistency_checking|post_auth_delay`,
}

// allFixed returns the names of all fixed settings, for a superuser on a server of that version.
func allFixed(versionNum int) map[string]string {
	settings := fixed()
	for _, more := range []map[string]string{adjustable, fixedIn(versionNum), fixedForSuperusers} {
		maps.Copy(settings, more)
	}
	if versionNum >= eventTriggersSince {
		settings[eventTriggers] = "on"
	}
	return settings
}

func versionNum(t *testing.T, conn *pgx.Conn) (num int) {
	t.Helper()
	if err := conn.QueryRow(t.Context(), "SELECT current_setting('server_version_num')::int").Scan(&num); err != nil {
		t.Fatal(err)
	}
	return num
}

// A setting that a new version of PostgreSQL brings fails this test until somebody has thought about it.
func TestEverySettingIsFixedOrInheritedForAReason(t *testing.T) {
	conn := postgrestest.Connect(t, postgrestest.Start(t, nil), "postgres")
	postgrestest.Exec(t, conn, "LOAD 'plpgsql'")
	ours := allFixed(versionNum(t, conn))
	rows, _ := conn.Query(t.Context(), "SELECT name, category FROM pg_settings WHERE context IN ('user', 'superuser', 'backend', 'superuser-backend')")
	var name, category string
	read, err := pgx.ForEachRow(rows, []any{&name, &category}, func() error {
		_, decided := ours[name]
		for _, pattern := range inherited {
			whole := regexp.MustCompile("^(" + pattern + ")$")
			decided = decided || whole.MatchString(name) || whole.MatchString(category)
		}
		if !decided {
			t.Errorf("%s (%s) is neither fixed nor listed as inherited", name, category)
		}
		return nil
	})
	if err != nil || read.RowsAffected() == 0 {
		t.Fatalf("%d settings were read: %v", read.RowsAffected(), err)
	}
}

// showAll returns the role of a session and the values of some settings as JSON, whatever its settings are.
func showAll(names map[string]string) string {
	var list []string
	for name := range names {
		list = append(list, "('"+name+"')")
	}
	return `SELECT pg_catalog.json_object_agg(name, value) FROM (SELECT name, pg_catalog.current_setting(name, true) FROM (VALUES ` +
		strings.Join(list, ", ") + `) n (name) UNION ALL SELECT 'role', current_user::pg_catalog.text) s (name, value)`
}

// sessions opens a session in each way, and returns its role and its fixed settings.
func sessions(t *testing.T, server *postgres.Server, versionNum int) map[string]map[string]string {
	t.Helper()
	found := map[string]map[string]string{}
	must := func(way string, err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("%s: %v", way, err)
		}
	}
	note := func(way string, text []byte) {
		t.Helper()
		var values map[string]string
		must(way, json.Unmarshal(text, &values))
		found[way] = values
	}
	forAll := allFixed(versionNum)
	maps.DeleteFunc(forAll, func(name, _ string) bool { return name == eventTriggers || hasFold(fixedForSuperusers, name) })
	ask := func(way string, conn *pgconn.PgConn, names map[string]string) {
		t.Helper()
		results, err := conn.Exec(t.Context(), showAll(names)).ReadAll()
		must(way, err)
		note(way, results[0].Rows[0][0])
	}
	cfg, err := pgx.ParseConfig(strings.Replace(server.DSN("app"), "postgres@", "sidecar@", 1))
	must("parse", err)

	for way, o := range map[string]Options{"ordinary": {}, "superuser": {Role: "postgres"}} {
		servers.Clear() // the question for the version meets the defaults too
		names := forAll
		if o.Role != "" {
			names = allFixed(versionNum)
		}
		conn, err := Connect(t.Context(), cfg, o)
		must(way, err)
		defer Close(conn)
		ask(way, conn.PgConn(), names)
		beside, err := ConnectBeside(t.Context(), conn, "postgres")
		must(way+" beside", err)
		defer Close(beside)
		ask(way+" beside", beside.PgConn(), names)
		searching, err := ConnectSearching(t.Context(), cfg, o)
		must(way+" searching", err)
		defer Close(searching)
		ask(way+" searching", searching.PgConn(), names)
		must(way, conn.PgConn().Exec(t.Context(), "RESET SESSION AUTHORIZATION; RESET ROLE; RESET ALL").Close())
		ask(way+" after RESET", conn.PgConn(), forAll)
	}

	walsender, err := ConnectPlain(t.Context(), &cfg.Config, Options{Settings: map[string]string{"replication": "database"}})
	must("walsender", err)
	defer closeWith(walsender.Close)
	ask("walsender", walsender, forAll)

	psql := exec.CommandContext(t.Context(), filepath.Join(server.BinDir, "psql"), "-XAt", "-d", cfg.ConnString(), "-c", showAll(forAll))
	psql.Env = append(os.Environ(), "PGCLIENTENCODING=UTF8", "PGOPTIONS="+ProgramOptions(t.Context(), &cfg.Config, nil))
	out, err := psql.Output()
	must("program", err)
	note("program", out)
	return found
}

// Every setting gets another default, and so does the role. The sessions are as they were before.
func TestDefaultsChangeNoSession(t *testing.T) {
	server := postgrestest.Start(t, nil)
	first := postgrestest.Connect(t, server, "postgres")
	num := versionNum(t, first)
	postgrestest.Exec(t, first, "CREATE ROLE owner", "CREATE DATABASE app OWNER owner", "CREATE ROLE sidecar LOGIN REPLICATION IN ROLE owner, postgres",
		"CREATE ACCESS METHOD pile TYPE TABLE HANDLER heap_tableam_handler", "LOAD 'plpgsql'")
	others := postgrestest.OtherValues(t, first, "user", "superuser")
	maps.Copy(others, map[string]string{"default_table_access_method": "pile", "quorate.commit": "early", "quorate.shard": "eu", "quorate.sidecar": "off", "pgaudit.log": "all", "pgaudit.role": "owner"})
	ours := allFixed(num)
	for name := range ours {
		if _, has := others[name]; !has {
			t.Errorf("no other value of %s is known", name)
		}
	}
	maps.DeleteFunc(others, func(name, _ string) bool { return !hasFold(ours, name) && !strings.HasPrefix(name, "transaction_") })

	cfg, err := pgx.ParseConfig(server.DSN("postgres"))
	if err != nil {
		t.Fatal(err)
	}
	admin, err := Connect(t.Context(), cfg, Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer Close(admin)
	want := sessions(t, server, num)
	for way, values := range want {
		if role := map[bool]string{true: "postgres", false: "sidecar"}[strings.HasPrefix(way, "superuser")]; values["role"] != role {
			t.Errorf("%s session has role %s, want %s", way, values["role"], role)
		}
	}

	for _, giver := range []string{"DATABASE app", "ROLE sidecar", "ROLE sidecar IN DATABASE app", "ROLE ALL", "SYSTEM"} {
		t.Run(giver, func(t *testing.T) {
			values := maps.Clone(others)
			if giver == "SYSTEM" { // Its file takes neither these, nor a setting of a library that is not loaded.
				maps.DeleteFunc(values, func(name, _ string) bool {
					return strings.Contains(name, ".") || strings.HasPrefix(name, "transaction_") && name != "transaction_timeout"
				})
				if _, has := values["transaction_timeout"]; has { // The server's value also limits the login, before any session can override it.
					values["transaction_timeout"] = "1h"
				}
			} else {
				values["role"], values["session_authorization"] = "owner", "owner"
				delete(values, "transaction_isolation") // ALTER refuses them within its own transaction
				delete(values, "transaction_deferrable")
			}
			for name, value := range values {
				postgrestest.Exec(t, admin, fmt.Sprintf("ALTER %s SET %s = %s", giver, name, sqltext.Literal(value)))
			}
			defer postgrestest.Exec(t, admin, "ALTER "+giver+" RESET ALL")
			if giver == "SYSTEM" {
				awaitReload(t, admin)
			}
			for way, have := range sessions(t, server, num) {
				for name, value := range want[way] {
					if have[name] != value {
						t.Errorf("%s session: %s is %q, was %q", way, name, have[name], value)
					}
				}
			}
		})
	}
}

// awaitReload returns when the server has read its configuration files again.
func awaitReload(t *testing.T, conn *pgx.Conn) {
	t.Helper()
	var before time.Time
	if err := conn.QueryRow(t.Context(), "SELECT pg_conf_load_time() FROM pg_reload_conf()").Scan(&before); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, time.Minute, "the reload", func() (loaded bool) {
		return conn.QueryRow(t.Context(), "SELECT pg_conf_load_time() > $1", before).Scan(&loaded) == nil && loaded
	})
}

// The connection string can adjust a few settings. The others are fixed, however it spells their names.
func TestSettingsOfTheConnectionString(t *testing.T) {
	cfg, err := pgx.ParseConfig(postgrestest.Start(t, nil).DSN("postgres") + "?datestyle=German&options=-cwal_sender_timeout%3D5min%20-clock_timeout%3D1&work_mem=5MB")
	if err != nil {
		t.Fatal(err)
	}
	conn, err := Connect(t.Context(), cfg, Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer Close(conn)
	for name, want := range map[string]string{"DateStyle": "ISO, MDY", "lock_timeout": "0", "wal_sender_timeout": "5min", "work_mem": "5MB"} {
		var have string
		if err := conn.QueryRow(t.Context(), "SELECT current_setting($1)", name).Scan(&have); err != nil || have != want {
			t.Errorf("%s is %q, want %q: %v", name, have, want, err)
		}
	}
}
