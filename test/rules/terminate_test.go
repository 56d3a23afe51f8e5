package rules

import (
	"io/fs"
	"path"
	"regexp"
	"strings"
	"testing"
)

// terminating matches a call of pg_terminate_backend, and the way to end all sessions of a database without it.
var terminating = regexp.MustCompile(`(?i)pg_terminate_backend\s*\(|"DROP DATABASE .*\(FORCE\)`)

// advice matches the command that a message gives an operator. fmt.Sprintf fills in the process.
var advice = regexp.MustCompile(`(Sprintf\("|run |-c ')SELECT pg_terminate_backend\(%d\)|Sprintf\("psql [^"]*pg_terminate_backend\(%d\)`)

// mayTerminate has the places that end sessions, and why.
var mayTerminate = map[string]string{
	"replication/pgsession/terminate.go": "it is the one way",
	"sidecar/postgres/pgserver/swap.go":  "ForceDrop calls pgsession.Terminate first, and FORCE is for sessions that begin afterwards",
}

// A session that is ended in another way could get a second signal, and would be neither logged nor counted.
func TestOnlyPgsessionTerminates(t *testing.T) {
	sources, terminates := repository(t), map[string]int{}
	for _, root := range []string{"backup", "cmd", "paxosgroup", "replication", "sidecar", "snapshot", "tracing"} {
		err := fs.WalkDir(sources, root, func(name string, _ fs.DirEntry, err error) error {
			if err != nil || path.Ext(name) != ".go" && path.Ext(name) != ".sql" || strings.HasSuffix(name, "_test.go") || strings.HasSuffix(path.Dir(name), "test") {
				return err
			}
			text, err := fs.ReadFile(sources, name)
			for _, call := range terminating.FindAll(advice.ReplaceAll(text, nil), -1) {
				if terminates[name]++; mayTerminate[name] == "" || terminates[name] > 1 {
					t.Errorf("%s has %s: end the session with pgsession.Terminate", name, call)
				}
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	for name := range mayTerminate {
		if terminates[name] == 0 {
			t.Errorf("%s ends no session: take it off the list", name)
		}
	}
}
