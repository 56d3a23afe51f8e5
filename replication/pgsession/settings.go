package pgsession

import (
	"maps"
	"slices"
	"strings"

	"quorate/replication/sqltext"
)

// Options say what distinguishes a session from the sidecar's others.
type Options struct {
	Name string // the application_name
	// Role is the role as which the session begins, and to which RESET ROLE returns. The role that logs in must be
	// a member of it. If it is empty, the session has the rights of the role that logs in.
	Role string
	// Settings take the place of the fixed ones, or are added to them.
	Settings map[string]string
}

// Inherited, as a value in Options.Settings, leaves a setting to the server, the database and the role.
const Inherited = "\x00inherited"

// fixed returns the settings with which every session begins, on every version of PostgreSQL. A value that a client
// sends when it connects takes precedence over all defaults, and RESET returns to it.
func fixed() map[string]string {
	settings := sqltext.TextFormSettings() // its search_path has no function or operator that another user has created
	maps.Copy(settings, map[string]string{
		// Some sessions hold a snapshot for hours, and most are idle for weeks.
		"statement_timeout":                   "0",
		"lock_timeout":                        "0",
		"idle_in_transaction_session_timeout": "0",
		"idle_session_timeout":                "0",

		"synchronous_commit":             "local", // the sidecar would wait for itself
		"default_transaction_read_only":  "off",
		"default_transaction_isolation":  "read committed",
		"default_transaction_deferrable": "off",
		"quorate.commit":                 "",
		"quorate.shard":                  "",
		"quorate.sidecar":                "on", // see quorate.is_sidecar

		"check_function_bodies":             "on",
		"client_min_messages":               "notice", // the installed SQL talks in notices
		"default_table_access_method":       "heap",
		"exit_on_error":                     "off",
		"gin_fuzzy_search_limit":            "0",
		"jit":                               "off", // with low thresholds every query would take longer than the watchdog waits
		"log_parameter_max_length_on_error": "0",
		"plpgsql.extra_errors":              "none",
		"plpgsql.extra_warnings":            "none",
		"plpgsql.print_strict_params":       "off",
		"row_security":                      "on",
		"stats_fetch_consistency":           "cache",
	})
	maps.Copy(settings, planning)
	return settings
}

// planning has PostgreSQL's own values, for which the sidecar's queries were written. Without hash joins, for
// example, the check of a server can take longer than a region may take to start.
var planning = map[string]string{
	"enable_bitmapscan": "on", "enable_hashagg": "on", "enable_hashjoin": "on", "enable_indexonlyscan": "on", "enable_indexscan": "on",
	"enable_material": "on", "enable_memoize": "on", "enable_mergejoin": "on", "enable_nestloop": "on", "enable_partition_pruning": "on",
	"enable_seqscan": "on", "enable_sort": "on", "enable_tidscan": "on", "from_collapse_limit": "8", "join_collapse_limit": "8", "geqo_threshold": "12",
	"cpu_index_tuple_cost": "0.005", "cpu_operator_cost": "0.0025", "cpu_tuple_cost": "0.01", "parallel_setup_cost": "1000", "random_page_cost": "4", "seq_page_cost": "1",
}

// adjustable are fixed like the others, but the connection string may give them other values.
var adjustable = map[string]string{"local_preload_libraries": "", "tcp_user_timeout": "0", "wal_sender_timeout": "60s"}

// fixedIn returns the fixed settings that only some versions have. A server refuses a connection that sets an unknown one.
func fixedIn(versionNum int) map[string]string {
	settings := map[string]string{}
	if versionNum >= 150008 && versionNum < 160000 || versionNum >= 160004 {
		settings["restrict_nonsystem_relation_kind"] = ""
	}
	if versionNum < 160000 {
		settings["force_parallel_mode"] = "off"
		return settings
	}
	settings["createrole_self_grant"] = ""
	settings["debug_logical_replication_streaming"] = "buffered"
	settings["debug_parallel_query"] = "off"
	settings["icu_validation_level"] = "warning"
	if versionNum >= 170000 {
		settings["transaction_timeout"] = "0"
	}
	return settings
}

// fixedForSuperusers are the fixed settings that no other role may make, so a session makes them once it knows its rights.
//
// PostgreSQL logs neither the parameters of its statements nor the details of its errors, and pgaudit logs nothing at
// all: the region where a client ran a statement has audited it, and PostGIS cannot be created in a session that is audited.
var fixedForSuperusers = map[string]string{
	"session_replication_role": "origin",
	"log_parameter_max_length": "0",
	"log_error_verbosity":      "terse",
	"pgaudit.log":              "none",
	"pgaudit.role":             "",
}

// parameters returns the start-up parameters of a session, given those of its connection string. versioned are the
// fixed settings that not every server has.
func (o Options) parameters(given, versioned map[string]string) map[string]string {
	ours := fixed()
	maps.Copy(ours, versioned)
	maps.Copy(ours, o.Settings)
	if o.Name != "" {
		ours["application_name"] = o.Name
	}
	maps.DeleteFunc(ours, func(_, value string) bool { return value == Inherited })

	parameters := map[string]string{}
	for name, value := range given {
		if !hasFold(ours, name) {
			parameters[name] = value
		}
	}
	maps.Copy(parameters, ours)
	// PostgreSQL reads the options first, and from left to right. So the other settings may be ones that only the role can make.
	parameters["options"] = strings.TrimSpace(roleOption(o.Role) + asOptions(adjustable) + " " + given["options"])
	return parameters
}

// hasFold reports whether settings has a name, whose case means nothing to PostgreSQL.
func hasFold(settings map[string]string, name string) bool {
	for other := range settings {
		if strings.EqualFold(other, name) {
			return true
		}
	}
	return false
}

// asOptions returns settings in the form of the parameter options, each with a space before it.
func asOptions(settings map[string]string) string {
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		b.WriteString(" " + option(name, settings[name]))
	}
	return b.String()
}

func option(name, value string) string {
	return "-c " + name + "=" + strings.NewReplacer(`\`, `\\`, " ", `\ `).Replace(value)
}
