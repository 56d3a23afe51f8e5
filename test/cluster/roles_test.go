package cluster

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/globals"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/status/admin"
)

var rolesSeed = flag.Uint64("roles.seed", 1, "seed of the commands and faults of TestRolesUnderFaults")

// roleCommands each change a new role @, after before was acknowledged. holds is true from then on.
var roleCommands = []struct {
	before, command, holds string
	anyDatabase            bool
}{
	{"", "CREATE ROLE @", "to_regrole('@') IS NOT NULL", true},
	{"CREATE ROLE @", "DROP ROLE @", "to_regrole('@') IS NULL", true},
	{"CREATE ROLE @", "ALTER ROLE @ RENAME TO @_renamed", "to_regrole('@') IS NULL AND to_regrole('@_renamed') IS NOT NULL", true},
	{"CREATE ROLE @", "ALTER ROLE @ PASSWORD 'new'", "(SELECT rolpassword IS NOT NULL FROM pg_authid WHERE rolname = '@')", true},
	{"CREATE ROLE @ IN ROLE admins", "REVOKE admins FROM @", "NOT pg_has_role('@', 'admins', 'MEMBER')", true},
	{"CREATE ROLE @", "GRANT @ TO pg_monitor", "pg_has_role('pg_monitor', '@', 'MEMBER')", true},
	{"CREATE ROLE @", "ALTER ROLE @ SET work_mem = '5MB'", "EXISTS (SELECT FROM pg_db_role_setting WHERE setrole = '@'::regrole)", true},
	{"CREATE ROLE @", "COMMENT ON ROLE @ IS 'noted'", "shobj_description('@'::regrole, 'pg_authid') = 'noted'", true},
	{"CREATE ROLE @", "GRANT CREATE ON DATABASE app TO @", "has_database_privilege('@', 'app', 'CREATE')", true},
	{"CREATE ROLE @", "GRANT SET ON PARAMETER log_statement TO @", "has_parameter_privilege('@', 'log_statement', 'SET')", true},
	{"CREATE ROLE @; CREATE TABLE @ (); ALTER TABLE @ OWNER TO @", "REASSIGN OWNED BY @ TO admins", "(SELECT relowner = 'admins'::regrole FROM pg_class WHERE relname = '@')", false},
	{"", "CREATE EVENT TRIGGER @ ON table_rewrite EXECUTE FUNCTION nothing()", "EXISTS (SELECT FROM pg_event_trigger WHERE evtname = '@')", false},
}

// roleForms are the ways in which a command % is run.
var roleForms = []struct {
	sql         string
	anyDatabase bool
}{
	{"%", true},
	{"DO $$ BEGIN %; EXCEPTION WHEN division_by_zero THEN NULL; END $$", true},
	{"BEGIN; SAVEPOINT s; CREATE ROLE @_undone; ROLLBACK TO s; %; RELEASE s; COMMIT", true},
	{"BEGIN; INSERT INTO audit DEFAULT VALUES; %; COMMIT", false},
	{"BEGIN; %; CREATE TABLE @_beside (); SELECT pg_sleep(0.05); COMMIT", false},
	{"SELECT run($$%$$)", false},
}

