package catalog

import (
	"encoding/json"
	"strings"
	"unicode/utf8"

	"quorate/replication/sqltext"
)

// shownBytesMax limits the length of a displayed statement.
const shownBytesMax = 500

// Shown describes the command of a DDL message for logs and status: its statement
// without comments and string constants, because any of these may be a password. It is
// empty if the message contains no statement.
func Shown(content []byte) string {
	var d DDL
	if json.Unmarshal(content, &d) != nil { // the message may come from a newer version: use what can be read
		return ""
	}
	if d.Statement == "" {
		return d.Tag
	}
	return shorten(sqltext.WithoutConstants(d.Statement, d.Settings["standard_conforming_strings"] == "off"))
}

func shorten(statement string) string {
	shown := strings.TrimSuffix(statement, ";")
	if len(shown) <= shownBytesMax {
		return shown
	}
	cut := shownBytesMax
	for !utf8.RuneStart(shown[cut]) {
		cut--
	}
	return shown[:cut] + " …"
}
