// Package awkward has a database with what grown databases have, and the tests' own schemas lack. Tests
// load it beside their tables, so that failover, repair, seeding, restore, verify and uninstall meet it.
package awkward

import (
	"bytes"
	"context"
	_ "embed"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/jackc/pgx/v5"
)

//go:embed schema.sql
var schema string

// Few is the number of small tables in tests that must be quick, and Grown that in others.
const (
	Few   = 5
	Grown = 1000
)

var tablesFlag = flag.Int("awkward.tables", 0, "the number of small tables in the awkward database; 0: as each test chooses")

// Load creates the database's objects and rows, with so many small tables. conn is a superuser's session. The
// tablespace exists only on the server that it reaches.
func Load(t testing.TB, conn *pgx.Conn, tables int) {
	t.Helper()
	if *tablesFlag > 0 {
		tables = *tablesFlag
	}
	if err := load(t.Context(), conn, tables); err != nil {
		t.Fatalf("load the awkward database: %v", err)
	}
}

func load(ctx context.Context, conn *pgx.Conn, tables int) error {
	const perTransaction = 100
	script := []string{"SET allow_in_place_tablespaces = on", "CREATE TABLESPACE cold LOCATION ''", "RESET allow_in_place_tablespaces", schema}
	for first := 1; first <= tables; first += perTransaction {
		script = append(script, fmt.Sprintf(`DO $$ BEGIN FOR i IN %d..%d LOOP
			EXECUTE format('CREATE TABLE small.t%%s (id serial PRIMARY KEY)', i); EXECUTE format('INSERT INTO small.t%%s DEFAULT VALUES', i); END LOOP; END $$`,
			first, min(first+perTransaction-1, tables)))
	}
	for _, sql := range script {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return err
		}
	}
	return nil
}

// Rows changes rows of the tables that have keys, so that a repair or an undo can take it back. It draws from each
// of their sequences, so it fails where one of them repeats a value.
const Rows = `INSERT INTO shops (name, lat, lon) VALUES ('Crêperie', 48.1, -1.7);
	UPDATE shops SET name = name || 'é' WHERE id = 1;
	INSERT INTO events (day) VALUES ('2030-02-01');
	INSERT INTO queue (body) VALUES ('next');
	INSERT INTO small.t1 DEFAULT VALUES;
	SET LOCAL ROLE "Tenant A";
	INSERT INTO "Tenant A"."it's; odd" ("Amount") VALUES (7);
	UPDATE "Tenant A"."it's; odd" SET "Amount" = "Amount" + 1 WHERE "Id" = 1;
	INSERT INTO "Tenant A".private (n) VALUES (1);
	RESET ROLE`

// Upkeep is one transaction of the database's application: Rows, and what a nightly job does.
const Upkeep = Rows + `;
	SELECT lo_put(4711, 0, 'changed');
	REFRESH MATERIALIZED VIEW CONCURRENTLY northern;
	SET LOCAL ROLE "Tenant A";
	REFRESH MATERIALIZED VIEW CONCURRENTLY "Tenant A".totals;
	INSERT INTO "Tenant A".cache VALUES (1);
	INSERT INTO "Tenant A".words VALUES ('Next');
	RESET ROLE`

// alarm is what the probe in schema.sql writes to the server's log.
var alarm = []byte("LOG:  a superuser runs the tenant's code")

// WatchLogs fails the test at its end if a server whose log matches the pattern has run a function of the tenant
// as a superuser. The function then fails too, but its caller may ignore that.
func WatchLogs(t testing.TB, pattern string) {
	t.Cleanup(func() {
		files, err := filepath.Glob(pattern)
		if err != nil || len(files) == 0 {
			t.Errorf("no log matches %s: %v", pattern, err)
		}
		for _, file := range files {
			log, err := os.ReadFile(file)
			if err != nil {
				t.Error(err)
			}
			if at := bytes.Index(log, alarm); at >= 0 {
				t.Errorf("%s: %.1500s", file, log[at:])
			}
		}
	})
}