// TestRolesUnderFaults: clients of every region run commands on roles, directly, through the
// gateway and in another database, while leadership is handed over, cut off and killed. Each
// acknowledged command is in every region afterwards, and any other in all of them or in none.
func TestRolesUnderFaults(t *testing.T) {
	postgrestest.SkipIfShort(t)
	t.Logf("replay: go test ./test/cluster -run '^%s$' -roles.seed=%d", t.Name(), *rolesSeed)
	c := Start(t, Options{Regions: 3})
	c.Exec(c.Leader(), "CREATE ROLE admins", "CREATE TABLE audit (id uuid PRIMARY KEY DEFAULT gen_random_uuid())",
		"CREATE FUNCTION nothing() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END'",
		"CREATE FUNCTION run(command text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE command; END'")
	t.Run("an open transaction undoes nothing", func(t *testing.T) { staleStateIsNotApplied(t, c) })

	var mu sync.Mutex
	var facts []string
	due := 0 // clients pause at so many facts, or followers of a slow machine would fall ever further behind
	missing := func(more int) int {
		mu.Lock()
		defer mu.Unlock()
		due += more
		return due - len(facts)
	}
	var clients sync.WaitGroup
	running, stop := context.WithCancel(t.Context())
	defer clients.Wait()
	defer stop()
	dsns := []string{c.GatewayAt("r3", "gateway", "")}
	for _, region := range c.Names {
		dsns = append(dsns, c.DSN(region), pgserver.WithDatabase(c.DSN(region), "postgres"))
	}
	for client, dsn := range dsns {
		random := rand.New(rand.NewPCG(*rolesSeed, uint64(client)))
		otherDatabase := client > 0 && client%2 == 0
		clients.Go(func() {
			for n := 0; running.Err() == nil; n++ {
				for missing(0) <= 0 && running.Err() == nil {
					time.Sleep(10 * time.Millisecond)
				}
				command, form := roleCommands[random.IntN(len(roleCommands))], roleForms[random.IntN(len(roleForms))]
				if otherDatabase && !(command.anyDatabase && form.anyDatabase) {
					continue
				}
				named := strings.NewReplacer("@", fmt.Sprintf("role_%d_%d", client, n)).Replace
				if acknowledged(running, dsn, named(command.before), named(strings.Replace(form.sql, "%", command.command, 1))) {
					mu.Lock()
					facts = append(facts, named(command.holds))
					mu.Unlock()
				} else {
					time.Sleep(200 * time.Millisecond)
				}
				time.Sleep(50 * time.Millisecond)
			}
		})
	}
	progress := func(left int) {
		t.Helper()
		c.Eventually(time.Minute, "commands on roles are acknowledged", func(context.Context) error {
			if n := missing(0); n > left {
				return fmt.Errorf("%d are missing", n-left)
			}
			return nil
		})
	}
	faults := []func(leader string){
		func(leader string) { c.HandOver(c.Others(leader)[0]) },
		func(leader string) {
			c.AllowCopy(leader) // A command in flight cannot be undone row by row.
			c.Do("cut off "+leader, func(ctx context.Context) error { return c.Partition(ctx, leader) })
			c.Leader(c.Others(leader)...)
			missing(max(0, 10-missing(0)))
			progress(0)
			c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
		},
		func(leader string) {
			c.AllowCopy(leader) // A command in flight cannot be undone row by row.
			c.KillNow(leader, sandbox.Both)
			c.Leader(c.Others(leader)...)
			c.StartAgain(leader)
		},
	}
	for _, i := range rand.New(rand.NewPCG(*rolesSeed, 0)).Perm(len(faults)) {
		leader := c.Leader()
		progress(missing(20) - 2)
		faults[i](leader)
		progress(0)
		c.awaitRoles()
	}
	stop()
	clients.Wait()

	c.awaitRoles()
	for _, region := range c.Names {
		conn := c.Connect(region)
		for _, fact := range facts {
			var holds bool
			if err := conn.QueryRow(t.Context(), "SELECT coalesce("+fact+", false)").Scan(&holds); err != nil || !holds {
				t.Errorf("an acknowledged command is lost in %s: not %s (%v)", region, fact, err)
			}
		}
	}
	t.Logf("%d acknowledged commands are in all regions", len(facts))
}

// acknowledged reports whether all of some queries succeeded.
func acknowledged(ctx context.Context, dsn string, queries ...string) bool {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return false
	}
	defer conn.Close(ctx)
	for _, query := range queries {
		if _, err := conn.Exec(ctx, query); err != nil {
			return false
		}
	}
	return ctx.Err() == nil // else its wait may have been cancelled
}

