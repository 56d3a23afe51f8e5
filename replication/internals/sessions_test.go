package internals

import (
	"crypto/rand"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestSessionProbesCanFail gives each probe a server that answers wrongly, without an error.
func TestSessionProbesCanFail(t *testing.T) {
	const edited = `SELECT original(regexp_replace($1, 'xmax:\d+', 'xmax:' || substring($1 FROM 'xmin:(\d+)')), $2)`
	for _, tc := range []struct{ probe, function, replacement, says string }{
		{"next_xid", "age(xid)", "(xid) RETURNS int RETURN 0", "age() gives"},
		{SnapshotFile, "string_to_table(text, text)", "(text, text) RETURNS SETOF text LANGUAGE sql AS $$" + edited + "$$", "not the one that its file describes"},
		{SnapshotFile, "string_to_table(text, text)", "(text, text) RETURNS SETOF text LANGUAGE sql AS $$SELECT original(replace(replace($1, ' sxcnt:0', ''), 'sof:1', 'sof:0 sxcnt:0'), $2)$$", "subtransactions"},
		{SnapshotFile, "string_to_table(text, text)", "(text, text) RETURNS SETOF text LANGUAGE sql AS $$SELECT original(replace($1, 'sof:', 'overflowed:'), $2)$$", "invalid snapshot data"},
		{WALCatalogs, "pg_current_wal_flush_lsn()", "() RETURNS pg_lsn RETURN '0/1'::pg_lsn", "does not show"},
		{WALSequences, "pg_current_wal_flush_lsn()", "() RETURNS pg_lsn RETURN '0/1'::pg_lsn", "does not show"},
	} {
		t.Run(tc.probe, func(t *testing.T) {
			server, database := shared.Server(t), "wrong_"+strings.ToLower(rand.Text())
			postgrestest.Exec(t, postgrestest.Connect(t, server, "postgres"), "CREATE DATABASE "+database)
			name, _, _ := strings.Cut(tc.function, "(")
			postgrestest.Exec(t, postgrestest.Connect(t, server, database),
				"ALTER FUNCTION "+tc.function+" RENAME TO original", "CREATE FUNCTION pg_catalog."+name+tc.replacement)
			report, err := try(t.Context(), connectTo(server, database), sessionProbes)
			if err != nil {
				t.Fatal(err)
			}
			for _, failure := range report {
				if failure.Probe == tc.probe && !failure.Untried && strings.Contains(failure.Err.Error(), tc.says) {
					return
				}
			}
			t.Errorf("the probe does not fail with %q: %v", tc.says, report)
		})
	}
}
