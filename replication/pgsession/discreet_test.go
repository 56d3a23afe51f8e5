package pgsession

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// Values of rows appear neither in the errors of the sidecar's sessions nor in the
// server's log, which can quote them beside its messages.
func TestValuesAreNotTold(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"quorate.show_statements": "on", "log_statement": "all", "log_parameter_max_length_on_error": "-1"})
	cfg, err := pgx.ParseConfig(server.DSN("postgres"))
	if err != nil {
		t.Fatal(err)
	}
	conn, err := Connect(t.Context(), cfg, Options{Settings: map[string]string{"search_path": "public"}})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	postgrestest.Exec(t, conn, "CREATE TYPE mood AS ENUM ('fine')", "CREATE TABLE diary (day text PRIMARY KEY, mood text)",
		"CREATE FUNCTION refuse(t text) RETURNS mood LANGUAGE plpgsql AS $$ BEGIN RAISE 'not %', t; END $$")
	for sql, want := range map[string]string{
		"INSERT INTO diary VALUES ($1, $1), ($1, $1)": `duplicate key value violates unique constraint "diary_pkey"`,
		"SELECT $1::text::mood":                       `invalid input value for enum mood: "…"`,
		"SELECT refuse($1)":                           "a function raised an error",
	} {
		_, err := conn.Exec(t.Context(), sql, "a secret")
		if err != nil {
			err = RedactError(fmt.Errorf("write: %w", err))
		}
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: %v, want %s", sql, err, want)
		}
	}
	log, err := os.ReadFile(server.LogFile())
	if err != nil || !strings.Contains(string(log), "INSERT INTO diary") {
		t.Fatalf("the server does not log statements: %v", err)
	}
	for line := range strings.Lines(string(log)) {
		if strings.Contains(line, "secret") && !strings.Contains(line, "ERROR:  invalid input value") && !strings.Contains(line, "ERROR:  not a secret") {
			t.Errorf("the server's log: %s", line)
		}
	}
}

// PostGIS cannot be created in a session that pgaudit watches, which a region does when it
// replays the command or loads an image.
func TestSessionIsNotAudited(t *testing.T) {
	cfg, err := pgx.ParseConfig(postgrestest.Start(t, map[string]string{"pgaudit.log": "ddl", "pgaudit.role": "auditor"}).DSN("postgres"))
	if err != nil {
		t.Fatal(err)
	}
	conn, err := Connect(t.Context(), cfg, Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer Close(conn)
	var log, role string
	if err := conn.QueryRow(t.Context(), "SELECT current_setting('pgaudit.log'), current_setting('pgaudit.role')").Scan(&log, &role); err != nil {
		t.Fatal(err)
	}
	if log != "none" || role != "" {
		t.Errorf("pgaudit.log = %q, pgaudit.role = %q", log, role)
	}
}

func TestValuesAreHiddenInEveryLanguage(t *testing.T) {
	for _, message := range []string{
		`ungültige Eingabesyntax für Typ integer: »a "secret"«`, "syntaxe en entrée invalide pour le type integer : « a secret »",
		`"integer"型の入力構文が不正です: "a secret"`, "无效的类型 integer 输入语法: “a secret”",
	} {
		if got := RedactError(&pgconn.PgError{Code: "22P02", Message: message}).Error(); strings.Contains(got, "secret") || !utf8.ValidString(got) {
			t.Errorf("%s is told as %s", message, got)
		}
	}
}
