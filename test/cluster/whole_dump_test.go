package cluster

import (
	"bytes"
	"os/exec"
	"path/filepath"
	"testing"
)

// An application's own backup and restore: its owner dumps a follower without options, and the dump
// is restored over the leader's tables. It needs a database without tables of other owners.
func wholeDumpRestores(t *testing.T, c *Cluster) {
	silently := func(program string, args ...string) []byte {
		t.Helper()
		var said bytes.Buffer
		cmd := exec.CommandContext(t.Context(), program, args...)
		cmd.Stderr = &said
		out, err := cmd.Output()
		if err != nil || said.Len() > 0 {
			t.Fatalf("%s: %v\n%s", program, err, &said)
		}
		return out
	}
	leader := c.Leader()
	c.Exec(leader, "CREATE ROLE dumper", "CREATE SCHEMA dumper AUTHORIZATION dumper", "SET ROLE dumper",
		"CREATE TYPE mood AS ENUM ('ok')", "CREATE TABLE issue (id serial PRIMARY KEY, m mood DEFAULT 'ok')",
		"CREATE TABLE note (id serial PRIMARY KEY, issue int REFERENCES issue)", "CREATE INDEX ON note (issue)", "CREATE TABLE keyless (v int)",
		"CREATE VIEW open AS TABLE issue", "GRANT SELECT ON open TO PUBLIC", "INSERT INTO issue DEFAULT VALUES", "INSERT INTO note (issue) VALUES (1)",
		"RESET ROLE", "GRANT SELECT ON quorate.status TO dumper")
	c.AwaitEqual()
	file := filepath.Join(t.TempDir(), "dump")
	silently("pg_dump", "--role=dumper", "-Fc", "-f", file, c.DSN(c.other(leader)))
	if script := silently("pg_restore", "-f", "-", file); bytes.Contains(script, []byte("quorate")) {
		t.Fatalf("the dump has something of Quorate:\n%s", script)
	}
	for _, jobs := range []string{"-j1", "-j4"} {
		c.Exec(leader, "INSERT INTO dumper.issue DEFAULT VALUES")
		silently("pg_restore", "--clean", "--if-exists", jobs, "-d", c.GatewayDSN(), file)
		c.AwaitEqual()
		for _, region := range c.Names {
			if n := query[int](c, region, "SELECT count(*)::int FROM dumper.open"); n != 1 {
				t.Errorf("%s has %d rows after pg_restore %s, and the dump has 1", region, n, jobs)
			}
		}
	}
	c.Exec(leader, "DROP OWNED BY dumper", "DROP ROLE dumper")
	c.AwaitEqual()
	for _, region := range c.Names {
		if script := silently("pg_dump", c.DSN(region)); bytes.Contains(script, []byte("quorate")) {
			t.Errorf("the dump of %s has something of Quorate:\n%s", region, script)
		}
	}
}
