package rules

import (
	"io/fs"
	"path"
	"regexp"
	"strings"
	"testing"
)

// connecting matches the ways to open a session with PostgreSQL, and to start one of its client programs.
var connecting = regexp.MustCompile(`\b(pgx|pgconn)\.Connect(Config|WithOptions)?\(|\bpgxpool\.New|\bsql\.Open|pgproto3\.StartupMessage\{[^}]|exec\.Command.*"(psql|pg_dump|pg_dumpall|pg_restore)"`)

// mayConnect has the places that open sessions without package pgsession, and why.
var mayConnect = map[string]string{
	"replication/pgsession/tls.go":         "takes the TLS connection from an attempt that never becomes a session",
	"replication/pgsession/login.go":       "it is the one way",
	"replication/pgsession/version.go":     "it asks which settings a server has",
	"sidecar/gateway/localserver/login.go": "the session is a client's",
	"sidecar/shard/restore/copyback.go":    "pg_dump gets pgsession.ProgramOptions, and pg_restore is a client",
	"cmd/paxosctl/reach.go":                "the session is a client's, through the gateway",
	"cmd/paxosctl/devshards.go":            "the session is a client's, in a sandbox",
}

// A session that is opened in another way would have the defaults that clients give their roles and databases.
func TestOnlyPgsessionConnects(t *testing.T) {
	sources, connects := repository(t), map[string]bool{}
	for _, root := range []string{"backup", "cmd", "paxosgroup", "replication", "sidecar", "snapshot", "tracing"} {
		err := fs.WalkDir(sources, root, func(name string, _ fs.DirEntry, err error) error {
			if err != nil || path.Ext(name) != ".go" || strings.HasSuffix(name, "_test.go") || strings.HasSuffix(path.Dir(name), "test") {
				return err
			}
			text, err := fs.ReadFile(sources, name)
			if call := connecting.Find(text); call != nil {
				connects[name] = true
				if mayConnect[name] == "" {
					t.Errorf("%s has %s: open the session with package quorate/replication/pgsession", name, call)
				}
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	for name := range mayConnect {
		if !connects[name] {
			t.Errorf("%s opens no session: take it off the list", name)
		}
	}
}
