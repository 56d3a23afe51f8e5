package main

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

func TestJoinPrintsTheMappingsThatTheServerLacks(t *testing.T) {
	server := postgrestest.Start(t, nil)
	conn := postgrestest.Connect(t, server, "postgres")
	with := func(hba, ident string) *initial {
		in := &initial{}
		write := func(name, text string) error {
			return os.WriteFile(filepath.Join(server.DataDir(), name), []byte(text), 0o600)
		}
		if err := errors.Join(write("pg_hba.conf", hba), write("pg_ident.conf", ident), in.readRules(t.Context(), conn)); err != nil {
			t.Fatal(err)
		}
		return in
	}
	lines, mappings := with("hostssl app all all cert map=staff\nlocal app all peer map=quorate",
		"staff \"Ann Lee\" ann\nstaff /^(.*)@shop$ \\1\nquorate postgres ann\nunused bob bob").rules.Shared()
	var log strings.Builder
	with("local all all peer", "quorate postgres ann").tellLackingLines(&log, lines, mappings)
	_, printed, _ := strings.Cut(log.String(), "pg_ident.conf lacks")
	if got, want := strings.Split(strings.TrimSpace(printed), "\n--   ")[1:], []string{`staff "Ann Lee" ann`, `staff /^(.*)@shop$ \1`}; !slices.Equal(got, want) {
		t.Errorf("join prints the mappings %q, want %q:\n%s", got, want, &log)
	}
}
