package preflight_test

import (
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/preflight"
)

// PostgreSQL's defaults allow five databases, and others' replication slots count against them.
func TestDatabasesMax(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, map[string]string{"max_replication_slots": "10", "max_wal_senders": "10", "max_connections": "100"})
	own := sidecar(t, s)
	for _, step := range []struct {
		sql  string
		want int
	}{
		{"SELECT", 5},
		{"SELECT pg_create_logical_replication_slot('quorate_0000000000000001_d0000000000000001', 'pgoutput')", 5},
		{"SELECT pg_create_physical_replication_slot('standby')", 4},
	} {
		postgrestest.Exec(t, own, step.sql)
		if n, setting, err := preflight.DatabasesMax(ctx(t), own); n != step.want || setting != "max_replication_slots" || err != nil {
			t.Errorf("%s: %d by %s, %v; want %d", step.sql, n, setting, err, step.want)
		}
	}
	for databases, want := range map[int]string{4: "", 5: "max_replication_slots = 10 limits it to 4", 17: "the limit of a cluster is 16"} {
		problems, err := preflight.Room(ctx(t), own, databases)
		must(t, err)
		if want == "" && len(problems) > 0 || want != "" && (len(problems) != 1 || !problems[0].Fatal || !strings.Contains(problems[0].Text, want)) {
			t.Errorf("%d databases: %v, want %q", databases, problems, want)
		}
	}
	if advice, err := preflight.Advice(ctx(t), own, 1); err != nil || len(advice) < 2 {
		t.Errorf("advice: %v, %v", advice, err)
	}
}

// The sandbox has the advised settings. They allow eight databases beside any number of shards.
func TestAdvisedSettings(t *testing.T) {
	t.Parallel()
	_, own := installed(t)
	postgrestest.Exec(t, own, "INSERT INTO quorate.shard SELECT 's' || i, i + 1, '{}', 'r1', false, 0, 0 FROM generate_series(1, 9) i")
	if n, _, err := preflight.DatabasesMax(ctx(t), own); n != 8 || err != nil {
		t.Errorf("%d databases, %v", n, err)
	}
	if advice, err := preflight.Advice(ctx(t), own, 1); len(advice) > 0 || err != nil {
		t.Errorf("advice: %v, %v", advice, err)
	}
}
