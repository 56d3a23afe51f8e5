package sqltext

// TextFormSettings returns the settings by which values become text at the publisher and are read
// from it at a replica. Both ends take them from here: a value that is written by one set of rules
// and read by another arrives changed, often without an error (money of a locale whose thousands
// separator is a point is a hundred times as much).
//
// The names are those of pg_settings. Settings that only one direction heeds are among them too,
// because functions of the database's own may heed them in the other.
func TextFormSettings() map[string]string {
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

// AppendValue appends a value as a string constant of SQL; nil is NULL.
func AppendValue(dst, v []byte) []byte {
	if v == nil {
		return append(dst, "NULL"...)
	}
	return AppendLiteral(append(dst, ' '), v)
}
