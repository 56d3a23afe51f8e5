package cluster

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
)

// TestLostFeatures: a region whose server fails a probe says which feature is lost, refuses that
// feature's statements, and holds up no other commit. A built-in function that has lost its name
// stands for a release of PostgreSQL that behaves differently.
func TestLostFeatures(t *testing.T) {
	// With this lease, a new term can only come from a sidecar that has given up.
	c := Start(t, Options{Regions: 3, Settings: map[string]string{"consensus.lease_duration": "5s"}})
	c.Exec(c.Leader(), "CREATE ROLE clerk", "GRANT CREATE ON SCHEMA public TO clerk", "CREATE TABLE orders (id serial PRIMARY KEY)")
	c.scenario(t, "no edited snapshot", func(t *testing.T, c *Cluster) {
		rolesAreLost(t, c, "pg_export_snapshot", "snapshot_file", "GRANT TEMP ON DATABASE app TO clerk",
			"DO $$ BEGIN GRANT CREATE ON DATABASE app TO clerk; EXCEPTION WHEN division_by_zero THEN END $$")
	})
	c.scenario(t, "no readable WAL", func(t *testing.T, c *Cluster) { rolesAreLost(t, c, "pg_read_binary_file", "wal_catalogs") })
	c.scenario(t, "no large objects and no moves", othersAreLost)
	c.scenario(t, "no replication", replicationIsLost)
	c.scenario(t, "a probe that cannot be tried", probeIsRepeated)
}

// exceptWholeFiles spares the function by which the gateway reads pg_hba.conf. The WAL is read in parts, by its namesakes.
const exceptWholeFiles = "prosrc <> 'pg_read_binary_file_all'"

// renameBuiltIn renames functions in a region's two databases, without the sidecar knowing, and
// restarts the sidecar.
func (c *Cluster) renameBuiltIn(region, from, to string) {
	c.t.Helper()
	c.KillNow(region, sandbox.Sidecar)
	for _, dsn := range []string{c.DSN(region), c.maintenanceDSN(region)} {
		runOn(c.t, dsn, asOperator, "SET synchronous_commit = local",
			fmt.Sprintf("UPDATE pg_proc SET proname = '%s' WHERE proname = '%s' AND pronamespace = 'pg_catalog'::regnamespace AND %s", to, from, exceptWholeFiles))
	}
	c.StartAgain(region)
}

func (c *Cluster) awaitHealth(region, state, text string, has bool) {
	c.t.Helper()
	c.Eventually(time.Minute, fmt.Sprintf("%s is %s, with %q in HEALTH: %t", region, state, text, has), func(context.Context) error {
		if r := c.Region(region); r.State != state || strings.Contains(r.Health, text) != has {
			return fmt.Errorf("%s: %s", r.State, r.Health)
		}
		return nil
	})
}

func (c *Cluster) quorateCheck(region string) (string, error) {
	out, err := exec.CommandContext(c.t.Context(), Daemon(c.t), "check", "--config", c.Region(region).ConfigFile).CombinedOutput()
	return string(out), err
}

// rolesAreLost hides a function from the region that then leads. No gateway reads the direct commands.
func rolesAreLost(t *testing.T, c *Cluster, function, probe string, direct ...string) {
	healthy := c.Leader()
	broken := c.other(healthy)
	c.renameBuiltIn(broken, function, "hidden_"+function)
	c.awaitHealth(broken, "following", "probe "+probe+" fails", true)
	out, err := c.quorateCheck(broken)
	if err != nil || !strings.Contains(out, "warning: "+probe+": commands on roles") || strings.Contains(out, "database app: ok") {
		t.Errorf("quorate check: %v\n%s", err, out)
	}
	c.Exec(healthy, "CREATE ROLE before_"+probe) // The region still applies what another one sends.
	c.AwaitEqual()
	c.HandOver(broken)
	term := c.replica(broken).GetBallotCounter()

	for _, via := range []string{broken, healthy} {
		gateway := c.GatewayAt(via, "gateway", "")
		if _, err := tryOn(t, gateway, "CREATE ROLE refused"); sqlState(err) != "0A000" {
			t.Errorf("CREATE ROLE through the gateway of %s: %v, want 0A000", via, err)
		}
		runOn(t, gateway, "INSERT INTO orders DEFAULT VALUES", "CREATE TABLE granted ()", "GRANT SELECT ON granted TO clerk", "DROP TABLE granted",
			"SET ROLE clerk", "CREATE TABLE owned (id serial)", "INSERT INTO owned DEFAULT VALUES", "DROP TABLE owned",
			"CREATE TYPE owned AS ENUM ()", "DROP TYPE owned", "CREATE TEMP TABLE passing ()", "DROP TABLE passing")
	}
	if query[bool](c, broken, "SELECT to_regrole('refused') IS NOT NULL") {
		t.Error("a command that was refused has run")
	}
	// This transaction is older than the commands below, and has a subtransaction as some of them have.
	bystander := c.Connect(broken)
	must(t, bystander, "BEGIN", "INSERT INTO orders DEFAULT VALUES", "SAVEPOINT s", "INSERT INTO orders DEFAULT VALUES")
	for _, command := range append(direct, "CREATE ROLE direct_"+probe, "ALTER ROLE clerk SET work_mem = '5MB'", "CREATE ROLE beside_"+probe+"; CREATE TABLE beside_"+probe+" ()") {
		if _, err := tryOn(t, c.DSN(broken), command); err == nil {
			t.Errorf("%s was acknowledged before a majority had it", command)
		}
		c.Exec(broken, "INSERT INTO orders DEFAULT VALUES")
	}
	must(t, bystander, "COMMIT")
	highest := query[int](c, broken, "SELECT max(nextval('orders_id_seq'))::int FROM generate_series(1, 5000)")
	if now := c.replica(broken).GetBallotCounter(); now != term {
		t.Errorf("the leader's term was %v and is %v", term, now)
	}

	c.KillNow(broken, sandbox.Sidecar)
	leader := c.Leader(c.Others(broken)...)
	if next := query[int](c, leader, "SELECT nextval('orders_id_seq')::int"); next <= highest {
		t.Errorf("the next leader hands out %d after %d", next, highest)
	}
	runOn(t, c.GatewayAt(healthy, "gateway", ""), "CREATE ROLE after_"+probe)
	c.StartAgain(broken)
	c.awaitHealth(broken, "following", "probe "+probe+" fails", true)
	c.renameBuiltIn(broken, "hidden_"+function, function)
	c.awaitHealth(broken, "following", "probe", false)
	if err := c.Differences(t.Context(), time.Minute); err != nil {
		t.Error(err)
	}
}

