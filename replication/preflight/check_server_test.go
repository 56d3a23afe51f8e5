package preflight_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/preflight"
	"quorate/test/eventually"
)

func TestCheckWithoutTheCommandLine(t *testing.T) {
	s := postgrestest.Start(t, nil)
	if err := os.Remove(filepath.Join(s.DataDir(), "postmaster.opts")); err != nil {
		t.Fatal(err)
	}
	if p, ok := found(t, s)["command_line"]; !ok || p.Fatal {
		t.Errorf("%+v, want a warning", p)
	}
}

// The check agrees with the server on whether pgoutput may be used, and its remedy works. A minor
// release without the setting allows every plugin.
func TestCheckOfOutputPlugins(t *testing.T) {
	const name = "output_plugin_libraries"
	s := postgrestest.Start(t, nil)
	own := postgrestest.Connect(t, s, "postgres")
	show := func() (value *string) {
		t.Helper()
		if err := own.QueryRow(t.Context(), "SELECT current_setting($1, true)", name).Scan(&value); err != nil {
			t.Fatal(err)
		}
		return value
	}
	apply := func(alter, want string) {
		t.Helper()
		postgrestest.Exec(t, own, alter, "SELECT pg_reload_conf()")
		eventually.NoError(t, time.Minute, "the setting is loaded", func(context.Context) error {
			if got := *show(); got != want {
				return fmt.Errorf("after %s it is %s, want %s", alter, got, want)
			}
			return nil
		})
	}
	expect := func(allowed bool) (mend string) {
		t.Helper()
		_, err := own.Exec(t.Context(), "SELECT pg_drop_replication_slot(slot_name) FROM pg_create_logical_replication_slot('tried', 'pgoutput', true)")
		problem := found(t, s)[name]
		if (err == nil) != allowed || problem.Fatal == allowed {
			t.Fatalf("allowed %v: the server says %v, and the check %+v", allowed, err, problem)
		}
		return problem.Mend
	}
	expect(true)
	if show() == nil {
		return
	}
	apply("ALTER SYSTEM SET "+name+" = test_decoding, 'Not pgoutput'", `test_decoding, "Not pgoutput"`)
	alter, _, _ := strings.Cut(expect(false), ", then ")
	apply(alter, `test_decoding, "Not pgoutput", pgoutput`)
	expect(true)
}

// The check accepts only the values of synchronous_standby_names that the sidecar accepts.
func TestCheckOfTheStandbysName(t *testing.T) {
	t.Parallel()
	own := postgrestest.Connect(t, postgrestest.Start(t, nil), "postgres")
	for _, tc := range []struct {
		value, standby string
		fit            bool
	}{
		{`quorate`, "", true},
		{`"quorate-eu"`, "quorate-eu", true},
		{`quorate_eu`, "", false},
		{`quorate`, "quorate_eu", false},
		{`quorate, spare`, "", false},
	} {
		postgrestest.Exec(t, own, "ALTER SYSTEM SET synchronous_standby_names = '"+tc.value+"'", "SELECT pg_reload_conf()")
		for value, within := "", ctx(t); value != tc.value; time.Sleep(5 * time.Millisecond) {
			if err := own.QueryRow(within, "SHOW synchronous_standby_names").Scan(&value); err != nil {
				t.Fatal(err)
			}
		}
		_, problems, err := preflight.Check(ctx(t), own, preflight.CheckOptions{Standby: tc.standby})
		if refused := slices.Contains(problemNames(t, problems, true), "synchronous_standby_names"); err != nil || refused == tc.fit {
			t.Errorf("%s for a sidecar named %q: %v, %v", tc.value, tc.standby, problems, err)
		}
	}
}

// A setting that needs a restart is reported while it is only in the server's files, and the remedy ends the report.
func TestCheckOfSettingsAfterARestart(t *testing.T) {
	const name = "after_restart"
	s := postgrestest.Start(t, nil)
	own := postgrestest.Connect(t, s, "postgres")
	for _, set := range []string{"wal_level = replica", "max_prepared_transactions = 10"} {
		if p, ok := found(t, s)[name]; ok {
			t.Fatalf("before %s: %+v", set, p)
		}
		postgrestest.Exec(t, own, "ALTER SYSTEM SET "+set)
		p := found(t, s)[name]
		if setting, _, _ := strings.Cut(set, " "); p.Fatal || p.Effect() != preflight.Endangers || !strings.HasPrefix(p.Text, setting) {
			t.Fatalf("after %s: %+v", set, p)
		}
		postgrestest.Exec(t, own, p.SQL())
	}
	if p, ok := found(t, s)[name]; ok {
		t.Errorf("after the remedies: %+v", p)
	}
}
