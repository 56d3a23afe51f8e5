package catalog_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/globals"
)

// Of many roles only those that have changed are sent.
func TestOnlyChangedRolesAreSent(t *testing.T) {
	t.Parallel()
	m := newMirror(t)
	postgrestest.Exec(t, m.client, "CREATE ROLE tenants")
	m.addTenants(t, 1, 80)
	postgrestest.Exec(t, m.client, "ALTER ROLE tenant1 LOGIN")
	m.catchUp(t)
	postgrestest.Exec(t, m.client, "ALTER ROLE tenant2 LOGIN")
	m.catchUp(t)
	t.Run("generated commands", m.generatedCommands)
	t.Run("a transaction sends what others change later", m.overtakenByOthers)
	t.Run("the follower has changed another role", m.strayBesideChange)
	t.Run("the WAL of a command", m.costOfOneRole)
}

// The sidecar's trial of the schema creates and drops a database while clients work.
func TestTrialOfTheSchemaFailsNoSchemaChange(t *testing.T) {
	t.Parallel()
	m := newMirror(t)
	m.catchUp(t)
	for i, command := range []string{"CREATE DATABASE app_quorate_try TEMPLATE template0", "DROP DATABASE app_quorate_try"} {
		postgrestest.Exec(t, m.own, command)
		postgrestest.Exec(t, m.client, "BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT 1")
		m.catchUp(t)
		postgrestest.Exec(t, m.client, fmt.Sprintf("CREATE TABLE beside_trial_%d ()", i), "COMMIT")
	}
}

func (m *mirror) addTenants(t *testing.T, from, to int) {
	t.Helper()
	postgrestest.Exec(t, m.client, fmt.Sprintf(`DO $$ BEGIN FOR i IN %d..%d LOOP EXECUTE format('CREATE ROLE tenant%%s IN ROLE tenants', i); END LOOP; END $$`, from, to))
	m.catchUp(t)
}

// remembers fails the test unless the follower knows the leader's whole State, to which it would set back its roles.
func (m *mirror) remembers(t *testing.T, after string) {
	t.Helper()
	leaders, err := globals.Read(ctx(t), m.own)
	if err != nil {
		t.Fatal(err)
	}
	if want, have := lines(leaders), lines(m.applied.State); want != have {
		t.Fatalf("after %s (- leader, + remembered):\n%s", after, differences(want, have))
	}
}

func (m *mirror) generatedCommands(t *testing.T) {
	commands := []string{"CREATE ROLE $1", "CREATE ROLE $1 IN ROLE $2", "CREATE ROLE $1 ROLE $2", "DROP ROLE $1", "DROP ROLE $1; CREATE ROLE $1", "ALTER ROLE $1 RENAME TO $2",
		"ALTER ROLE $1 RENAME TO x; ALTER ROLE $2 RENAME TO $1; ALTER ROLE x RENAME TO $2", "DROP ROLE $2; ALTER ROLE $1 RENAME TO $2", "ALTER ROLE $1 CONNECTION LIMIT $n",
		"REVOKE tenant7 FROM $1", "GRANT TEMPORARY ON DATABASE app TO tenant6", "REVOKE TEMPORARY ON DATABASE app FROM tenant6", "GRANT $1 TO $2", "REVOKE $1 FROM $2", "GRANT tenant7 TO $1", "GRANT $1 TO tenant8", "GRANT pg_monitor TO $1", "GRANT $1 TO pg_checkpoint", "COMMENT ON ROLE $1 IS '$n'",
		"ALTER ROLE $1 SET lock_timeout = $n", "ALTER ROLE $1 IN DATABASE postgres SET lock_timeout = $n", "ALTER ROLE $1 SET quorate.commit = early", "ALTER ROLE $1 RESET ALL",
		"ALTER DATABASE app SET statement_timeout = '1$n min'", "GRANT $1 TO $2; COMMENT ON SCHEMA public IS '$n'; REVOKE $1 FROM $2", "CREATE ROLE $1; COMMENT ON SCHEMA public IS '$n'",
		"CREATE ROLE brief; COMMENT ON SCHEMA public IS '$n'; DROP ROLE brief"}
	random, whole := rand.New(rand.NewPCG(3, 4)), m.whole
	for round := range 30 {
		var done []string
		for len(done) < 1+round%3 {
			role := func() string { return string(rune('a' + random.IntN(5))) }
			sql := strings.NewReplacer("$1", role(), "$2", role(), "$n", fmt.Sprint(random.IntN(100))).Replace(commands[random.IntN(len(commands))])
			_, err := m.client.Exec(ctx(t), sql)
			if pg, ok := errors.AsType[*pgconn.PgError](err); err == nil {
				done = append(done, sql)
			} else if !ok || !slices.Contains([]string{"42704", "42710", "0LP01", "2BP01"}, pg.Code) { // the roles are not as the command needs them
				t.Fatalf("%s: %v", sql, err)
			}
		}
		if round%10 == 9 {
			postgrestest.Exec(t, m.client, "ALTER ROLE tenant9 LOGIN")
			m.applied = nil // as after a crash of the sidecar
		}
		m.catchUp(t)
		m.same(t, fmt.Sprint(done))
		if m.remembers(t, fmt.Sprint(done)); len(m.outcome.Stray) > 0 {
			t.Fatalf("after %v the follower takes %v for its own changes", done, m.outcome.Stray)
		}
	}
	if m.whole != whole {
		t.Errorf("%d whole States were sent", m.whole-whole)
	}
}

func (m *mirror) overtakenByOthers(t *testing.T) {
	for _, first := range []string{"ALTER ROLE tenant3 CONNECTION LIMIT 1", "DROP ROLE tenant3"} {
		postgrestest.Exec(t, m.other, first)
		postgrestest.Exec(t, m.client, "BEGIN", "COMMENT ON SCHEMA public IS 'sends the state'")
		postgrestest.Exec(t, m.other, "DROP ROLE IF EXISTS tenant3; CREATE ROLE tenant3 CONNECTION LIMIT 2")
		m.announce(t)
		postgrestest.Exec(t, m.client, "COMMIT")
		m.catchUp(t)
		m.same(t, first)
		m.remembers(t, first)
	}
}

func (m *mirror) strayBesideChange(t *testing.T) {
	postgrestest.Exec(t, m.scratch, "ALTER ROLE tenant4 SUPERUSER")
	postgrestest.Exec(t, m.client, "ALTER ROLE tenant5 LOGIN")
	m.catchUp(t)
	if m.same(t, "a change in the follower"); !slices.Equal(m.outcome.Stray, []string{"role tenant4"}) {
		t.Errorf("set back: %v", m.outcome.Stray)
	}
}

func (m *mirror) costOfOneRole(t *testing.T) {
	written := func() (bytes int64) {
		const position = "SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint"
		var each []int64
		for range 3 { // of which the cheapest has no images of pages, and no work of autovacuum
			before := query[int64](t, m.own, position) + query[int64](t, m.follower, position)
			for _, sql := range []string{"CREATE ROLE one IN ROLE tenants", "ALTER ROLE one PASSWORD 'new'", "ALTER ROLE one RENAME TO two", "DROP ROLE two"} {
				postgrestest.Exec(t, m.client, sql)
				m.catchUp(t)
			}
			each = append(each, query[int64](t, m.own, position)+query[int64](t, m.follower, position)-before)
		}
		return slices.Min(each)
	}
	few := written()
	m.addTenants(t, 81, 800)
	if many := written(); many > few*3/2 {
		t.Errorf("four commands write %d bytes with 80 roles, and %d with 800", few, many)
	}
	m.same(t, "these commands")
}
