package pgserver

import (
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

func TestUnreadable(t *testing.T) {
	open, _, admin := doorOf(t, "readable", "7")
	db := open()
	ctx := t.Context()
	inside := postgrestest.Connect(t, servers.Server(t), "readable")
	for _, step := range []struct {
		name string
		do   func() error
		want string
	}{
		{"a new database", func() error { return nil }, "being seeded"},
		{"one with tables, from which a cluster may begin", func() error { _, err := inside.Exec(ctx, "CREATE TABLE t ()"); return err }, ""},
		{"closed", func() error { return db.RefuseConnections(ctx) }, "repaired or seeded again"},
		{"open for the sidecar only", func() error { _, err := db.OpenForSession(ctx); return err }, "repaired or seeded again"},
		{"open again", func() error { return db.AllowConnections(ctx) }, ""},
		{"in service without a table", func() error {
			_, err := inside.Exec(ctx, "DROP TABLE t")
			if err == nil {
				_, err = inside.Exec(ctx, "SELECT pg_create_logical_replication_slot('quorate_0000000000000001', 'pgoutput')")
			}
			return err
		}, ""},
		{"without its slot", func() error {
			_, err := admin.Exec(ctx, "SELECT pg_drop_replication_slot('quorate_0000000000000001')")
			return err
		}, "being seeded"},
	} {
		if err := step.do(); err != nil {
			t.Fatalf("%s: %v", step.name, err)
		}
		why, err := db.Unreadable(ctx)
		if err != nil || (why == "") != (step.want == "") || !strings.Contains(why, step.want) {
			t.Errorf("%s: %q, %v; want %q", step.name, why, err, step.want)
		}
	}
}
