package pgserver

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/host/config"
)

// After an upgrade of the server, region.yaml or the PATH may still lead to the programs of
// the version before, which refuse it.
func TestPrograms(t *testing.T) {
	server := servers.Server(t)
	conn := postgrestest.Connect(t, server, "postgres")
	with := func(version string) string {
		dir := t.TempDir()
		script := fmt.Sprintf("#!/bin/sh\necho 'pg_dump (PostgreSQL) %s'\n", version)
		if err := os.WriteFile(filepath.Join(dir, "pg_dump"), []byte(script), 0o755); err != nil {
			t.Fatal(err)
		}
		return dir
	}
	older, newer := with("14.9 (Debian 14.9-1)"), with("99.1")
	t.Setenv("PATH", older)
	if dir, err := Programs(t.Context(), conn, config.Postgres{}); err != nil || dir == older {
		t.Errorf("the server's own programs are not found: %s, %v", dir, err)
	}
	if dir, err := Programs(t.Context(), conn, config.Postgres{BinDir: newer}); err != nil || dir != newer {
		t.Errorf("newer programs are refused: %s, %v", dir, err)
	}
	for dir, want := range map[string]string{older: "has version 14.9, and refuses a server of PostgreSQL", filepath.Join(older, "none"): "not found"} {
		_, err := Programs(t.Context(), conn, config.Postgres{BinDir: dir})
		if lacking, ok := errors.AsType[*ProgramsError](err); !ok || !strings.Contains(lacking.Problem, want) || !strings.Contains(lacking.Fix(), "postgresql-client-") {
			t.Errorf("programs in %s: %v, want %q", dir, err, want)
		}
	}
}
