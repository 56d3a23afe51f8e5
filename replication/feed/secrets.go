package feed

import (
	"bytes"
	"encoding/json"

	"quorate/replication/sqltext"
)

// userMapping is part of the tags CREATE USER MAPPING and ALTER USER MAPPING.
var userMapping = []byte("USER MAPPING")

// withoutSecrets returns the content of a DDL message as readers of the feed may see it. PostgreSQL shows the options of a
// user mapping to few roles, and any option may be a password. So such a statement loses its constants and comments.
func withoutSecrets(content []byte) []byte {
	if !bytes.Contains(content, userMapping) {
		return content
	}
	var all map[string]json.RawMessage
	var ddl struct {
		Tag, Statement string
		Settings       map[string]string
	}
	unreadable := []byte("{}")
	if json.Unmarshal(content, &all) != nil || json.Unmarshal(content, &ddl) != nil {
		return unreadable
	}
	if !bytes.HasSuffix([]byte(ddl.Tag), userMapping) {
		return content
	}
	all["statement"] = appendJSON(nil, sqltext.WithoutConstants(ddl.Statement, ddl.Settings["standard_conforming_strings"] == "off"))
	blanked, err := json.Marshal(all)
	if err != nil {
		return unreadable
	}
	return blanked
}
