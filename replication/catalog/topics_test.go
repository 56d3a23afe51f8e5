package catalog_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/globals"
)

var topicsSeed = flag.Uint64("topics.seed", 1, "the seed of TestTopicsFollowChanges")

// topicQueries read each topic from the catalogs, without the sidecar's own right to connect.
var topicQueries = map[string]string{
	globals.SuperuserPassword: "SELECT coalesce(rolpassword, '') FROM pg_authid WHERE oid = 10",
	globals.SuperuserSettings: `SELECT coalesce(string_agg(x, ', ' ORDER BY x), '') FROM pg_db_role_setting LEFT JOIN pg_database d ON d.oid = setdatabase,
		unnest(setconfig) v, concat(datname, ':', v) x WHERE setrole = 10`,
	globals.SystemDatabases: `SELECT string_agg(concat_ws(' ', datname, datdba::regrole, datconnlimit, datallowconn,
			ARRAY(SELECT a::text FROM unnest(coalesce(datacl, acldefault('d', datdba))) a WHERE a::text !~ '^sidecar=' ORDER BY 1),
			ARRAY(SELECT unnest(setconfig) FROM pg_db_role_setting WHERE setdatabase = d.oid AND setrole = 0 ORDER BY 1)), '; ' ORDER BY datname)
		FROM pg_database d WHERE datname IN ('postgres', 'template1')`,
}

func topicsOf(t *testing.T, conn *pgx.Conn) map[string]string {
	t.Helper()
	all := map[string]string{}
	for topic, sql := range topicQueries {
		all[topic] = query[string](t, conn, sql)
	}
	return all
}

// commandOn returns a command that may change a topic.
func commandOn(rng *rand.Rand, topic string) string {
	pick := func(all ...string) string { return all[rng.IntN(len(all))] }
	setting := pick(fmt.Sprintf("SET work_mem = '%dMB'", 1+rng.IntN(9)), "SET app.note = 'it''s, \"ż\"'", "SET quorate.commit = wait", "RESET work_mem", "RESET ALL")
	database, role := pick("postgres", "template1"), pick("PUBLIC", "pooler", "pg_monitor")
	switch topic {
	case globals.SuperuserPassword:
		return "ALTER ROLE postgres PASSWORD " + pick("NULL", fmt.Sprintf("'md5%032x'", rng.Uint64()), fmt.Sprintf("'md5%032x'", rng.Uint64()))
	case globals.SuperuserSettings:
		return "ALTER ROLE postgres " + pick("", "IN DATABASE app ", "IN DATABASE postgres ") + setting
	}
	return pick(
		"REVOKE "+pick("ALL", "CONNECT", "TEMP")+" ON DATABASE "+database+" FROM "+role,
		"GRANT "+pick("ALL", "CONNECT", "TEMP")+" ON DATABASE "+database+" TO "+role,
		"GRANT CONNECT ON DATABASE "+database+" TO pooler WITH GRANT OPTION",
		"ALTER DATABASE "+database+" "+pick("SET log_statement = 'all'", "RESET ALL", "CONNECTION LIMIT 70", "CONNECTION LIMIT -1", "OWNER TO keeper", "OWNER TO postgres"),
		"ALTER DATABASE template1 ALLOW_CONNECTIONS "+pick("true", "false"))
}

// TestTopicsFollowChanges generates commands on a leader and on a follower that differ from the start. The follower must have
// the leader's value of a topic after each change there, and its own otherwise.
func TestTopicsFollowChanges(t *testing.T) {
	t.Parallel()
	m := newMirror(t)
	rng := rand.New(rand.NewPCG(*topicsSeed, 0))
	postgrestest.Exec(t, m.client, "CREATE ROLE pooler", "CREATE ROLE keeper")
	m.catchUp(t)
	postgrestest.Exec(t, m.scratch, "ALTER ROLE postgres PASSWORD 'own'", "ALTER ROLE postgres SET jit = off", "REVOKE TEMP ON DATABASE postgres FROM PUBLIC")
	missed := map[string]string{} // the changes that the follower has not taken
	for step := range 120 {
		topic := globals.TopicNames[rng.IntN(len(globals.TopicNames))]
		if step%10 == 0 {
			m.takes = slices.DeleteFunc(slices.Clone(globals.TopicNames), func(string) bool { return rng.IntN(5) == 0 })
		}
		command := commandOn(rng, topic)
		if rng.IntN(4) == 0 {
			postgrestest.Exec(t, m.scratch, command)
			command = "SELECT -- in the follower: " + command
		}
		before, want := topicsOf(t, m.own), topicsOf(t, m.follower)
		postgrestest.Exec(t, m.client, command, fmt.Sprint("ALTER ROLE pooler CONNECTION LIMIT ", step)) // so that there is a State
		if after := topicsOf(t, m.own)[topic]; after != before[topic] {
			missed[topic] = after
		}
		for _, topic := range m.takes {
			if value, is := missed[topic]; is {
				want[topic] = value
				delete(missed, topic)
			}
		}
		m.catchUp(t)
		for topic, got := range topicsOf(t, m.follower) {
			if got != want[topic] || len(m.outcome.Problems) > 0 {
				t.Fatalf("step %d, %s: the follower has %s = %q, want %q; problems: %v", step, command, topic, got, want[topic], m.outcome.Problems)
			}
		}
	}
}

