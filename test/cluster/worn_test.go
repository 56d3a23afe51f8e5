package cluster

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/sidecar/postgres/pgserver"
)

// TestWornServers runs a cluster whose servers speak Japanese, and have their database postgres in LATIN1.
func TestWornServers(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3, Worn: true, SteadyLeader: true})
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE orders (id serial PRIMARY KEY)", "CREATE ROLE app", "ALTER ROLE app SET search_path = größe", "COMMENT ON ROLE app IS '表'")
	c.Exec(leader, `CREATE DATABASE "Größe"`)
	further := c.In("Größe")
	further.Exec(leader, "CREATE TABLE sizes AS SELECT 1 AS id")

	const roles = `SELECT string_agg(concat_ws(' ', rolname, rolconfig, shobj_description(oid, 'pg_authid'), (SELECT count(*) FROM pg_parameter_acl)), '; ' ORDER BY rolname) FROM pg_roles WHERE oid >= 16384`
	want := query[string](c, leader, roles)
	rolesAreBack := func(region string) {
		t.Helper()
		c.Eventually(time.Minute, "the roles in "+region, func(ctx context.Context) error {
			got, err := queryIn[string](ctx, c.DSN(region), roles)
			if err == nil && got != want {
				err = errors.New("they are " + got)
			}
			return err
		})
	}
	for _, region := range []string{leader, c.other(leader)} {
		rolesAreBack(region)
		for _, command := range []string{"ALTER ROLE app SET search_path = maße", "CREATE ROLE jürgen", "ALTER ROLE app RENAME TO äpp", "COMMENT ON ROLE app IS 'ü'",
			"GRANT SET ON PARAMETER app.größe TO app"} {
			conn, err := pgx.Connect(t.Context(), pgserver.WithDatabase(c.DSN(region), "postgres"))
			if err != nil {
				t.Fatal(err)
			}
			must(t, conn, asOperator, "SET client_encoding = UTF8")
			if _, err := conn.Exec(t.Context(), command); err == nil {
				t.Errorf("%s has succeeded in a LATIN1 database of %s", command, region)
			}
			conn.Close(t.Context())
			rolesAreBack(region)
			c.Exec(leader, "INSERT INTO orders DEFAULT VALUES")
		}
	}
	if out := c.ctl("verify"); !strings.Contains(out, "Größe") {
		t.Errorf("paxosctl verify does not name the database:\n%s", out)
	}

	// In SJIS, 能 and 表 end with a backslash.
	japanese, err := pgx.Connect(t.Context(), c.GatewayDSN())
	if err != nil {
		t.Fatal(err)
	}
	defer japanese.Close(t.Context())
	must(t, japanese, "SET client_encoding = SJIS", "CREATE DATABASE \x94\\", "ALTER DATABASE \x94\\ RENAME TO \x95\\", "DROP DATABASE \x95\\")

	c.KillNow(leader, sandbox.Both)
	next := c.Leader(c.Others(leader)...)
	c.Exec(next, "INSERT INTO orders DEFAULT VALUES")
	further.Exec(next, "INSERT INTO sizes VALUES (2)")
	c.Do("wipe", func(ctx context.Context) error { return c.Wipe(ctx, leader) })
	c.StartAgain(leader)
	c.AwaitEqual()
	further.AwaitEqual()
	rolesAreBack(leader)
}

// TestLeaderWhoseFenceRefuses: a region that no write can pass does not lead, and says why.
func TestLeaderWhoseFenceRefuses(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3, SteadyLeader: true})
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE orders (id serial PRIMARY KEY)")
	c.AwaitEqual()
	broken := c.other(leader)
	c.Exec(broken, "SET synchronous_commit = local", "UPDATE pg_proc SET prosrc = 'BEGIN RETURN NULL; END' WHERE oid = 'quorate.admit'::regproc")
	if out, err := c.Paxosctl("leader", "transfer", "--to", broken); err == nil || !strings.Contains(out, "the fence stays closed") {
		t.Errorf("the transfer must fail, and name the cause: %v: %s", err, out)
	}
	c.Exec(c.Leader(c.Others(broken)...), "INSERT INTO orders DEFAULT VALUES")
}

// TestWriteInLongIdleDatabase: a database gets no write while its server uses 2^31 transaction ids, and then gets one.
// Logical decoding has only the lower half of that commit's id, and the database's last commit says nothing about the upper.
func TestWriteInLongIdleDatabase(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3, SteadyLeader: true})
	idle, leader := c.InFurther("archive"), c.Leader()
	idle.Exec(leader, "CREATE TABLE notes (writer xid8 DEFAULT pg_current_xact_id())", "INSERT INTO notes DEFAULT VALUES")
	idle.AwaitEqual()

	c.PassHalfAnEpoch()
	idle.Exec(leader, "INSERT INTO notes DEFAULT VALUES")
	c.KillNow(leader, sandbox.Both)
	next := c.Leader(c.Others(leader)...)
	idle.Exec(next, "INSERT INTO notes DEFAULT VALUES")
	idle.AwaitEqual(c.Others(leader)...)
	ids := query[[]int64](idle, next, "SELECT array_agg(writer::text::bigint ORDER BY writer) FROM notes")
	if len(ids) != 3 || ids[1]-ids[0] <= 1<<31 || ids[2]-ids[1] > 1<<30 {
		t.Errorf("the rows have the transaction ids %d, want one old id and two that are 2^31 later", ids)
	}
}
