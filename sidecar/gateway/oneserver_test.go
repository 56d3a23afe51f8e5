package gateway

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/sidecar/gateway/routing"
)

// testOneServer: a command that changes only the leader's server says so, by either protocol and through any region.
func testOneServer(t *testing.T, all *regions) {
	for _, from := range all.names {
		cfg, err := pgx.ParseConfig(all.dsn(from, "postgres:secret", ""))
		if err != nil {
			t.Fatal(err)
		}
		var warnings []string
		cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) { warnings = append(warnings, n.Severity+": "+n.Message) }
		conn, err := pgx.ConnectConfig(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(t.Context())
		var verifier string
		if err := conn.QueryRow(t.Context(), "SELECT rolpassword FROM pg_authid WHERE oid = 10").Scan(&verifier); err != nil {
			t.Fatal(err)
		}
		const password = "WARNING: the password changes on the server of region r1, but not all regions follow it"
		for _, tc := range []struct{ sql, want string }{
			{"ALTER SYSTEM RESET work_mem", "WARNING: ALTER SYSTEM changes only the server of region r1"},
			{"ALTER SYSTEM SET nonsense = 1", ""}, // it fails
			{"SELECT 'ALTER SYSTEM'", ""},
			{"REINDEX TABLE pg_am", "WARNING: REINDEX changes only the server of region r1"},
			{"alter user Postgres with encrypted password '" + verifier + "'", password},
			{"ALTER ROLE client PASSWORD '" + verifier + "'", ""},
			{"ALTER ROLE CURRENT_USER PASSWORD '" + verifier + "'", password},
			{"ALTER ROLE postgres CONNECTION LIMIT -1", ""},
		} {
			for protocol, run := range map[string]func() error{
				"simple": func() error { return conn.PgConn().Exec(t.Context(), tc.sql).Close() },
				"prepared": func() error {
					if _, err := conn.PgConn().Prepare(t.Context(), "", tc.sql, nil); err != nil {
						return err
					}
					return conn.PgConn().ExecPrepared(t.Context(), "", nil, nil, nil).Read().Err
				},
			} {
				warnings = nil
				if err := run(); (err != nil) != strings.Contains(tc.sql, "nonsense") || fmt.Sprint(warnings) != "["+tc.want+"]" {
					t.Errorf("%.40s, %s, from %s: %v, with the warnings %q; want %q", tc.sql, protocol, from, err, warnings, tc.want)
				}
			}
		}
	}
}

func TestRolesThatAreNotReplicatedWarn(t *testing.T) {
	for _, replicated := range []bool{false, true} {
		w := oneServer{session: &session{backend: &routing.Backend{Region: "r1"}}, replicatesRoles: replicated}
		if warning := string(w.Warning([]byte("CREATE ROLE"), false)); strings.Contains(warning, "replicate_roles is false") == replicated {
			t.Errorf("with replicate_roles %v the warning is %q", replicated, warning)
		}
	}
}