// othersAreLost breaks two probes in the database where they run, and nothing else.
func othersAreLost(t *testing.T, c *Cluster) {
	healthy := c.Leader()
	broken := c.other(healthy)
	rename := func(statements ...string) {
		c.KillNow(broken, sandbox.Sidecar)
		runOn(t, c.maintenanceDSN(broken), append([]string{asOperator}, statements...)...)
		c.StartAgain(broken)
	}
	rename("UPDATE pg_proc SET proname = 'hidden_put' WHERE proname = 'lo_put'", "ALTER FUNCTION current_setting(text) RENAME TO hidden_setting",
		"CREATE FUNCTION pg_catalog.current_setting(text) RETURNS text RETURN hidden_setting($1)")
	c.awaitHealth(broken, "following", "writes of large objects are refused", true)
	c.HandOver(broken)
	session, err := pgx.Connect(t.Context(), c.GatewayAt(healthy, "gateway", ""))
	if err != nil {
		t.Fatal(err)
	}
	defer session.Close(context.Background())
	if _, err := session.Exec(t.Context(), "SELECT lo_create(0)"); sqlState(err) != "0A000" {
		t.Errorf("lo_create: %v, want 0A000", err)
	}
	must(t, session, "INSERT INTO orders DEFAULT VALUES", "CREATE ROLE unaffected")
	c.HandOver(healthy)
	if _, err := session.Exec(t.Context(), "SELECT 1"); sqlState(err) != "57P01" {
		t.Errorf("a session whose settings cannot be found, after a transfer: %v, want 57P01", err)
	}
	rename("UPDATE pg_proc SET proname = 'lo_put' WHERE proname = 'hidden_put'", "DROP FUNCTION pg_catalog.current_setting(text)",
		"ALTER FUNCTION hidden_setting(text) RENAME TO current_setting")
	c.awaitHealth(broken, "following", "probe", false)
	c.HandOver(broken)
	c.Exec(broken, "SELECT lo_create(0)")
}

func replicationIsLost(t *testing.T, c *Cluster) {
	leader := c.Leader()
	broken := c.other(leader)
	c.renameBuiltIn(broken, "age", "hidden_age")
	c.awaitHealth(broken, "stopped", "can neither lead nor follow, because probe next_xid fails", true)
	if out, err := c.quorateCheck(broken); err == nil || !strings.Contains(out, "error: next_xid: ") {
		t.Errorf("quorate check: %v\n%s", err, out)
	}
	// The region still votes: without it there would be no majority.
	third := c.other(leader, broken)
	c.KillNow(third, sandbox.Sidecar)
	c.Exec(leader, "INSERT INTO orders DEFAULT VALUES")
	c.StartAgain(third)
	c.renameBuiltIn(broken, "hidden_age", "age")
	c.AwaitEqual()
}

func probeIsRepeated(t *testing.T, c *Cluster) {
	leader := c.Leader()
	region := c.other(leader)
	locker, err := pgx.Connect(t.Context(), c.maintenanceDSN(region))
	if err != nil {
		t.Fatal(err)
	}
	defer locker.Close(context.Background())
	// Every script probe waits for the first lock. The second is the one by which programs take turns.
	must(t, locker, asOperator, "BEGIN", "LOCK pg_event_trigger IN SHARE MODE", "SELECT pg_advisory_xact_lock(x'71756f72617466'::bigint)")
	c.KillNow(region, sandbox.Sidecar)
	c.StartAgain(region)
	c.awaitHealth(region, "following", "could not be tried yet", true)
	c.Exec(leader, "CREATE TABLE meanwhile AS SELECT 1 AS id", "SELECT lo_create(0)") // The guard would notice a stop of replay.
	c.AwaitEqual()
	must(t, locker, "ROLLBACK")
	c.awaitHealth(region, "following", "probe", false)
	c.HandOver(region)
	runOn(t, c.GatewayAt(region, "gateway", ""), "CREATE ROLE tried")
}
