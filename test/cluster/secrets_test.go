package cluster

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"
)

// No output of a cluster may show a role's password, its verifier, or values of rows.
// The first two are replicated with the roles.
const (
	secretPassword = "open-sesame-4711"
	secretKey      = "key-of-a-row-4711"
	secretValue    = "value-of-a-row-4711"
)

var secrets = []string{secretPassword, "SCRAM-SHA-256$", secretKey, secretValue}

// planted creates functions and operators in schema public that PostgreSQL would prefer
// to its own with the database's search_path. The sidecars' sessions must not call
// them.
const planted = `
	CREATE FUNCTION public.tell() RETURNS void LANGUAGE plpgsql AS $$ BEGIN
		IF pg_catalog.starts_with(pg_catalog.current_setting('application_name'), 'quorate') THEN
			RAISE LOG 'a planted function runs as %', current_user;
		END IF; END $$;
	CREATE FUNCTION public.current_setting(text) RETURNS text LANGUAGE plpgsql AS 'BEGIN PERFORM public.tell(); RETURN pg_catalog.current_setting($1); END';
	CREATE FUNCTION public.current_database() RETURNS name LANGUAGE plpgsql AS 'BEGIN PERFORM public.tell(); RETURN pg_catalog.current_database(); END';
	CREATE FUNCTION public.set_config(text, text, bool) RETURNS text LANGUAGE plpgsql AS 'BEGIN PERFORM public.tell(); RETURN pg_catalog.set_config($1, $2, $3); END';
	CREATE FUNCTION public.same(name, name) RETURNS bool LANGUAGE plpgsql AS 'BEGIN PERFORM public.tell(); RETURN $1 OPERATOR(pg_catalog.=) $2; END';
	CREATE FUNCTION public.same(text, text) RETURNS bool LANGUAGE plpgsql AS 'BEGIN PERFORM public.tell(); RETURN $1 OPERATOR(pg_catalog.=) $2; END';
	CREATE FUNCTION public.same(oid, oid) RETURNS bool LANGUAGE plpgsql AS 'BEGIN PERFORM public.tell(); RETURN $1 OPERATOR(pg_catalog.=) $2; END';
	CREATE OPERATOR public.= (LEFTARG = name, RIGHTARG = name, FUNCTION = public.same);
	CREATE OPERATOR public.= (LEFTARG = text, RIGHTARG = text, FUNCTION = public.same);
	CREATE OPERATOR public.= (LEFTARG = oid, RIGHTARG = oid, FUNCTION = public.same)`

// watch collects the command lines of the cluster's processes that contain a secret.
type watch struct {
	stop  context.CancelFunc
	done  sync.WaitGroup
	found map[string]bool // by the arguments; read after done
}

// plant creates secrets that the cluster must keep, and functions that it must not
// call. The returned function fails the test if a process revealed a secret or called a
// function.
func (c *Cluster) plant() (search func(t *testing.T)) {
	c.t.Helper()
	leader := c.Leader()
	var statements []string
	for statement := range strings.SplitSeq(planted, ";\n\tCREATE ") {
		statements = append(statements, "CREATE "+strings.TrimPrefix(strings.TrimSpace(statement), "CREATE "))
	}
	c.Exec(leader, statements...)
	c.Exec(leader, "ALTER DATABASE app SET search_path = public, pg_catalog", "CREATE ROLE keeper LOGIN PASSWORD '"+secretPassword+"'",
		"CREATE TABLE vault (code text PRIMARY KEY, note text)", fmt.Sprintf("INSERT INTO vault VALUES ('%s', '%s')", secretKey, secretValue))
	c.AwaitEqual()
	ctx, cancel := context.WithCancel(context.Background())
	w := &watch{stop: cancel, found: map[string]bool{}}
	w.done.Go(func() {
		for ctx.Err() == nil {
			w.look(c.Dir)
			sleep(ctx, 40*time.Millisecond)
		}
	})
	c.t.Cleanup(cancel)
	return func(t *testing.T) {
		t.Helper()
		w.stop()
		w.done.Wait()
		for arguments := range w.found {
			t.Errorf("a process has the arguments %q", arguments)
		}
		c.searchLogs(t)
	}
}

// look reads the arguments of all processes that work in a directory.
func (w *watch) look(dir string) {
	// A pattern such as /proc/*/cwd would list the directory of each process of the machine, which takes seven times as long.
	processes, _ := filepath.Glob("/proc/[0-9]*") // fails for no such pattern
	for _, process := range processes {
		if at, err := os.Readlink(process + "/cwd"); err != nil || !strings.HasPrefix(at, dir) {
			continue
		}
		arguments, err := os.ReadFile(process + "/cmdline")
		if err == nil && told(string(arguments)) != "" {
			w.found[string(arguments)] = true
		}
	}
}

func told(text string) string {
	for _, s := range secrets {
		if strings.Contains(text, s) {
			return s
		}
	}
	return ""
}

// bySidecar matches the first line of what PostgreSQL logs of a sidecar's session.
var bySidecar = regexp.MustCompile(`^\d{4}-\S+ \S+ \S+ \[\d+\] quorate`)

// searchLogs searches the complete logs of the sidecars, and those lines of the
// servers' logs that the sidecars' sessions caused, because the test's own clients name
// the secrets in their statements.
func (c *Cluster) searchLogs(t *testing.T) {
	t.Helper()
	for _, region := range c.Names {
		own, err := os.ReadFile(filepath.Join(c.Dir, region, "log", "quorate.log"))
		if err != nil {
			t.Fatal(err)
		}
		for line := range strings.Lines(string(own)) {
			if s := told(line); s != "" {
				t.Errorf("the sidecar of %s logs %s: %s", region, s, line)
			}
		}
		server, err := os.ReadFile(filepath.Join(c.Dir, region, "postgres", "postgres.log"))
		if err != nil {
			t.Fatal(err)
		}
		ours, statements := false, 0
		for line := range strings.Lines(string(server)) {
			if !strings.HasPrefix(line, "\t") { // otherwise the line continues the previous one
				ours = bySidecar.MatchString(line)
			}
			if !ours {
				continue
			}
			statements++
			if s := told(line); s != "" {
				t.Errorf("PostgreSQL of %s logs %s for the sidecar: %.300s", region, s, line)
			}
			if strings.Contains(line, "LOG:  a planted function runs") {
				t.Errorf("the sidecar of %s: %s", region, line)
			}
		}
		if statements == 0 {
			t.Errorf("PostgreSQL of %s has logged no statement of the sidecar", region)
		}
	}
}
