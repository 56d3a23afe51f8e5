package replay

import (
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// ANALYZE holds the same lock as a concurrent command. Its session is not taken for one that builds an index, and so is
// neither awaited nor ended, whatever comments its text has.
func TestAnalyzeIsNoConcurrentCommand(t *testing.T) {
	m := newMigration(t)
	m.run("CREATE TABLE t (a int)")
	const lock = "LOCK t IN SHARE UPDATE EXCLUSIVE MODE"
	beyondTheView := strings.Repeat("x", 2000) // pg_stat_activity cuts the text off
	for sql, concurrent := range map[string]bool{
		"ANALYZE t":                               false,
		"ANALYSE t":                               false,
		"/* nightly */ ANALYZE t":                 false,
		"-- nightly\nANALYZE t":                   false,
		"ANALYZE t /* " + beyondTheView + " */":   false,
		"/* ANALYZE */ " + lock:                   true,
		lock + "; SELECT '" + beyondTheView + "'": true,
	} {
		postgrestest.Exec(t, m.other, "BEGIN", sql)
		if got := one[bool](t, m.source, "SELECT quorate.is_in_concurrent_command('t'::regclass)"); got != concurrent {
			t.Errorf("%.60q is taken for a concurrent command: %t", sql, got)
		}
		postgrestest.Exec(t, m.other, "ROLLBACK")
	}
}
