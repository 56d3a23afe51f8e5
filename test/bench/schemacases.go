package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
)

// schemaCase is one thing that a user waits for.
type schemaCase struct {
	name, is        string
	waitMax, cpuMax float64 // the targets, as multiples of the peer
	prepare         preparation
	cleanUp         []string // removes what a turn leaves outside its schema
}

// preparation does what precedes a turn, and returns the work that is measured. conn is a new session.
type preparation func(ctx context.Context, s *schemaSide, conn *pgx.Conn) (work func() error, err error)

const (
	invoiceColumns = "(id bigserial PRIMARY KEY, title varchar(80) NOT NULL, price numeric(10,2), issued timestamptz NOT NULL DEFAULT now())"
	readingColumns = "(id bigint PRIMARY KEY, sensor int NOT NULL, level numeric(10,2), remark text)"
	// readings has the number of rows as its argument.
	readings = "SELECT n, n %% 613, n %% 7919 / 10.0, encode(sha256(n::text::bytea), 'hex') FROM generate_series(1, %d) n"

	benchRoles     = 50
	migratedTables = 50 // each takes six migrations
	dumpedTables   = 80
	newSessions    = 5
)

var (
	createRoles = numbered(benchRoles, "CREATE ROLE clerk%d LOGIN")
	dropRoles   = []string{"DROP ROLE staff, " + strings.Join(numbered(benchRoles, "clerk%d"), ", ")}
	stageRows   = []string{"BEGIN", "CREATE TEMP TABLE basket (item int PRIMARY KEY, label text) ON COMMIT DROP",
		"INSERT INTO basket SELECT n, 'item' FROM generate_series(1, 20) n", "SELECT max(item) FROM basket", "COMMIT"}
)

var schemaCases = []schemaCase{
	{name: "database_create", is: "one empty database", waitMax: 8, cpuMax: 15, prepare: createDatabase, cleanUp: []string{"DROP DATABASE fresh WITH (FORCE)"}},
	{name: "database_template", is: "a copy of 5 tables with 5 000 rows", waitMax: 8, cpuMax: 15, prepare: copyDatabase,
		cleanUp: []string{"DROP DATABASE duplicate", "DROP DATABASE original"}},
	{name: "role_create", is: "50 commands", waitMax: 10, cpuMax: 25, prepare: statements([]string{"CREATE ROLE staff"}, createRoles), cleanUp: dropRoles},
	{name: "role_grant", is: "50 commands", waitMax: 10, cpuMax: 25,
		prepare: statements(append([]string{"CREATE ROLE staff"}, createRoles...), numbered(benchRoles, "GRANT staff TO clerk%d")), cleanUp: dropRoles},
	{name: "first_ddl", is: "the first five commands of 5 sessions", waitMax: 5, cpuMax: 8, prepare: firstCommands},
	{name: "migrations", is: "300 transactions", waitMax: 3, cpuMax: 6, prepare: migrations},
	{name: "pg_restore", is: "80 tables in 4 jobs", waitMax: 3, cpuMax: 5, prepare: restoreDump, cleanUp: []string{"DROP SCHEMA dumped CASCADE"}},
	{name: "temporary_tables", is: "200 transactions", waitMax: 1.3, cpuMax: 1.4, prepare: statements(stageRows, slices.Repeat(stageRows, 200))},
	{name: "refresh_concurrently", is: "500 of 50 000 rows changed", waitMax: 1.5, cpuMax: 2, prepare: statements([]string{
		"CREATE TABLE reading " + readingColumns, "INSERT INTO reading " + fmt.Sprintf(readings, 50_000),
		"CREATE MATERIALIZED VIEW report AS TABLE reading", "CREATE UNIQUE INDEX ON report (id)",
		"UPDATE reading SET level = level + 1 WHERE id % 100 = 7",
	}, []string{"REFRESH MATERIALIZED VIEW CONCURRENTLY report"})},
}

// statements prepares with some statements, and measures others in the same session.
func statements(before, measured []string) preparation {
	return func(ctx context.Context, _ *schemaSide, conn *pgx.Conn) (func() error, error) {
		return func() error { return execEach(ctx, conn, measured...) }, execEach(ctx, conn, before...)
	}
}

// createDatabase ends when a client has entered the database.
func createDatabase(ctx context.Context, s *schemaSide, conn *pgx.Conn) (func() error, error) {
	return func() error {
		if err := execEach(ctx, conn, "CREATE DATABASE fresh"); err != nil {
			return err
		}
		_, err := s.session(ctx, "fresh")
		return err
	}, nil
}

