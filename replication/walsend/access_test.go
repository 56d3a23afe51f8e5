package walsend

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"quorate/replication/feed"
)

func TestNoSelectNoRows(t *testing.T) {
	const insert, grant = "INSERT INTO t VALUES (1)", "GRANT SELECT ON t TO reader"
	const root = "CREATE TABLE root (v text, id int) PARTITION BY LIST (id); ALTER TABLE root ATTACH PARTITION t DEFAULT"
	cases := []struct {
		name       string
		statements []string
		sent       string // empty: refused
	}{
		{"no privilege", []string{insert}, ""},
		{"truncate without privilege", []string{"TRUNCATE t"}, ""},
		{"other privileges", []string{"GRANT INSERT, UPDATE ON t TO reader", insert}, ""},
		{"granted before", []string{grant, insert}, "t"},
		{"granted later", []string{insert, grant}, "t"},
		{"granted to all", []string{"GRANT SELECT ON t TO PUBLIC", insert}, "t"},
		{"granted to a group", []string{"CREATE ROLE reader_group ROLE reader", "GRANT SELECT ON t TO reader_group", insert}, "t"},
		{"revoked", []string{grant, insert, "REVOKE SELECT ON t FROM reader"}, ""},
		{"no usage of the schema", []string{grant, insert, "REVOKE USAGE ON SCHEMA here FROM reader"}, ""},
		{"some columns", []string{"GRANT SELECT (id) ON t TO reader", insert}, ""},
		{"the published columns", []string{"GRANT SELECT (id) ON t TO reader", "ALTER PUBLICATION here SET TABLE t (id)", insert}, "t"},
		{"row security", []string{grant, "ALTER TABLE t ENABLE ROW LEVEL SECURITY", insert}, ""},
		{"row security bypassed", []string{grant, "ALTER TABLE t ENABLE ROW LEVEL SECURITY", "ALTER ROLE reader BYPASSRLS", insert}, "t"},
		{"row security, dropped", []string{grant, "ALTER TABLE t ENABLE ROW LEVEL SECURITY", insert, "DROP TABLE t"}, ""},
		{"owner", []string{"ALTER TABLE t OWNER TO reader, ENABLE ROW LEVEL SECURITY", insert}, "t"},
		{"owner with forced row security", []string{"ALTER TABLE t OWNER TO reader, ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY", insert}, ""},
		{"dropped", []string{insert, "DROP TABLE t"}, ""},
		{"granted, dropped", []string{insert, grant, "DROP TABLE t"}, "t"},
		{"dropped, reads all", []string{insert, "DROP TABLE t", "GRANT pg_read_all_data TO reader"}, "t"},
		{"renamed, granted", []string{insert, "ALTER TABLE t RENAME TO u", "GRANT SELECT ON u TO reader"}, "t"},
		{"a readable table takes the name", []string{insert, "ALTER TABLE t RENAME TO u", "CREATE TABLE t (id int, v text)", grant}, ""},
		{"a readable table replaces it", []string{insert + "; DROP TABLE t; CREATE TABLE t (id int, v text); " + grant}, ""},
		{"through a partition's root", []string{"CREATE TABLE root (LIKE t) PARTITION BY LIST (id)", "ALTER TABLE root ATTACH PARTITION t DEFAULT",
			"GRANT SELECT ON root TO reader", insert, "ALTER TABLE root DETACH PARTITION t"}, "t"},
		{"through a root that was granted later", []string{root, insert, "GRANT SELECT ON root TO reader", "ALTER TABLE root RENAME TO trunk", "DROP TABLE t"}, "t"},
		{"through a root that was granted too late", []string{root, insert, "ALTER TABLE root DETACH PARTITION t", "GRANT SELECT ON root TO reader"}, ""},
		{"through the columns of a root", []string{root, "GRANT SELECT (id, v) ON root TO reader", insert, "ALTER TABLE root RENAME v TO w"}, "t"},
		{"revoked, renamed", []string{grant, insert, "REVOKE SELECT ON t FROM reader", "ALTER TABLE t RENAME TO u"}, ""},
		{"revoked, dropped", []string{grant, insert, "REVOKE SELECT ON t FROM reader", "DROP TABLE t"}, ""},
		{"revoked, and a readable table takes the name", []string{grant, insert, "REVOKE SELECT ON t FROM reader", "ALTER TABLE t RENAME TO u", "CREATE TABLE t (id int, v text)", grant}, ""},
		{"no usage of the schema, renamed", []string{grant, "REVOKE USAGE ON SCHEMA here FROM reader", insert, "ALTER TABLE t RENAME TO u"}, ""},
		{"no usage of the schema, dropped", []string{grant, "REVOKE USAGE ON SCHEMA here FROM reader", insert, "DROP SCHEMA here CASCADE"}, ""},
		{"schema dropped", []string{grant, insert, "DROP SCHEMA here CASCADE"}, "t"},
		{"columns granted later", []string{insert, "ALTER TABLE t ADD w int", "GRANT SELECT (id, v) ON t TO reader"}, "t"},
		{"a granted column is renamed", []string{"GRANT SELECT (id, v) ON t TO reader", insert, "ALTER TABLE t RENAME v TO w"}, "t"},
		{"a granted column moves up", []string{"ALTER PUBLICATION here SET TABLE t (v)", "GRANT SELECT (v) ON t TO reader", insert, "ALTER TABLE t DROP id, ADD w int"}, "t"},
		{"a granted column takes the name", []string{insert, "ALTER TABLE t RENAME v TO w", "ALTER TABLE t ADD v text", "GRANT SELECT (id, v) ON t TO reader"}, ""},
		{"a granted column replaces it", []string{insert, "ALTER TABLE t DROP v, ADD v text", "GRANT SELECT (id, v) ON t TO reader"}, ""},
	}
	p := newPublisher(t)
	own := func(i int) *strings.Replacer {
		return strings.NewReplacer("here", fmt.Sprint("here", i), "reader", fmt.Sprintf("%s_reader%d", p.name, i))
	}
	for i, tc := range cases {
		for _, statement := range append([]string{"CREATE ROLE reader; CREATE SCHEMA here; GRANT USAGE ON SCHEMA here TO reader; SET search_path = here",
			"CREATE TABLE t (id int PRIMARY KEY, v text)", "CREATE PUBLICATION here FOR TABLE t"}, tc.statements...) {
			p.exec(own(i).Replace(statement))
		}
	}
	p.capture()
	p.requireFactsInLog()
	for i, tc := range cases {
		cfg := p.config()
		cfg.Role = own(i).Replace("reader")
		got, err := p.stream(start(0, false, own(i).Replace("here")), cfg)
		if tc.sent == "" && (len(got) > 0 || err == nil || !strings.Contains(err.Error(), "permission denied")) ||
			tc.sent != "" && (err != nil || changes(got) != own(i).Replace("I here."+tc.sent)) {
			t.Errorf("%s: got %q, %v", tc.name, changes(got), err)
		}
	}
}

