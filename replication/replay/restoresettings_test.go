package replay

import (
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// Code that a schema change runs may set anything, for the session or for the transaction.
func TestSettingsAreRestoredAfterACommand(t *testing.T) {
	s := newPair(t).connect()
	const all = "SELECT pg_catalog.string_agg(name || '=' || setting, E'\\n' ORDER BY name) || current_user FROM pg_catalog.pg_settings"
	want := one[string](t, s.conn, all)
	postgrestest.Exec(t, s.conn, "BEGIN", planningDefault)
	if got := one[string](t, s.conn, "SHOW enable_seqscan"); got != "on" {
		t.Errorf("a command runs with enable_seqscan = %s", got)
	}
	postgrestest.Exec(t, s.conn, "SET search_path = public", "SET timezone_abbreviations = 'India'", "SET session_replication_role = origin",
		"SET TimeZone = 'Asia/Tokyo'", "SET LOCAL TimeZone = 'UTC'", "SET LOCAL DateStyle = 'German'", "SET lock_timeout = 0", "SET ROLE pg_monitor")
	if err := s.afterCommand(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	for _, next := range []string{"COMMIT", "SELECT"} {
		if got := one[string](t, s.conn, all); got != want {
			t.Errorf("before %s the session has\n%s\nwant\n%s", next, got, want)
		}
		postgrestest.Exec(t, s.conn, next)
	}
}