func copyDatabase(ctx context.Context, s *schemaSide, conn *pgx.Conn) (func() error, error) {
	if err := execEach(ctx, conn, "CREATE DATABASE original"); err != nil {
		return nil, err
	}
	inside, err := s.session(ctx, "original")
	if err != nil {
		return nil, err
	}
	defer closeNow(inside)
	fill := append(numbered(5, "CREATE TABLE public.reading%d "+readingColumns), "INSERT INTO public.reading1 "+fmt.Sprintf(readings, 5000))
	return func() error { return execEach(ctx, conn, "CREATE DATABASE duplicate TEMPLATE original") }, execEach(ctx, inside, fill...)
}

func firstCommands(ctx context.Context, s *schemaSide, _ *pgx.Conn) (func() error, error) {
	sessions := make([]*pgx.Conn, newSessions)
	for i := range sessions {
		var err error
		if sessions[i], err = s.session(ctx, ""); err != nil {
			return nil, err
		}
		if err := execEach(ctx, sessions[i], "SELECT 1"); err != nil {
			return nil, err
		}
	}
	return func() error {
		for _, conn := range sessions {
			err := execEach(ctx, conn, "CREATE TABLE invoice "+invoiceColumns, "ALTER TABLE invoice ADD remark text", "CREATE INDEX ON invoice (title)",
				"CREATE INDEX CONCURRENTLY ON invoice (issued)", "DROP TABLE invoice")
			if err != nil {
				return err
			}
		}
		return nil
	}, nil
}

// migrations sends what a framework does: each transaction looks at the catalog, changes the schema and records that.
func migrations(ctx context.Context, _ *schemaSide, conn *pgx.Conn) (func() error, error) {
	work := func() error {
		for i := range migratedTables {
			table, earlier := fmt.Sprint("invoice", i+1), fmt.Sprint("invoice", i)
			alter := "ALTER TABLE " + table
			for step, commands := range [][]string{
				{"CREATE TABLE " + table + invoiceColumns},
				{"CREATE INDEX " + table + "_title ON " + table + " (title)"},
				{alter + " ADD COLUMN paid boolean NOT NULL DEFAULT false"},
				{alter + " ADD COLUMN corrects bigint", alter + " ADD CONSTRAINT " + table + "_corrects FOREIGN KEY (corrects) REFERENCES " + earlier},
				{alter + " RENAME COLUMN price TO net"},
				{alter + " DROP COLUMN paid", alter + " ALTER COLUMN title DROP NOT NULL"},
			} {
				if err := migrateOnce(ctx, conn, table, fmt.Sprint(table, ".", step), commands); err != nil {
					return err
				}
			}
		}
		return nil
	}
	return work, execEach(ctx, conn, "CREATE TABLE applied (migration text PRIMARY KEY)", "CREATE TABLE invoice0 "+invoiceColumns)
}

func migrateOnce(ctx context.Context, conn *pgx.Conn, table, name string, commands []string) error {
	return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "SELECT FROM pg_tables WHERE schemaname = current_schema() AND tablename = $1", table); err != nil {
			return err
		}
		if err := execEach(ctx, conn, commands...); err != nil {
			return err
		}
		_, err := tx.Exec(ctx, "INSERT INTO applied VALUES ($1)", name)
		return err
	})
}

// restoreDump loads tables that each have a sequence, a key, an index, a foreign key and 200 rows. The first turn makes the dump.
func restoreDump(ctx context.Context, s *schemaSide, conn *pgx.Conn) (func() error, error) {
	file := filepath.Join(s.dir, "schema", "dump")
	work := func() error {
		return s.runProgram(ctx, "pg_restore", "--exit-on-error", "--jobs=4", "--dbname", s.ordinary.String(), file)
	}
	if _, err := os.Stat(file); !errors.Is(err, fs.ErrNotExist) {
		return work, err
	}
	fill := []string{"CREATE SCHEMA dumped"}
	for i := range dumpedTables {
		fill = append(fill, fmt.Sprintf(`CREATE TABLE dumped.invoice%d %s; ALTER TABLE dumped.invoice%[1]d ADD corrects bigint REFERENCES dumped.invoice%[3]d;
			CREATE INDEX ON dumped.invoice%[1]d (title); INSERT INTO dumped.invoice%[1]d (title) SELECT 'invoice ' || generate_series(1, 200)`, i, invoiceColumns, i/2))
	}
	if err := execEach(ctx, conn, fill...); err != nil {
		return nil, err
	}
	if err := s.runProgram(ctx, "pg_dump", "--format=custom", "--schema=dumped", "--file", file, s.ordinary.String()); err != nil {
		return nil, err
	}
	return work, execEach(ctx, conn, "DROP SCHEMA dumped CASCADE")
}
