package advice

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/postgres/admission"
	"quorate/sidecar/postgres/hba"
)

const debian = `local all postgres peer
local all all peer
host all all 127.0.0.1/32 scram-sha-256
host all all ::1/128 scram-sha-256
local replication all peer
host replication all 127.0.0.1/32 scram-sha-256
`

// editable returns a session, and a function that replaces pg_hba.conf without a reload.
func editable(t *testing.T) (*pgx.Conn, func(string)) {
	server := postgrestest.Start(t, nil)
	return postgrestest.Connect(t, server, "postgres"), func(text string) {
		if err := os.WriteFile(filepath.Join(server.DataDir(), "pg_hba.conf"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func TestProblems(t *testing.T) {
	conn, write := editable(t)
	postgrestest.Exec(t, conn, "CREATE DATABASE app", "CREATE ROLE shop LOGIN PASSWORD 'secret'", "CREATE ROLE billing LOGIN")
	const ldap = `ldap ldapserver=dir ldapbasedn="dc=a,dc=b" ldapbinddn=me ldapbindpasswd=hush`
	for _, tc := range []struct {
		name, file string
		off        bool
		want       string // in the problems; empty: there is none
	}{
		{name: "Debian's default", file: debian},
		{name: "the same while other machines get in", file: debian, off: true, want: "although pg_hba.conf admits no other machine"},
		{name: "a network", file: debian + "hostssl app shop 10.9.0.0/24 scram-sha-256"},
		{name: "the same while off", file: debian + "hostssl app shop 10.9.0.0/24 scram-sha-256", off: true, want: "does not uphold pg_hba.conf line 7"},
		{name: "a line for all addresses holds anyway", file: debian + "host all all all scram-sha-256", off: true},
		{name: "no line for the sidecar", file: "local all all peer\nhost app shop 10.9.0.0/24 md5", want: "host app shop 127.0.0.1/32 scram-sha-256"},
		{name: "a line that an earlier one hides", file: "host all all all reject\nhost app shop 10.9.0.0/24 md5"},
		{name: "ident", file: debian + "host all all all ident", want: "pg_hba.conf line 7 asks for ident"},
		{name: "a name from the whole subject", file: debian + "hostssl all all all cert clientname=DN", want: "line 7 asks for clientname=DN"},
		{name: "quotes", file: debian + `host "all" all all md5`, want: "line 7 has a keyword in quotes"},
		{name: "quotes in a comment", file: debian + `host "app" all all md5 # "all"`},
		{name: "trust", file: debian + "host app all all trust", want: "no password: billing"},
		{name: "a certificate", file: debian + "hostssl app billing all cert", want: "local app billing peer map=quorate ; and these to pg_ident.conf: quorate postgres billing"},
		{name: "LDAP", file: debian + "host app billing all " + ldap, want: `local app billing ldap ldapserver=dir ldapbasedn="dc=a,dc=b" ldapbinddn=me ldapbindpasswd=…`},
		{name: "LDAP with its line", file: "local app billing " + ldap + "\n" + debian + "host app billing all " + ldap},
		{name: "another directory", file: "local app billing " + ldap + "2\n" + debian + "host app billing all " + ldap, want: "line 8 admits roles that cannot log in"},
	} {
		write(tc.file)
		problems, err := Problems(t.Context(), conn, admission.Setup{Enforced: !tc.off, Exposed: true, Passwords: true, SystemUser: "postgres", Ways: []hba.Client{{}, {Address: hba.Loopback}}})
		var got string
		for _, p := range problems {
			got += p.String() + "\n"
		}
		if err != nil || (got == "") != (tc.want == "") || !strings.Contains(got, tc.want) || strings.Contains(got, "hush") {
			t.Errorf("%s: got %q, want %q: %v", tc.name, got, tc.want, err)
		}
	}
	postgrestest.Exec(t, conn, "SET password_encryption = md5", "CREATE ROLE dated LOGIN PASSWORD 'secret'")
	write(debian + "host app dated all md5")
	problems, err := Problems(t.Context(), conn, admission.Setup{Enforced: true, Passwords: true, Ways: []hba.Client{{Address: hba.Loopback}}})
	if err != nil || len(problems) != 1 || !strings.Contains(problems[0].Text, "stored as MD5: dated") {
		t.Errorf("beside a role with an MD5 password the problems are %v: %v", problems, err)
	}
}

func TestFixesKeepSuperusersOutAndLocalLoginsWorking(t *testing.T) {
	conn, write := editable(t)
	postgrestest.Exec(t, conn, "CREATE ROLE dba LOGIN SUPERUSER", "CREATE ROLE deputy LOGIN NOINHERIT IN ROLE dba", "CREATE ROLE staff", "CREATE ROLE job LOGIN IN ROLE staff")
	for _, tc := range []struct {
		name, file string
		want       []string
	}{
		{"a job that logs in by peer", debian + "hostssl all all 10.9.0.0/24 cert", []string{
			"fix: add this line", "local all job peer map=quorate ; and these to pg_ident.conf: quorate postgres job, quorate job job\n",
			"hostssl all dba,deputy,postgres 10.9.0.0/24 scram-sha-256 clientcert=verify-full"}},
		{"a job with a password", "local all job md5\n" + debian + "hostssl all job 10.9.0.0/24 cert", []string{"a password first: job;", "pg_ident.conf: quorate postgres job\n"}},
		{"a directory for everybody", debian + "hostssl all all 10.9.0.0/24 ldap ldapserver=dir ldapprefix=x", []string{"a password first: dba, deputy, job", "local all dba,deputy,job"}},
		{"a directory for a group", debian + "hostssl all +staff 10.9.0.0/24 ldap ldapserver=dir ldapprefix=x", []string{"a password first: job;", "local all +staff ldap"}},
	} {
		write(tc.file)
		problems, err := Problems(t.Context(), conn, admission.Setup{Enforced: true, SystemUser: "postgres", Ways: []hba.Client{{}, {Address: hba.Loopback}}})
		var got string
		for _, p := range problems {
			got += "fix: " + p.Mend + "\n"
		}
		for _, want := range tc.want {
			if err != nil || !strings.Contains(got, want) {
				t.Errorf("%s: got %q, want %q: %v", tc.name, got, want, err)
			}
		}
	}
}
