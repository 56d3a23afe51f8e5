// Package textform has the settings by which values become text at the publisher
// and are read from it at a replica. Both ends take them from here: a value that is
// written by one set of rules and read by another arrives changed, often without an
// error (money of a locale whose thousands separator is a point is a hundred times
// as much). It also writes such text as a constant of SQL.
package textform

import "quorate/replication/sqltext"

// Settings returns the settings, by the names of pg_settings. Those that only one
// direction heeds are among them too: functions of the database's own may heed them
// in the other.
func Settings() map[string]string {
	return map[string]string{
		"client_encoding":             "UTF8",
		"search_path":                 "pg_catalog", // names in regclass and its like come with their schema
		"DateStyle":                   "ISO, MDY",
		"IntervalStyle":               "postgres",
		"TimeZone":                    "UTC",
		"timezone_abbreviations":      "Default",
		"extra_float_digits":          "3",
		"bytea_output":                "hex",
		"array_nulls":                 "on",
		"lc_monetary":                 "C",
		"lc_numeric":                  "C",
		"lc_time":                     "C",
		"xmloption":                   "content", // reads documents too
		"xmlbinary":                   "base64",
		"quote_all_identifiers":       "off",
		"standard_conforming_strings": "on",
		"backslash_quote":             "safe_encoding",
		"transform_null_equals":       "off",
	}
}

// AppendLiteral appends a value as a string constant of SQL; nil is NULL.
func AppendLiteral(dst, v []byte) []byte {
	if v == nil {
		return append(dst, "NULL"...)
	}
	return sqltext.AppendLiteral(append(dst, ' '), v)
}
