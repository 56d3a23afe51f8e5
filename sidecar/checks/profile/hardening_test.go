package profile

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/checks/profile/profilepb"
	"quorate/sidecar/status/health"
)

func TestHardeningIsCompared(t *testing.T) {
	leader, follower := newRegion(t, "r1", "r2", nil), newRegion(t, "r2", "r1", nil)
	exchange := func() {
		t.Helper()
		for _, pair := range [][2]*region{{leader, follower}, {follower, leader}} {
			if err := pair[0].look(t.Context()); err != nil {
				t.Fatal(err)
			}
			pair[1].set(pair[0].cfg.Region, pair[0].profile(pair[0].cfg.Region))
		}
	}
	expect := func(when, want string) {
		t.Helper()
		var report health.Report
		follower.Report("r1", &report)
		found := report.Notes()
		if len(found) != min(len(want), 1) || want != "" && (!strings.Contains(found[0].Text, want) || strings.Contains(found[0].Text, "secret")) {
			t.Errorf("%s: found %q, want %q", when, found, want)
		}
	}
	postgrestest.Exec(t, leader.admin, "CREATE ROLE pooler", "CREATE DATABASE local", "ALTER ROLE CURRENT_USER IN DATABASE local SET work_mem = '5MB'",
		"CREATE TEMP VIEW passing AS SELECT", "CREATE FUNCTION pg_catalog.quorate_guard() RETURNS int RETURN 1", "ALTER DATABASE template1 SET default_transaction_read_only = on")
	postgrestest.Exec(t, follower.admin, "CREATE ROLE other", "CREATE ROLE pooler")
	exchange()
	expect("with only what does not count", "")

	for _, step := range []struct{ sql, want string }{
		{"REVOKE CONNECT ON DATABASE postgres FROM PUBLIC", "CONNECT on postgres for PUBLIC is only here"},
		{"GRANT CONNECT ON DATABASE postgres TO pooler", "CONNECT on postgres for pooler is missing here"},
		{"ALTER DATABASE template1 SET log_statement = 'all'", "log_statement in template1 is missing here"},
		{"ALTER ROLE CURRENT_USER SET app.token = 'secret'", "the settings of the superuser differ from those of the leader r1 (app.token is missing here)"},
		{"ALTER ROLE CURRENT_USER SET app.token = 'another secret'", "app.token differs"},
		{"CREATE FUNCTION public.user_search(text) RETURNS text RETURN $1", "function public.user_search is missing here"},
		{"CREATE VIEW public.users AS SELECT", "view public.users is missing here"},
		{"CREATE EXTENSION pg_buffercache", "(extension pg_buffercache is missing here)"},
	} {
		postgrestest.Exec(t, leader.admin, step.sql)
		exchange()
		expect(step.sql, step.want)
		postgrestest.Exec(t, follower.admin, step.sql)
		exchange()
		expect(step.sql+" in both", "")
	}

	const revoke = "REVOKE SELECT ON information_schema.tables FROM PUBLIC"
	postgrestest.Exec(t, leader.admin, revoke)
	postgrestest.Exec(t, follower.admin, revoke)
	if err := leader.Examine(t.Context(), leader.admin); err != nil {
		t.Fatal(err)
	}
	exchange()
	expect("after a command that both have run, and that the leader has noticed first", "")
	postgrestest.Exec(t, follower.admin, "GRANT SELECT ON information_schema.tables TO PUBLIC")
	if err := follower.Examine(t.Context(), follower.admin); err != nil {
		t.Fatal(err)
	}
	exchange()
	expect("with the defaults of a copy", "information_schema differ from those of the leader r1 (database postgres differs)")

	sent := leader.profile("r1")
	for when, change := range map[string]func(p *profilepb.Profile){
		"beside an earlier release":     func(p *profilepb.Profile) { p.Hardening = nil },
		"beside another major version":  func(p *profilepb.Profile) { p.Major++ },
		"if the difference is intended": func(p *profilepb.Profile) { p.Intended = []string{topicInformationSchema} },
	} {
		other := proto.CloneOf(sent)
		change(other)
		follower.set("r1", other)
		expect(when, "")
	}
}
