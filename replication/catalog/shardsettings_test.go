package catalog_test

import (
	"fmt"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// Whatever an ordinary role puts into the settings that the installed SQL reads, a closed gate and a second log stay
// closed, and draws are checked.
func TestNoSettingOpensAGate(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	open(t, own, 1)
	client := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, client, "CREATE SCHEMA eu; CREATE SCHEMA us; CREATE SEQUENCE us.s; CREATE TABLE sales (region text) PARTITION BY LIST (region)",
		"CREATE TABLE rest PARTITION OF sales DEFAULT; CREATE TABLE eu.sales PARTITION OF sales FOR VALUES IN ('eu'); CREATE TABLE us.sales PARTITION OF sales FOR VALUES IN ('us')",
		"CREATE ROLE app LOGIN IN ROLE pg_read_all_data, pg_write_all_data")
	place(t, own, apart(eu), apart(us))
	openGate(t, own, apart(eu), 1, 0)
	settings := query[[]string](t, own, `SELECT ARRAY(SELECT DISTINCT m[1] FROM pg_proc p, regexp_matches(p.prosrc, 'current_setting\(.(quorate\.\w+)', 'g') m)`)
	forgeries := []string{"RESET ALL"}
	for _, value := range []string{"", "on", "main", "eu", "us"} {
		var all []string
		for _, name := range settings {
			if name != "quorate.commit" && name != "quorate.tag" { // which would be refused for their values
				all = append(all, fmt.Sprintf("SET LOCAL %s = '%s'", name, value))
			}
		}
		forgeries = append(forgeries, strings.Join(all, "; "), "SET LOCAL quorate.wrote = '"+value+"'")
	}
	postgrestest.Exec(t, client, "SET SESSION AUTHORIZATION app")
	check := func(transactions ...string) {
		t.Helper()
		for _, transaction := range transactions {
			for _, forgery := range forgeries {
				_, err := client.Exec(ctx(t), "BEGIN; "+strings.ReplaceAll(transaction, "#", forgery)+"; COMMIT")
				if err == nil || !strings.Contains(err.Error(), "0A000") && !strings.Contains(err.Error(), "25006") {
					t.Errorf("%s, where # is %.60s: %v", transaction, forgery, err)
				}
				postgrestest.Exec(t, client, "ROLLBACK")
			}
		}
	}
	check("#; INSERT INTO sales VALUES ('us')", "#; INSERT INTO us.sales VALUES ('us')", "INSERT INTO rest VALUES ('jp'); #; INSERT INTO sales VALUES ('us')",
		"INSERT INTO sales VALUES ('eu'); #; INSERT INTO sales VALUES ('jp')", "INSERT INTO eu.sales VALUES ('eu'); #; INSERT INTO rest VALUES ('jp')",
		"INSERT INTO sales VALUES ('jp'); #; INSERT INTO sales VALUES ('eu')", "INSERT INTO rest VALUES ('jp'); #; INSERT INTO eu.sales VALUES ('eu')",
		"#; INSERT INTO rest VALUES (nextval('us.s'))", "#; INSERT INTO eu.sales SELECT 'eu' WHERE nextval('us.s') > 0")
	closed(t, own, 2)
	check("#; INSERT INTO sales VALUES ('jp')", "#; INSERT INTO rest VALUES ('jp')")

	t.Run("an operator's backtrace_functions stays", func(t *testing.T) {
		postgrestest.Exec(t, client, "RESET SESSION AUTHORIZATION", "SET backtrace_functions = theirs", "BEGIN", "INSERT INTO sales VALUES ('eu'), ('eu')")
		if got := query[string](t, client, "SHOW backtrace_functions"); got != "theirs" {
			t.Errorf("the setting is %q", got)
		}
		postgrestest.Exec(t, client, "COMMIT")
		refused(t, client, "25006", "INSERT INTO sales VALUES ('us')")
		refused(t, client, "0A000", "INSERT INTO sales SELECT 'eu' WHERE nextval('us.s') > 0")
	})
}