// staleStateIsNotApplied: a transaction that has sent the roles with its DDL commits after
// another one has changed them. Its entry ends with the newer state, or it fails.
func staleStateIsNotApplied(t *testing.T, c *Cluster) {
	leader := c.Leader()
	open := c.Connect(leader)
	c.Exec(leader, "CREATE ROLE bob IN ROLE admins")
	must(t, open, "BEGIN; CREATE ROLE early; CREATE TABLE early ()")
	c.Exec(leader, "REVOKE admins FROM bob")
	must(t, open, "COMMIT")
	// The sidecar sends the newer state next, but that entry could be lost with the leader.
	for _, region := range c.Others(leader) {
		conn := c.Connect(region)
		c.Eventually(time.Minute, "both transactions in "+region, func(ctx context.Context) error {
			var table, member bool
			err := conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_class WHERE relname = 'early'),
				EXISTS (SELECT FROM pg_auth_members m JOIN pg_authid a ON a.oid = m.member WHERE a.rolname = 'bob')`).Scan(&table, &member)
			if table && member {
				t.Errorf("a revoked membership came back in %s", region)
			}
			if err == nil && !table {
				err = errors.New("no table yet")
			}
			return err
		})
	}
	must(t, open, "BEGIN ISOLATION LEVEL REPEATABLE READ; CREATE ROLE repeatable_one; CREATE TABLE repeatable_one ()")
	c.Exec(leader, "DROP ROLE bob")
	if _, err := open.Exec(t.Context(), "COMMIT"); !pgserver.IsCode(err, "40001") {
		t.Errorf("a transaction that cannot see the newer state committed: %v", err)
	}
}

// awaitRoles waits until all regions lead or follow, and have the same roles and settings.
func (c *Cluster) awaitRoles() {
	c.t.Helper()
	c.Eventually(2*time.Minute, "the roles of all regions", func(ctx context.Context) error {
		var first globals.State
		for i, region := range c.Names {
			if state := c.Region(region).State; state != admin.StateLeading && state != admin.StateFollowing {
				return fmt.Errorf("%s is %s", region, state)
			}
			conn, err := pgx.Connect(ctx, c.DSN(region))
			if err != nil {
				return err
			}
			state, err := globals.Read(ctx, conn)
			conn.Close(ctx)
			if err != nil {
				return err
			}
			if i == 0 {
				first = state
			} else if !reflect.DeepEqual(state, first) {
				one, triggers := first.Names()
				other, otherTriggers := state.Names()
				return fmt.Errorf("%s has %v %v, and %s differs, with %v %v", c.Names[0], one, triggers, region, other, otherTriggers)
			}
		}
		return nil
	})
}

// runInSession runs statements in a new session, and returns the first error.
func (c *Cluster) runInSession(dsn string, statements ...string) error {
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		c.t.Fatal(err)
	}
	defer conn.Close(ctx)
	for _, statement := range statements {
		if _, err := conn.Exec(ctx, statement); err != nil {
			return errors.Join(err, ctx.Err())
		}
	}
	return nil
}

// refusesWritesWithoutCopy checks that a wiped region, which cannot load its copy, acknowledges no command.
func (c *Cluster) refusesWritesWithoutCopy(region string) {
	c.t.Helper()
	for _, command := range []string{"CREATE ROLE stray", "CREATE TABLE stray ()"} {
		if refused, ok := errors.AsType[*pgconn.PgError](c.runInSession(c.DSN(region), command)); !ok || refused.Code != "25006" {
			c.t.Errorf("%s in a region without a copy: %v, want 25006", command, refused)
		}
	}
	c.endsCommitsWithoutCopy(region)
}

// endsCommitsWithoutCopy checks the other databases of such a server, which are not read-only. The session ends, and
// does not hold up the load.
func (c *Cluster) endsCommitsWithoutCopy(region string) {
	c.t.Helper()
	err := c.runInSession(c.maintenanceDSN(region), asOperator, "SET synchronous_commit = on", "COMMENT ON ROLE gone IS 'stray'")
	if err == nil || errors.Is(err, context.DeadlineExceeded) {
		c.t.Errorf("a command on roles in another database of a region without a copy: %v, want the end of the session", err)
	}
}

// A load that fails leaves its image's roles in the server. Those that the cluster drops before the
// next load are dropped there too, also if the sidecar has started again in between.
func TestRolesOfFailedLoad(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	joiner := c.Others(leader)[0]
	c.Exec(leader, "CREATE ROLE gone LOGIN PASSWORD 'secret'", "CREATE TABLE t (n int PRIMARY KEY)", "INSERT INTO t VALUES (1)",
		"CREATE FUNCTION fails_in_seed(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 1 / (current_database() !~ ''seed'')::int; END'",
		"CREATE INDEX obstacle ON t (fails_in_seed(n))")
	c.AwaitEqual()

	// First the region loses only its server. The sidecar keeps its identity, and so does not join again.
	c.AllowCopy(joiner)
	c.KillNow(joiner, sandbox.Both)
	if err := errors.Join(os.RemoveAll(c.Region(joiner).DataDirs["postgres"]), os.Remove(filepath.Join(c.Dir, joiner, "database-created"))); err != nil {
		t.Fatal(err)
	}
	c.StartAgain(joiner)
	c.Eventually(time.Minute, "the beginning of the load", func(ctx context.Context) error {
		_, err := queryIn[int](ctx, c.maintenanceDSN(joiner), "SELECT 1 FROM pg_roles WHERE rolname = 'gone'")
		return err
	})
	c.endsCommitsWithoutCopy(joiner)

	c.Do("wipe", func(ctx context.Context) error { return c.Wipe(ctx, joiner) })
	c.StartAgain(joiner)
	awaitRoles := func(want string) {
		t.Helper()
		c.Eventually(time.Minute, "the roles "+want, func(ctx context.Context) error {
			conn, err := pgx.Connect(ctx, c.DSN(joiner))
			if err != nil {
				return err
			}
			defer conn.Close(ctx)
			return conn.QueryRow(ctx, "SELECT FROM pg_roles WHERE rolname IN ('gone', 'later') HAVING string_agg(rolname, ' ') = $1", want).Scan()
		})
	}
	awaitRoles("gone")
	c.refusesWritesWithoutCopy(joiner)
	c.KillNow(joiner, sandbox.Sidecar)
	c.Exec(leader, "DROP ROLE gone", "CREATE ROLE later", "DROP INDEX obstacle")
	c.AwaitEqual(c.Others(joiner)...)
	c.StartAgain(joiner)
	awaitRoles("later")
	c.AwaitEqual()

	// A role that this server alone has got since the last State goes too, although the database is replaced first.
	// So does one that the cluster drops meanwhile.
	c.AllowCopy(joiner)
	c.KillNow(joiner, sandbox.Sidecar)
	c.Exec(leader, "DROP ROLE later")
	c.AwaitEqual(c.Others(joiner)...)
	c.Eventually(30*time.Second, "the replication slot to be free", func(ctx context.Context) error {
		_, err := queryIn[string](ctx, c.DSN(joiner), "SELECT count(pg_drop_replication_slot(slot_name)::text)::text FROM pg_replication_slots")
		return err
	})
	must(t, c.Connect(joiner), asOperator+"; SET synchronous_commit = local; COMMIT; CREATE ROLE gone LOGIN")
	c.KillNow(joiner, sandbox.Postgres) // a follower whose server has run on would only get a new slot
	c.StartAgain(joiner)
	c.awaitRoles()
	c.AwaitEqual()

	// Replay stops, and the image has changes of roles that replay has not reached. They are not set back, although the
	// load lasts for two comparisons of the roles.
	c.Exec(leader, "CREATE ROLE older LOGIN",
		"CREATE FUNCTION slow_in_seed(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1 FROM pg_sleep(7 * (current_database() ~ ''seed'')::int)'",
		"CREATE INDEX ON t (slow_in_seed(n))")
	c.AwaitEqual()
	c.AllowStop(joiner)
	c.AllowCopy(joiner)
	c.byHand(joiner, "CREATE TABLE clash (n text)")
	c.Exec(leader, "CREATE TABLE clash (n int PRIMARY KEY)", "CREATE ROLE newer", "ALTER TABLE clash OWNER TO newer", "ALTER ROLE older NOLOGIN")
	c.Eventually(2*time.Minute, "the new database", func(ctx context.Context) error {
		_, err := queryIn[string](ctx, c.DSN(joiner), "SELECT 'clash_pkey'::regclass::text")
		return err
	})
	c.awaitRoles()
	c.AwaitEqual()
}
