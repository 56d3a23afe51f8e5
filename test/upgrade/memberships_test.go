package upgrade

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/globals"
	"quorate/replication/pgversion"
	"quorate/test/checkout"
	"quorate/test/skip"
)

// memberships are granted in every way that a version allows: by a personal superuser, by a
// role with CREATEROLE, along a chain of administrators whose names sort against its order, to
// a member that does not inherit, and to a predefined role.
const memberships = `CREATE ROLE alice SUPERUSER; CREATE ROLE manager CREATEROLE; CREATE ROLE readers; CREATE ROLE app; CREATE ROLE aloof NOINHERIT; CREATE ROLE mon;
	SET ROLE alice; GRANT readers TO app, aloof; GRANT pg_read_all_data TO app WITH ADMIN OPTION; GRANT mon TO pg_monitor;
	SET ROLE manager; CREATE ROLE team; CREATE ROLE member; GRANT team TO member; RESET ROLE;
	DO $$ BEGIN FOR i IN REVERSE 9..0 LOOP
		EXECUTE format('CREATE ROLE link%s', i);
		IF i < 9 THEN EXECUTE format('SET ROLE link%s', i + 1); END IF;
		EXECUTE format('GRANT readers TO link%s WITH ADMIN OPTION', i);
		RESET ROLE;
	END LOOP; END $$`

// rights lists what each role may do with each other one.
const rights = `SELECT string_agg(format('%s in %s: %s', m.rolname, r.rolname, p), E'\n' ORDER BY m.rolname::text COLLATE "C", r.rolname::text COLLATE "C", p)
	FROM pg_roles m, pg_roles r, unnest('{MEMBER,USAGE,"MEMBER WITH ADMIN OPTION"}'::text[]) p
	WHERE m.oid <> r.oid AND NOT m.rolsuper AND (m.oid >= 16384 OR r.oid >= 16384) AND pg_has_role(m.oid, r.oid, p)`

// A server of each version gets the roles of each older one, as a region does that is upgraded.
// It has the same memberships then, and so has the older one when the newer one leads.
func TestMembershipsAcrossVersions(t *testing.T) {
	postgrestest.SkipIfShort(t)
	ctx := t.Context()
	var servers []*pgx.Conn
	installed, err := postgres.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	servers = append(servers, startServer(t, installed))
	major := func(conn *pgx.Conn) int { return pgversion.Major(conn.PgConn().ParameterStatus("server_version")) }
	for next := major(servers[0]) + 1; next <= 18; next++ {
		root, err := checkout.Root()
		if err != nil {
			t.Fatal(err)
		}
		bin, err := exec.CommandContext(ctx, filepath.Join(root, "test", "versions", "fetch.sh"), fmt.Sprint(next)).Output()
		if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == 3 {
			skip.Because(t, skip.NoProgram, "%s", exit.Stderr)
		} else if err != nil {
			t.Fatalf("install PostgreSQL %d: %v", next, err)
		}
		servers = append(servers, startServer(t, strings.TrimSpace(string(bin))))
	}
	if len(servers) == 1 {
		skip.Because(t, skip.OtherVersion, "none is known that is newer than this machine's")
	}
	for i, older := range servers {
		for _, newer := range servers[i+1:] {
			t.Run(fmt.Sprint(major(older), " to ", major(newer)), func(t *testing.T) {
				from, to := rolledBack(t, older), rolledBack(t, newer)
				if _, err := from.Exec(ctx, memberships); err != nil {
					t.Fatal(err)
				}
				want := rightsIn(t, from)
				carryRoles(t, from, to)
				if have := rightsIn(t, to); have != want {
					t.Fatalf("the newer server has\n%s\nwant\n%s", have, want)
				}
				carryRoles(t, to, from)
				if have := rightsIn(t, from); have != want {
					t.Fatalf("after the newer server has led, the older one has\n%s\nwant\n%s", have, want)
				}
				if _, err := from.Exec(ctx, "REVOKE mon FROM pg_monitor; REVOKE readers FROM aloof"); err != nil {
					t.Fatal(err)
				}
				carryRoles(t, from, to)
				if have, want := rightsIn(t, to), rightsIn(t, from); have != want {
					t.Errorf("after REVOKE the newer server has\n%s\nwant\n%s", have, want)
				}
			})
		}
	}
}

func rolledBack(t *testing.T, conn *pgx.Conn) pgx.Tx {
	t.Helper()
	tx, err := conn.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = tx.Rollback(context.Background()) }) // else the next Begin fails
	return tx
}

func rightsIn(t *testing.T, tx pgx.Tx) (all string) {
	t.Helper()
	if err := tx.QueryRow(t.Context(), rights).Scan(&all); err != nil {
		t.Fatal(err)
	}
	return all
}

func carryRoles(t *testing.T, from, to pgx.Tx) {
	t.Helper()
	state, err := globals.Read(t.Context(), from)
	if err != nil {
		t.Fatal(err)
	}
	if outcome, err := globals.Apply(t.Context(), to, state, globals.Known{}); err != nil || len(outcome.Problems) > 0 {
		t.Errorf("apply the roles: %v, %v", outcome.Problems, err)
	}
}

// startServer starts a new server of the programs in bin, until the test ends.
func startServer(t *testing.T, bin string) *pgx.Conn {
	t.Helper()
	t.Setenv("QUORATE_POSTGRES_BIN", bin)
	return postgrestest.Connect(t, postgrestest.Start(t, nil), "postgres")
}
