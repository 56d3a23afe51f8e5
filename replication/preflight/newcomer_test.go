package preflight_test

import (
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/pgversion"
	"quorate/replication/preflight"
)

func TestObstaclesToANewDatabase(t *testing.T) {
	conn := postgrestest.Connect(t, postgrestest.Start(t, map[string]string{"max_wal_senders": "4"}), "postgres")
	major := pgversion.Major(conn.PgConn().ParameterStatus("server_version"))
	before := func(version int, reason string) string {
		if major < version {
			return reason
		}
		return ""
	}
	for _, c := range []struct {
		newcomer preflight.Newcomer
		reason   string // empty: no obstacle
	}{
		{preflight.Newcomer{Collate: "C", Ctype: "C.UTF-8", Provider: "libc", Databases: 3}, ""},
		{preflight.Newcomer{Collate: "xx_XX.UTF-8", Ctype: "C", Databases: 2}, `lacks the locale "xx_XX.UTF-8"`},
		{preflight.Newcomer{Collate: "C", Ctype: "yy_YY", Databases: 2}, `lacks the locale "yy_YY"`},
		{preflight.Newcomer{Collate: "C", Ctype: "C", Databases: 4}, "allows 3 databases by its setting max_wal_senders"},
		{preflight.Newcomer{Collate: "C", Ctype: "C", ICURules: true, Databases: 2}, before(16, "ICU_RULES")},
		{preflight.Newcomer{Collate: "C", Ctype: "C", Provider: "builtin", Databases: 2}, before(17, "builtin")},
	} {
		o, err := c.newcomer.Obstacle(t.Context(), conn)
		if err != nil || (o == nil) != (c.reason == "") || o != nil && !strings.Contains(o.Reason, c.reason) {
			t.Errorf("%+v: %+v, %v; want %q", c.newcomer, o, err, c.reason)
		}
	}
}
