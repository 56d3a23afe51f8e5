package inforce

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/postgres/admission"
	"quorate/sidecar/postgres/admission/serverfiles"
)

const debian = `local all postgres peer
local all all peer
host all all 127.0.0.1/32 scram-sha-256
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

// reloaded is a server without TCP that has loaded its files at a time.
type reloaded struct {
	conn *pgx.Conn
	at   time.Time
}

func (r *reloaded) LoadedAt(context.Context) (time.Time, error) { return r.at, nil }

func (r *reloaded) Handshake(context.Context) (serverfiles.Handshake, error) {
	return serverfiles.Handshake{}, errors.ErrUnsupported
}

func (r *reloaded) ForLogin(ctx context.Context, f func(context.Context, *pgx.Conn) error) error {
	return f(ctx, r.conn)
}

func TestTheCopyOutlastsARestart(t *testing.T) {
	conn, write := editable(t)
	server, dir := &reloaded{conn: conn}, t.TempDir()
	restart := func() (*admission.Rules, error) {
		return NewKeeper(server, dir, slog.New(slog.DiscardHandler)).Renew(t.Context())
	}
	write(debian + "host all all 10.9.0.0/24 ldap ldapserver=dir ldapbasedn=x ldapbinddn=me ldapbindpasswd=hush")
	if _, err := restart(); err == nil {
		t.Error("a file that the server has not loaded counts")
	}
	server.at = time.Now().Add(time.Hour)
	for _, next := range []string{debian + "host all", "", debian} {
		if rules, err := restart(); err != nil || !rules.AdmitsOthers() {
			t.Fatalf("the rules are %+v: %v", rules, err)
		}
		write(next)
	}
	if text, err := os.ReadFile(filepath.Join(dir, admission.File)); err != nil || strings.Contains(string(text), "hush") {
		t.Errorf("the copy is %s: %v", text, err)
	}
	if rules, err := restart(); err != nil || rules.AdmitsOthers() {
		t.Errorf("after a reload the rules are %+v: %v", rules, err)
	}
}

func TestTheLogSaysOnceThatTheCopyIsBehindTheFiles(t *testing.T) {
	conn, write := editable(t)
	var log strings.Builder
	server := &reloaded{conn: conn}
	k := NewKeeper(server, "", slog.New(slog.NewTextHandler(&log, nil)))
	for i, step := range []struct {
		file     string
		loaded   time.Duration // from now
		warnings int           // in all
	}{{debian, time.Hour, 0}, {debian, -time.Hour, 0}, {"local all all trust", -time.Hour, 1}, {"local all all trust", time.Hour, 1}} {
		write(step.file)
		server.at = time.Now().Add(step.loaded)
		for range 2 {
			if _, err := k.Renew(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		if got := strings.Count(log.String(), "keeps its earlier rules"); got != step.warnings {
			t.Fatalf("step %d: %d warnings, want %d", i, got, step.warnings)
		}
	}
}

func TestRulesAreUnknownOnlyUntilTheFirstCopy(t *testing.T) {
	conn, write := editable(t)
	k := NewKeeper(&reloaded{conn: conn, at: time.Now().Add(time.Hour)}, "", slog.New(slog.DiscardHandler))
	if err := k.Unknown(); err != nil {
		t.Errorf("before the files were read: %v", err)
	}
	for i, file := range []string{"host all", debian, "host all"} {
		write(file)
		_, err := k.Renew(t.Context())
		if unknown := k.Unknown(); (unknown != nil) != (i == 0) || (err != nil) != (i == 0) {
			t.Errorf("step %d: Renew gives %v, and Unknown %v", i, err, unknown)
		}
	}
}