func TestTopicsThatStay(t *testing.T) {
	t.Parallel()
	m := newMirror(t)
	password := func(conn *pgx.Conn) string { return topicsOf(t, conn)[globals.SuperuserPassword] }
	rotate := func() { postgrestest.Exec(t, m.client, "ALTER ROLE postgres PASSWORD 'new'") }
	postgrestest.Exec(t, m.scratch, "ALTER ROLE postgres PASSWORD 'own'")
	own := password(m.follower)
	stays := func(when string) {
		t.Helper()
		if m.catchUp(t); password(m.follower) != own {
			t.Fatalf("%s the follower has lost its password", when)
		}
	}
	sendAgain := func() { postgrestest.Exec(t, m.own, "UPDATE quorate.globals SET mark = NULL") }
	intend := func(topics ...string) {
		if err := catalog.IntendTopics(ctx(t), m.own, topics); err != nil {
			t.Fatal(err)
		}
	}
	m.takes = globals.TopicNames
	intend(globals.SuperuserPassword)
	rotate()
	stays("after an intended difference of the leader")
	intend()
	m.takes = nil
	rotate()
	stays("in a restore")

	// A leader's change that no majority has got yields to the next leader's password.
	m.takes = globals.TopicNames
	postgrestest.Exec(t, m.client, "CREATE ROLE first")
	m.catchUp(t)
	for _, sent := range []string{"SELECT", "SELECT quorate.note_topics(true)"} {
		postgrestest.Exec(t, m.scratch, "ALTER ROLE postgres PASSWORD 'lost'")
		postgrestest.Exec(t, m.follower, "UPDATE quorate.globals SET event_triggers = '{\"\"}'", sent)
		sendAgain()
		if m.catchUp(t); password(m.follower) != password(m.own) {
			t.Errorf("after %s a former leader keeps a password that was never acknowledged", sent)
		}
	}
}

// An upgrade gives no region the leader's password, and loses no change that the last release has yet to send.
func TestUpgradeChangesNoTopic(t *testing.T) {
	t.Parallel()
	m := newMirror(t)
	m.takes = globals.TopicNames
	password := func(conn *pgx.Conn) string { return topicsOf(t, conn)[globals.SuperuserPassword] }
	rotate := func() { postgrestest.Exec(t, m.client, "ALTER ROLE postgres PASSWORD 'new'") }
	postgrestest.Exec(t, m.scratch, "ALTER ROLE postgres PASSWORD 'own'")
	own, states := password(m.follower), 0
	expect := func(when, want string) {
		t.Helper()
		states++
		postgrestest.Exec(t, m.client, fmt.Sprint("CREATE ROLE clerk", states)) // so that there is a State
		if m.catchUp(t); password(m.follower) != want {
			t.Fatalf("%s the follower has the password %q, want %q", when, password(m.follower), want)
		}
	}
	region := query[string](t, m.own, "SELECT region FROM quorate.identity")

	rotate()
	postgrestest.Exec(t, m.own, "BEGIN; SET LOCAL quorate.bookkeeping = on; DELETE FROM quorate.topic; COMMIT")
	upgradeFrom09(t, m.own, region)
	expect("after an upgrade from 0.9", own)

	rotate() // The table of topics is left from 0.10, from which the region has gone back.
	upgradeFrom09(t, m.own, region)
	expect("after an upgrade from 0.9 that follows a downgrade", own)

	upgradeAt(t, m.own, region, catalog.LevelMin)
	expect("after an upgrade from the last release", own)
	if err := catalog.RaiseLevel(ctx(t), m.own, catalog.LevelMax); err != nil {
		t.Fatal(err)
	}
	expect("after the rise of the level", own)

	postgrestest.Exec(t, m.own, fmt.Sprint("UPDATE quorate.level SET level = ", catalog.LevelMin))
	rotate()
	upgradeAt(t, m.own, region, catalog.LevelMin)
	expect("after a change just before an upgrade from the last release", password(m.own))
}

// A sidecar whose role is no superuser still gets into database postgres after the leader has closed that to PUBLIC.
func TestTopicsLockNoSidecarOut(t *testing.T) {
	t.Parallel()
	m := newMirror(t)
	postgrestest.Exec(t, m.client, "REVOKE ALL ON DATABASE postgres FROM PUBLIC", "ALTER DATABASE postgres CONNECTION LIMIT 1", "ALTER DATABASE postgres ALLOW_CONNECTIONS false")
	m.announce(t)
	content, err := globals.Export(ctx(t), m.own)
	if err != nil {
		t.Fatal(err)
	}
	image, err := globals.Decode(content)
	if err != nil {
		t.Fatal(err)
	}
	image.Takes = globals.TopicNames
	outcome, err := catalog.AdoptTopics(ctx(t), m.follower, image, nil)
	if err != nil || len(outcome.Problems) != 1 {
		t.Errorf("got %v, %v; want the connection limit as the only problem", outcome.Problems, err)
	}
	const access = `SELECT concat_ws(' ', has_database_privilege('public', oid, 'CONNECT'), has_database_privilege('sidecar', oid, 'CONNECT'), datallowconn, datconnlimit)
		FROM pg_database WHERE datname = 'postgres'`
	if got := query[string](t, m.scratch, access); got != "f t t -1" {
		t.Errorf("database postgres has %s", got)
	}
}
