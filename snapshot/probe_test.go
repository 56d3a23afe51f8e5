package snapshot

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

// wrappedPrograms returns a directory with the real pg_dump and pg_restore, except that one is a
// script of the shell, in which $real is the real one. An empty script leaves that program out.
func wrappedPrograms(t *testing.T, name, script string) string {
	t.Helper()
	bin, err := postgres.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	for _, program := range []string{"pg_dump", "pg_restore"} {
		if program != name {
			err = os.Symlink(filepath.Join(bin, program), filepath.Join(dir, program))
		} else if script != "" {
			err = os.WriteFile(filepath.Join(dir, program), []byte("#!/bin/sh\nreal='"+filepath.Join(bin, program)+"'\n"+script+"\n"), 0o755)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestProbePrograms(t *testing.T) {
	server, _ := servers(t)
	version := one[int](t, postgrestest.Connect(t, server, "postgres"), "SELECT current_setting('server_version_num')::int")
	if err := ProbePrograms(t.Context(), wrappedPrograms(t, "", ""), server.DSN("postgres"), version); err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct{ name, program, script, want string }{
		{"no pg_restore", "pg_restore", "", "has no pg_restore"},
		{"other lines", "pg_restore", `"$real" "$@" | sed 's/^\([0-9][0-9]*\);/\1:/'`, "writes the line"},
		{"other kinds", "pg_restore", `"$real" "$@" | sed 's/ TABLE pg_catalog / RELATION pg_catalog /'`, "shows no table"},
		{"other functions", "pg_restore", `"$real" "$@" | sed 's/binary_upgrade_/upgrade_/'`, "unknown statement"},
		{"other order", "pg_restore", `"$real" "$@" | sed '/^ *amname /{h;d;}; /^ *amhandler /G'`, "in their order"},
		{"archive refused", "pg_restore", "exit 1", "exit status 1"},
		{"mode refused", "pg_dump", `case "$*" in *--binary-upgrade*) exit 1;; esac; exec "$real" "$@"`, "pg_dump --binary-upgrade"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			err := ProbePrograms(t.Context(), wrappedPrograms(t, tc.program, tc.script), server.DSN("postgres"), version)
			if !errors.Is(err, ErrPrograms) || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("%v, want the verdict %q", err, tc.want)
			}
		})
	}
	if err := ProbePrograms(t.Context(), wrappedPrograms(t, "", ""), server.DSN("missing"), version); err == nil || errors.Is(err, ErrPrograms) {
		t.Errorf("a refused connection gives %v, want an error that is no verdict", err)
	}
}

func TestScriptThatIsNotUnderstood(t *testing.T) {
	for script, want := range map[string]string{
		"CREATE TABLE t (a text DEFAULT ';);\n":                   "ends within a statement",
		"CREATE TABLE t ();\nDELETE FROM pg_catalog.pg_depend;\n": "unknown statement",
		"SET lock_timeout = 0;\n":                                 "creates no table",
	} {
		if _, err := creation(script); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", script, err, want)
		}
	}
}

// The line of a table in schema DATA or ATTACH begins like the entries TABLE DATA and TABLE ATTACH.
// Unlogged and foreign tables have other statements than the rest.
func TestOrderOfInheritedColumnsInUnusualTables(t *testing.T) {
	src, dst := servers(t)
	db := newDatabase(t, src, "s")
	conn := postgrestest.Connect(t, src, db)
	postgrestest.Exec(t, conn, `CREATE SCHEMA "DATA"; CREATE SCHEMA "ATTACH"; CREATE TABLE parent (x int NOT NULL CHECK (x > 0))`,
		`CREATE TABLE "DATA".child (w int) INHERITS (parent); CREATE TABLE "ATTACH".child (w int) INHERITS (parent)`,
		"CREATE UNLOGGED TABLE unlogged (w int) INHERITS (parent)",
		"CREATE FOREIGN DATA WRAPPER wrapper; CREATE SERVER far FOREIGN DATA WRAPPER wrapper; CREATE FOREIGN TABLE remote (w int) INHERITS (parent) SERVER far",
		"ALTER TABLE parent ADD v int DEFAULT 5")
	dest := newWritable(t, dst, "d")
	if _, err := Load(t.Context(), loadConfig(t, serve(t, &exporter{connString: src.DSN(db)}, 0), dst.DSN(dest))); err != nil {
		t.Fatal(err)
	}
	const columns = "SELECT string_agg(attname, '' ORDER BY attrelid, attnum) FROM pg_attribute JOIN pg_inherits ON inhrelid = attrelid WHERE attnum > 0"
	if have, want := one[string](t, postgrestest.Connect(t, dst, dest), columns), strings.Repeat("xwv", 4); have != want {
		t.Errorf("the columns of the children are %s, want %s", have, want)
	}
}
