package feed

import (
	"encoding/json"
	"testing"

	"quorate/replication/entry"
)

func TestUserMappingsLoseTheirOptions(t *testing.T) {
	const other = `COMMENT ON TABLE t IS 'see USER MAPPING'`
	for _, tc := range []struct{ tag, statement, conforming, want string }{
		{"CREATE USER MAPPING", `create user mapping for a server s options (user 'u', password 'se''cret') -- secret`, "on", `create user mapping for a server s options (user '…', password '…')`},
		{"ALTER USER MAPPING", `ALTER USER MAPPING FOR a SERVER s OPTIONS (SET key $x$secret$x$)`, "on", `ALTER USER MAPPING FOR a SERVER s OPTIONS (SET key $…$)`},
		{"ALTER USER MAPPING", `ALTER USER MAPPING FOR a SERVER s OPTIONS (password 'a\' secret')`, "off", `ALTER USER MAPPING FOR a SERVER s OPTIONS (password '…')`},
		{"COMMENT", other, "on", other},
	} {
		content, _ := json.Marshal(map[string]any{"tag": tc.tag, "statement": tc.statement, "role": "a", "settings": map[string]string{"standard_conforming_strings": tc.conforming}})
		r := newRenderer(newSubjects("c", "main"), 4096)
		r.item = &Item{Slot: 9}
		if err := r.change(&entry.Change{Op: entry.DDL, Content: content}); err != nil {
			t.Fatal(err)
		}
		var got struct {
			DDL struct{ Tag, Statement, Role string }
		}
		if err := json.Unmarshal(r.waiting.body, &got); err != nil || got.DDL.Statement != tc.want || got.DDL.Tag != tc.tag || got.DDL.Role != "a" {
			t.Errorf("got %s, %v; want the statement %s", r.waiting.body, err, tc.want)
		}
	}
}
