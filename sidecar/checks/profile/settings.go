package profile

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
	"quorate/replication/sqltext"
	"quorate/sidecar/checks/profile/profilepb"
	"quorate/sidecar/status/health"
)

// compared are the settings of a profile. A version of PostgreSQL may lack some.
var compared = slices.Concat(changeResults, limits, libraries, []string{"password_encryption", "ssl"})

var (
	changeResults = strings.Fields(`DateStyle IntervalStyle TimeZone array_nulls backslash_quote bytea_output check_function_bodies
		createrole_self_grant default_table_access_method default_text_search_config default_transaction_deferrable
		default_transaction_isolation exit_on_error extra_float_digits gin_fuzzy_search_limit lc_monetary lc_numeric lc_time
		lo_compat_privileges quote_all_identifiers restrict_nonsystem_relation_kind row_security search_path
		standard_conforming_strings timezone_abbreviations transform_null_equals xmlbinary xmloption`)
	limits = strings.Fields(`idle_in_transaction_session_timeout idle_session_timeout lock_timeout max_connections
		max_locks_per_transaction max_pred_locks_per_transaction reserved_connections statement_timeout
		superuser_reserved_connections temp_file_limit transaction_timeout`)
	libraries = []string{"local_preload_libraries", "session_preload_libraries", "shared_preload_libraries"}
)

// readSettings returns the server's own values. pg_settings hides such a value if the session, its role or its
// database has given another one, as the sidecar does for timeouts. Then the value comes from the command line or
// the files, and set_config spells it as SHOW would, until the end of the statement.
func readSettings(ctx context.Context, conn *pgx.Conn) ([]*profilepb.Setting, error) {
	arguments, err := pgsession.CommandLine(ctx, conn)
	if err != nil {
		return nil, err
	}
	maps.DeleteFunc(arguments, func(name, _ string) bool { // The others may be secrets, and the server may log parameters.
		return !slices.ContainsFunc(compared, func(c string) bool { return strings.EqualFold(c, name) })
	})
	rows, err := conn.Query(ctx, `WITH files AS MATERIALIZED (SELECT lower(name COLLATE "C") AS name, setting, seqno FROM pg_file_settings WHERE applied),
		found AS MATERIALIZED (
			SELECT s.name, current_setting(s.name) AS shown, s.setting, s.boot_val, s.context, $2::jsonb ->> lower(s.name COLLATE "C") AS argument,
				(SELECT f.setting FROM files f WHERE f.name = lower(s.name COLLATE "C") ORDER BY f.seqno DESC LIMIT 1) AS filed,
				s.source IN ('global', 'database', 'user', 'database user', 'client', 'session') AS hidden
			FROM pg_settings s WHERE s.name = ANY ($1))
		SELECT name,
			CASE WHEN NOT hidden THEN shown WHEN name = 'search_path' THEN coalesce(argument, filed, boot_val)
				ELSE set_config(name, coalesce(argument, filed, boot_val, shown), true) END,
			coalesce(CASE WHEN hidden THEN coalesce(argument, filed, boot_val) ELSE setting END = boot_val, false),
			context = 'postmaster', argument IS NOT NULL
		FROM found ORDER BY name COLLATE "C"`, compared, arguments)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) (*profilepb.Setting, error) {
		s := &profilepb.Setting{}
		return s, row.Scan(&s.Name, &s.Value, &s.IsDefault, &s.Restart, &s.CommandLine)
	})
}

// elements returns those of a setting that is a list of names, without their quotes.
func elements(value string) (list []string) {
	for element := range strings.SplitSeq(value, ",") {
		if element = strings.Trim(strings.TrimSpace(element), `"`); element != "" {
			list = append(list, element)
		}
	}
	return list
}

// meaning is the same for the spellings of one value that installations commonly have.
func meaning(s *profilepb.Setting) string {
	switch name, value := s.GetName(), s.GetValue(); {
	case name == "TimeZone" && slices.Contains([]string{"UTC", "GMT", "UCT", "Universal", "Zulu"}, strings.TrimPrefix(value, "Etc/")):
		return "UTC"
	case strings.HasPrefix(name, "lc_"): // C and C.UTF-8 print the same numbers and dates
		value = strings.ToLower(strings.ReplaceAll(value, "-", ""))
		if value == "c.utf8" || value == "posix" {
			return "c"
		}
		return value
	case name == "search_path":
		return strings.Join(elements(value), ",")
	case slices.Contains(libraries, name):
		list := elements(strings.ReplaceAll(value, "$libdir/", ""))
		slices.Sort(list)
		// Every server can load plpgsql. Preloading it only saves time.
		return strings.Join(slices.DeleteFunc(list, func(library string) bool { return library == "plpgsql" }), ",")
	default:
		return value
	}
}

// compareSettings names the settings that differ, with statements that give this server the leader's values.
func (c comparison) compareSettings() health.Problem {
	var differences, statements, steps []string
	reload, restart := false, false
	for _, here := range c.here.GetSettings() {
		i := slices.IndexFunc(c.there.GetSettings(), func(s *profilepb.Setting) bool { return s.GetName() == here.GetName() })
		if i < 0 || c.intended(here.GetName()) {
			continue
		}
		there := c.there.GetSettings()[i]
		if meaning(here) == meaning(there) || here.GetIsDefault() && there.GetIsDefault() { // major versions have their own defaults
			continue
		}
		name, value := here.GetName(), sqltext.Literal(there.GetValue())
		differences = append(differences, fmt.Sprintf("%s is %s here and %s there", name, sqltext.Literal(here.GetValue()), value))
		list, isList := elements(there.GetValue()), name == "search_path" || slices.Contains(libraries, name)
		switch {
		case here.GetCommandLine():
			steps, restart = append(steps, fmt.Sprintf("set %s to %s on the server's command line", name, value)), true
			continue
		case !c.here.GetAlterSystem():
			steps = append(steps, fmt.Sprintf("set %s = %s in postgresql.conf", name, value))
		case isList && len(list) == 0: // ALTER SYSTEM would take '' for a name
			statements, steps = append(statements, "ALTER SYSTEM RESET "+name+";"), append(steps, fmt.Sprintf("set %s = '' in postgresql.conf", name))
		case isList:
			for i := range list {
				list[i] = sqltext.Literal(list[i])
			}
			value = strings.Join(list, ", ")
			fallthrough
		default:
			statements = append(statements, fmt.Sprintf("ALTER SYSTEM SET %s = %s;", name, value))
		}
		reload, restart = reload || !here.GetRestart(), restart || here.GetRestart()
	}
	if len(differences) == 0 {
		return health.Problem{}
	}
	switch {
	case reload && len(steps) == 0:
		statements = append(statements, "SELECT pg_reload_conf();")
	case reload && !restart:
		steps = append(steps, "reload the server")
	}
	if restart {
		steps = append(steps, "restart the server")
	}
	if len(steps) > 0 {
		statements = append(statements, "-- "+strings.Join(steps, ", then "))
	}
	return health.Of(fmt.Sprintf("settings differ from those of the leader %s: %s: set the same values, or list the names in %s",
		c.leader, strings.Join(differences, ", "), intendedKey), strings.Join(statements, " "))
}
