package postgrestest

import (
	"testing"

	"github.com/jackc/pgx/v5"
)

// otherTexts are values for the settings that take any text, and for those whose least or next value is no hindrance.
var otherTexts = map[string]string{
	"DateStyle": "German, DMY", "TimeZone": "Pacific/Chatham", "timezone_abbreviations": "India", "client_encoding": "LATIN1",
	"search_path": "nowhere", "default_text_search_config": "pg_catalog.german", "application_name": "somebody",
	"lc_messages": "POSIX", "lc_monetary": "POSIX", "lc_numeric": "POSIX", "lc_time": "POSIX",
	"local_preload_libraries": "missing", "restrict_nonsystem_relation_kind": "view", "createrole_self_grant": "set",
	"default_tablespace": "pg_default", "temp_tablespaces": "pg_default", "plpgsql.extra_errors": "all", "plpgsql.extra_warnings": "all",
	"client_min_messages": "error", "default_transaction_isolation": "serializable", "icu_validation_level": "error", "backslash_quote": "off",
}

// OtherValues returns a valid value, other than the one in conn, for each setting of the server with one of the given
// contexts. It leaves out the few for which it knows none. A number is as low as it may be, so a timeout is a millisecond.
func OtherValues(t testing.TB, conn *pgx.Conn, contexts ...string) map[string]string {
	t.Helper()
	rows, _ := conn.Query(t.Context(), `SELECT name, coalesce($2::jsonb ->> name, CASE
			WHEN vartype = 'bool' THEN CASE setting WHEN 'on' THEN 'off' ELSE 'on' END
			WHEN vartype = 'enum' THEN (SELECT min(v) FROM unnest(enumvals) v WHERE v <> setting)
			WHEN vartype = 'string' THEN NULL
			WHEN setting <> min_val AND (min_val <> '0' OR name NOT LIKE '%timeout') THEN min_val
			WHEN min_val::numeric + 1 <= max_val::numeric THEN (min_val::numeric + 1)::text END)
		FROM pg_settings WHERE context = ANY ($1)`, contexts, otherTexts)
	values := map[string]string{}
	var name string
	var value *string
	_, err := pgx.ForEachRow(rows, []any{&name, &value}, func() error {
		if value != nil {
			values[name] = *value
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return values
}
