package profile

import (
	"bytes"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/checks/profile/profilepb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/status/health"
)

// region is a server with its Keeper, which the test drives.
type region struct {
	*Keeper
	server *postgres.Server
	admin  *pgx.Conn
}

func newRegion(t *testing.T, name, other string, settings map[string]string) *region {
	server, log := postgrestest.Start(t, settings), slog.New(slog.DiscardHandler)
	db, err := pgserver.New(pgserver.Config{Postgres: config.Postgres{DSN: server.DSN("postgres"), ApplicationName: "quorate"}, Logger: log})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(db.Close)
	k := New(Config{Region: name, DataDir: t.TempDir(), Server: db, Others: func() []string { return []string{other} }, Logger: log})
	return &region{Keeper: k, server: server, admin: postgrestest.Connect(t, server, "postgres")}
}

// reload returns when the Keeper's session has read the files again.
func (r *region) reload(t *testing.T, statements ...string) {
	t.Helper()
	postgrestest.Exec(t, r.admin, append(statements, "SELECT pg_reload_conf()")...)
	for before := r.configured; r.configured == before; {
		if err := r.look(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}

func (r *region) prepend(t *testing.T, file, line string) {
	t.Helper()
	path := filepath.Join(r.server.DataDir(), file)
	text, err := os.ReadFile(path)
	if err == nil {
		err = os.WriteFile(path, append([]byte(line+"\n"), text...), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	r.reload(t)
}

func TestTwoServers(t *testing.T) {
	leader := newRegion(t, "r1", "r2", map[string]string{"lock_timeout": "60000", "TimeZone": "Etc/UTC"})
	follower := newRegion(t, "r2", "r1", nil)
	// expect returns the one problem of the follower, which has all of want. Without want there is none.
	expect := func(t *testing.T, want ...string) health.Problem {
		t.Helper()
		for _, pair := range [][2]*region{{leader, follower}, {follower, leader}} {
			if err := pair[0].look(t.Context()); err != nil {
				t.Fatal(err)
			}
			pair[1].set(pair[0].cfg.Region, pair[0].profile(pair[0].cfg.Region))
		}
		var report health.Report
		follower.Report("r1", &report)
		found := report.Notes()
		if len(found) != min(len(want), 1) || !report.Healthy() {
			t.Fatalf("found %q, want %q", found, want)
		}
		for _, text := range want {
			if !strings.Contains(found[0].Text, text) {
				t.Fatalf("found %q, want %q", found[0].Text, text)
			}
		}
		return append(found, health.Finding{})[0].Problem
	}
	fix := func(t *testing.T, p health.Problem) {
		t.Helper()
		follower.reload(t, strings.Split(strings.TrimSuffix(p.Fix, "; SELECT pg_reload_conf();"), "; ")...)
		expect(t)
	}

	// This value is on the command line, and the sidecar's session hides it. All cases begin with equal servers.
	fix(t, expect(t, "leader r1: lock_timeout is '0' here and '1min' there: "))

	t.Run("nothing is read again without a reload", func(t *testing.T) {
		before, changed := follower.configuration, follower.Changed()
		expect(t)
		select {
		case <-changed:
			t.Error("a change is announced")
		default:
		}
		if follower.configuration != before {
			t.Error("the files were read again")
		}
	})
	t.Run("settings, and their fix", func(t *testing.T) {
		leader.reload(t, "ALTER SYSTEM SET default_transaction_isolation = 'repeatable read'", "ALTER SYSTEM SET statement_timeout = 90000",
			`ALTER SYSTEM SET search_path = 'My Shop', '$user'`, "ALTER SYSTEM SET datestyle = 'german'", "ALTER SYSTEM SET work_mem = '9MB'")
		fix(t, expect(t, "default_transaction_isolation is 'read committed' here and 'repeatable read' there", "statement_timeout is '0' here and '90s' there",
			`search_path is '"$user", public' here and '"My Shop", "$user"' there`, "DateStyle is 'ISO, MDY' here and 'German, DMY' there"))
		var timeout string
		err := leader.cfg.Server.Inspect(t.Context(), func(conn *pgx.Conn) error {
			return conn.QueryRow(t.Context(), "SHOW statement_timeout").Scan(&timeout)
		})
		if err != nil || timeout != "0" {
			t.Errorf("the sidecar's session has statement_timeout %s now: %v", timeout, err)
		}
	})
	t.Run("either region may intend a difference", func(t *testing.T) {
		leader.reload(t, "ALTER SYSTEM SET bytea_output = escape")
		for _, r := range []*region{leader, follower} {
			r.cfg.Intended = []string{"BYTEA_output"}
			expect(t)
			r.cfg.Intended = nil
		}
		fix(t, expect(t, "bytea_output"))
	})
	t.Run("rules of access, without their secrets", func(t *testing.T) {
		const rule = "host all clerk 192.0.2.0/24 radius radiusservers=127.0.0.1 radiussecrets="
		leader.prepend(t, "pg_hba.conf", rule+"hush")
		quotedInFixOnly := func(p health.Problem, rules string) {
			t.Helper()
			if !strings.HasSuffix(p.Fix, rules) || strings.Contains(p.Text, "clerk") {
				t.Errorf("found %q, want only the fix to say: %s", p, rules)
			}
		}
		p := expect(t, "pg_hba.conf differs from that of the leader r1 in rule 1,")
		quotedInFixOnly(p, `rule 1 is "local all all trust" here and "host all clerk 192.0.2.0/24 radius radiusservers=127.0.0.1 radiussecrets=…" there`)
		if strings.Contains(p.Text+p.Fix+leader.profile("r1").String(), "hush") {
			t.Error("the profile has a secret")
		}
		follower.prepend(t, "pg_hba.conf", rule+"hush")
		expect(t)
		follower.prepend(t, "pg_ident.conf", "staff alice clerk")
		quotedInFixOnly(expect(t, "pg_ident.conf differs from that of the leader r1 in rule 1,"), `rule 1 is "staff alice clerk" here and missing there`)
		leader.prepend(t, "pg_ident.conf", "staff   alice   clerk # the same")
		expect(t)
	})
	t.Run("rules with a machine's own addresses", func(t *testing.T) {
		read := func(r *region, rule, own string) *profilepb.Rule {
			r.prepend(t, "pg_hba.conf", rule)
			ip, network, _ := net.ParseCIDR(own)
			network.IP = ip
			rules, err := readHBA(t.Context(), r.admin, []net.Addr{network})
			if err != nil {
				t.Fatal(err)
			}
			return rules[0]
		}
		for _, tc := range []struct {
			first, second string
			same          bool
		}{
			{"10.1.0.5/32", "10.2.0.7/32", true}, {"10.1.0.0/24", "10.2.0.0 255.255.255.0", true}, {"10.1.0.5/32", "10.1.0.5/32", true},
			{"10.1.0.6/32", "10.2.0.8/32", false}, {"10.1.0.5/32", "10.2.0.0/24", false}, {"10.0.0.0/8", "0.0.0.0/0", false},
		} {
			a := read(leader, "host all clerk "+tc.first+" scram-sha-256", "10.1.0.5/24")
			b := read(follower, "host all clerk "+tc.second+" scram-sha-256", "10.2.0.7/24")
			if sameRule(a, b) != tc.same {
				t.Errorf("%v and %v: the same is %v", a, b, !tc.same)
			}
		}
		follower.cfg.Intended = []string{"pg_hba.conf"}
		expect(t)
	})
	t.Run("the superuser's password", func(t *testing.T) {
		verifier := func() (stored string) {
			if err := leader.admin.QueryRow(t.Context(), "SELECT rolpassword FROM pg_authid WHERE oid = 10").Scan(&stored); err != nil {
				t.Fatal(err)
			}
			return stored
		}
		postgrestest.Exec(t, leader.admin, "ALTER ROLE postgres PASSWORD 'first'")
		expect(t, "it is not set here and is set there")
		postgrestest.Exec(t, follower.admin, "ALTER ROLE postgres PASSWORD 'first'")
		expect(t) // although the salts differ
		postgrestest.Exec(t, leader.admin, "ALTER ROLE postgres PASSWORD 'second'")
		p := expect(t, "UTC there and not here: ")
		if leader.OwnRole("postgres") {
			t.Error("a region is said to keep its password")
		}
		usual := follower.cfg.Server
		var err error
		dsn := follower.server.DSN("postgres") + "?password=first"
		if follower.cfg.Server, err = pgserver.New(pgserver.Config{Postgres: config.Postgres{DSN: dsn, ApplicationName: "quorate"}, Logger: follower.cfg.Logger}); err != nil {
			t.Fatal(err)
		}
		expect(t, "there and not here, because this region's sidecar logs in with it")
		takes, err := follower.cfg.Server.TakenTopics(t.Context(), follower.admin)
		if fmt.Sprint(takes) != "[superuser_settings postgres_privileges]" || !leader.OwnRole("postgres") {
			t.Errorf("a region whose sidecar needs the password takes %v, %v; the gateway warns: %t", takes, err, leader.OwnRole("postgres"))
		}
		follower.cfg.Server.Close()
		follower.cfg.Server = usual
		if saved, err := loadSighting(filepath.Join(leader.cfg.DataDir, passwordFile)); err != nil || saved.Round != 1 || !bytes.Equal(saved.Digest, leader.seen.Digest) {
			t.Errorf("a restart would find %+v: %v", saved, err)
		}
		postgrestest.Exec(t, follower.admin, strings.Replace(p.Fix, "VERIFIER", verifier(), 1))
		expect(t)
		postgrestest.Exec(t, follower.admin, "ALTER ROLE postgres PASSWORD 'third'")
		expect(t, "UTC here and not there")
		postgrestest.Exec(t, leader.admin, "ALTER ROLE postgres PASSWORD 'third'")
		expect(t)
	})
	t.Run("collations", func(t *testing.T) {
		postgrestest.NeedICU(t, follower.server)
		examine := func(statements ...string) {
			postgrestest.Exec(t, follower.admin, statements...)
			if err := follower.Examine(t.Context(), follower.admin); err != nil {
				t.Fatal(err)
			}
		}
		examine("SET search_path = public", `CREATE TABLE words (word text COLLATE "de-x-icu")`, "UPDATE pg_collation SET collversion = '57.1' WHERE collname = 'de-x-icu'")
		expect(t) // no index rests on it
		examine("CREATE INDEX ON words (word)")
		expect(t, "this region is not elected", "public.words_word_idx")
		if !follower.StaleIndexes() {
			t.Error("no index is stale")
		}
		postgrestest.Exec(t, follower.admin, "REINDEX TABLE words", `ALTER COLLATION "de-x-icu" REFRESH VERSION`)
		expect(t)
		if follower.StaleIndexes() {
			t.Error("an index is still stale")
		}
		leader.collations.versions = map[string]string{`pg_catalog."de-x-icu"`: "57.1", "public.other": "1"}
		expect(t, `text may sort differently than on the leader r1: pg_catalog."de-x-icu" has version `, " here and 57.1 there: ")
	})
	t.Run("a collation that pg_depend leaves out", func(t *testing.T) {
		postgrestest.NeedICU(t, follower.server)
		postgrestest.Since(t, follower.server, 16)
		postgrestest.Exec(t, follower.admin, "CREATE INDEX ON words (word COLLATE unicode)", "UPDATE pg_collation SET collversion = '57.1' WHERE collname = 'unicode'")
		if err := follower.Examine(t.Context(), follower.admin); err != nil || !follower.StaleIndexes() {
			t.Errorf("no index is stale: %v", err)
		}
	})
}