// The log need not tell of a REVOKE when it becomes visible.
func TestVerdictsExpire(t *testing.T) {
	p := newPublisher(t, "CREATE TABLE t (id int)", "CREATE PUBLICATION p FOR TABLE t", "CREATE TABLE gone (id int)", "CREATE PUBLICATION gone FOR TABLE gone")
	p.exec("INSERT INTO t VALUES (1); INSERT INTO gone VALUES (1)", "INSERT INTO t VALUES (2); INSERT INTO gone VALUES (2)", "DROP TABLE gone")
	p.capture()
	for i, tc := range []struct{ publication, privilege string }{{"p", "SELECT ON t"}, {"p", "SELECT (id) ON t"}, {"gone", "pg_read_all_data"}} {
		role := fmt.Sprint(p.name, "_reader", i)
		p.exec("CREATE ROLE "+role, "GRANT "+tc.privilege+" TO "+role)
		revoked, second := make(chan struct{}), p.log.items[1].Slot
		cfg := p.config()
		cfg.Role = role
		cfg.Source = sourceFunc(func(ctx context.Context, from uint64) (feed.Batch, error) {
			b, err := p.log.Read(ctx, from)
			if from == 1 { // the first batch has only the first transaction
				b.Items, b.Next = b.Items[:1], second
			}
			return b, err
		})
		cfg.Sent = func(slot uint64) {
			if slot == second-1 {
				<-revoked
				time.Sleep(checkEvery)
			}
		}
		c := consume(t, start(0, false, tc.publication), cfg)
		before, _ := c.readThrough(second - 1)
		p.exec("REVOKE " + tc.privilege + " FROM " + role)
		close(revoked)
		after, _ := c.readThrough(p.log.last)
		if len(before) == 0 || len(after) > 0 {
			t.Fatalf("%s: %d messages before the REVOKE, and %d after it", tc.privilege, len(before), len(after))
		}
		requireCode(t, c.ended(), "42501")
	}
}

func TestOwnMessagesAreNotSent(t *testing.T) {
	p := newPublisher(t, "CREATE PUBLICATION p FOR ALL TABLES")
	p.exec("CREATE ROLE with_password PASSWORD 'secret'", "CREATE TABLE t (id int)", "CREATE MATERIALIZED VIEW m AS SELECT 1",
		"SELECT lo_from_bytea(0, 'large')", "SELECT pg_logical_emit_message(true, 'app', 'hello')")
	p.capture()
	if got, err := p.stream(start(0, true, "p"), p.config()); err != nil || changes(got) != "M app" {
		t.Errorf("got %q, %v", changes(got), err)
	}
}
