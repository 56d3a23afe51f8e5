package pgserver

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/host/config"
)

// The programs are tried once for each start of the server and each change of their files. A failed
// probe refuses them, and a probe without a verdict does not.
func TestProgramsAreProbedOnce(t *testing.T) {
	server, dir := postgrestest.Start(t, nil), t.TempDir()
	bin, err := postgres.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	install := func(name, before, after string) {
		t.Helper()
		script := "#!/bin/sh\n" + before + "\n'" + filepath.Join(bin, name) + `' "$@" ` + after + "\n"
		if err := os.WriteFile(filepath.Join(dir, name), []byte(script), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	db, err := New(Config{Postgres: config.Postgres{DSN: server.DSN("postgres"), BinDir: dir}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	passes := func() *programsProbe {
		t.Helper()
		probe, err := db.tryPrograms(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return probe
	}
	watched := func() (problem string) {
		ctx, cancel := context.WithTimeout(t.Context(), programsProbeWithin)
		defer cancel()
		problem = "no verdict"
		db.WatchPrograms(ctx, func(text, _ string) { problem = text; cancel() })
		return problem
	}

	install("pg_dump", `[ "$1" = --version ] || exit 1`, "") // as if the server took no connection
	install("pg_restore", "", "")
	err = db.TryPrograms(t.Context())
	if _, verdict := errors.AsType[*ProgramsError](err); err == nil || verdict {
		t.Errorf("a dump that fails in any mode gives %v", err)
	}
	if _, err := db.BinDir(t.Context()); err != nil {
		t.Errorf("without a verdict the programs are refused: %v", err)
	}

	install("pg_dump", "", "")
	first := passes()
	if problem := watched(); problem != "" || passes() != first || db.programsChanged(t.Context(), first) {
		t.Errorf("unchanged programs are tried again, or reported: %q", problem)
	}
	if probe, err := db.In("template1").tryPrograms(t.Context()); err != nil || probe != first {
		t.Errorf("the programs are tried again for another database: %v", err)
	}
	if err := server.Stop(t.Context(), syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	if _, verdict := errors.AsType[*ProgramsError](db.TryPrograms(t.Context())); verdict {
		t.Error("a server that is down fails the probe")
	}
	if _, err := server.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	if !db.programsChanged(t.Context(), first) || passes() == first {
		t.Error("the programs are not tried again after a start of the server")
	}

	// Somebody ends the sessions of just those dumps that the verdict rests on.
	ended, down := filepath.Join(dir, "ended"), filepath.Join(dir, "down")
	install("pg_dump", `case "$*" in --version) ;; *binary-upgrade*) [ ! -e '`+ended+`' -a ! -e '`+down+`' ] || exit 1;; *) [ ! -e '`+down+`' ] || exit 1;; esac`, "")
	for _, step := range []struct {
		what    string
		change  func() error
		refused bool
	}{
		{"after two sessions were ended", func() error { return os.WriteFile(ended, nil, 0o600) }, true},
		{"when the next probe has no verdict", func() error { return os.Rename(ended, down) }, true},
		{"when the next probe passes", func() error { return os.Remove(down) }, false},
	} {
		if err := step.change(); err != nil {
			t.Fatal(err)
		}
		probe, _ := db.tryPrograms(t.Context())
		if _, err := db.BinDir(t.Context()); (err != nil) != step.refused {
			t.Fatalf("%s the programs give %v", step.what, err)
		}
		probe.ended = probe.ended.Add(-programsEvery)
	}

	install("pg_restore", "", `| sed 's/^\([0-9][0-9]*\);/\1:/'`)
	if problem := watched(); !strings.Contains(problem, "can neither be seeded nor seed others: probe dump_programs fails") {
		t.Errorf("another format is reported as %q", problem)
	}
	_, err = db.BinDir(t.Context())
	if _, refused := errors.AsType[*ProgramsError](err); !refused {
		t.Errorf("programs that fail their probe give %v", err)
	}
}
