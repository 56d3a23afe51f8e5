package preflight_test

import (
	"maps"
	"os"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/preflight"
)

func TestRisks(t *testing.T) {
	t.Parallel()
	server := postgrestest.Start(t, nil)
	own := postgrestest.Connect(t, server, "postgres")
	want := map[string]string{}
	check := func() {
		t.Helper()
		notes, err := preflight.Risks(ctx(t), own, true, nil)
		got := map[string]string{}
		for _, note := range notes {
			if got[note.Name] = note.Text[strings.LastIndex(note.Text, ": ")+2:]; note.Fatal {
				t.Errorf("%v is fatal", note)
			}
		}
		if err != nil || !maps.Equal(got, want) {
			t.Errorf("got %v, %v, want %v", got, err, want)
		}
	}
	postgrestest.Exec(t, own, "CREATE TABLE plain (n int)", "CREATE VIEW harmless AS SELECT pg_current_xact_id()", "CREATE EXTENSION pg_walinspect",
		"CREATE TEMP TABLE mine (id xid8)", "CREATE SCHEMA quorate", "CREATE TABLE quorate.log (id xid8, lsn pg_lsn)")
	check()
	postgrestest.Exec(t, own, "CREATE DOMAIN place AS pg_lsn", "CREATE TABLE change (id xid8, seen pg_snapshot[], at place)", "CREATE TABLE child () INHERITS (change)",
		"CREATE VIEW times AS SELECT pg_xact_commit_timestamp(id::xid) FROM change", "CREATE FUNCTION lag() RETURNS pg_lsn RETURN pg_last_wal_replay_lsn()",
		"CREATE FUNCTION became(int8) RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN TXID_STATUS ($1); END'")
	want["stored_transaction_ids"], want["stored_wal_positions"] = "public.change.id, public.change.seen", "public.change.at"
	want["server_history"] = "public.became, public.lag, public.times"
	check()
	postgrestest.Exec(t, own, "CREATE ROLE analyst IN ROLE pg_read_all_data", "CREATE ROLE exempt BYPASSRLS", "CREATE ROLE sidecar REPLICATION IN ROLE postgres",
		"CREATE ROLE copier REPLICATION", "CREATE ROLE dumper BYPASSRLS IN ROLE analyst")
	want["key_readers"] = "copier, dumper"
	check()
}

// The manual's table must name each function and view of this version that takes or returns a transaction id or a WAL position.
// Operators, the functions behind views and those of pg_upgrade are left out.
func TestManualHasAllIDsAndPositions(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../docs/reference/replication.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "\n## Transaction ids and WAL positions\n")
	section, _, _ = strings.Cut(section, "\n#")
	var names []string
	err = postgrestest.Connect(t, postgrestest.Start(t, nil), "postgres").QueryRow(ctx(t), `
		WITH wanted (types) AS (SELECT '{xid,xid8,pg_lsn,pg_snapshot,txid_snapshot}'::regtype[]::oid[])
		SELECT ARRAY(SELECT proname::text FROM pg_proc p, wanted WHERE (coalesce(proallargtypes, proargtypes::oid[]) || prorettype) && types AND prokind = 'f'
				AND proname !~ '^(xid|pg_lsn|hashxid|numeric_pl|binary_upgrade)|_(in|out|recv|send)$'
				AND (proname !~ '^pg_(stat_get|get|show)_|^pg_(lock_status|prepared_xact)$' OR NOT EXISTS (SELECT FROM pg_views WHERE definition ~ (proname || '\(')))
			UNION SELECT attrelid::regclass::text FROM pg_attribute, wanted WHERE attnum > 0 AND atttypid = ANY (types))`).Scan(&names)
	if err != nil || len(names) < 50 {
		t.Fatalf("found %v: %v", names, err)
	}
	for _, name := range names {
		if !strings.Contains(section, "`"+name+"`") {
			t.Errorf("the manual does not name %s", name)
		}
	}
}
