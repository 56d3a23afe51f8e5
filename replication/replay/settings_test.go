package replay

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/sqltext"
	"quorate/test/skip"
)

// TestEverySettingOfTextIsPinned checks every setting of a session that concerns
// formats, locales and the reading of SQL: replay must set it, or the test must list it
// as harmless. A new major version may add settings.
func TestEverySettingOfTextIsPinned(t *testing.T) {
	conn := postgrestest.Connect(t, shared.Server(t), "postgres")
	rows, err := conn.Query(t.Context(), `SELECT name FROM pg_settings WHERE context IN ('user', 'superuser')
		AND (category IN (SELECT category FROM pg_settings WHERE name IN ('DateStyle', 'array_nulls', 'transform_null_equals')) OR name ~ '^(xml|bytea|date|interval|extra_float)')`)
	if err != nil {
		t.Fatal(err)
	}
	names, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil || len(names) < 15 {
		t.Fatalf("settings %q, %v", names, err)
	}
	harmless := []string{"default_text_search_config", "lc_messages", "icu_validation_level", "escape_string_warning", "lo_compat_privileges",
		"synchronize_seqscans", "allow_alter_system"}
	for _, name := range names {
		if _, pinned := sqltext.TextFormSettings()[name]; !pinned && !slices.Contains(harmless, name) {
			t.Errorf("%s is neither pinned nor known to be harmless", name)
		}
	}
}

// TestSettingsOfTheDatabase replays into a database whose own settings make it read
// text differently.
func TestSettingsOfTheDatabase(t *testing.T) {
	p := newPair(t)
	p.both(`CREATE TABLE v (id int PRIMARY KEY, a text[], d date, ts timestamptz, iv interval, x xml, r regclass, f float8, b bytea)`)
	for _, set := range []string{"array_nulls = off", "DateStyle = 'German, DMY'", "TimeZone = 'Asia/Kathmandu'", "IntervalStyle = 'sql_standard'",
		"xmloption = document", "backslash_quote = off", "standard_conforming_strings = off", "search_path = nowhere", "bytea_output = escape", "client_encoding = LATIN1"} {
		_, err := p.target.Exec(t.Context(), "ALTER DATABASE "+p.destDB+" SET "+set)
		var refused *pgconn.PgError
		if errors.As(err, &refused) && refused.Code == "0A000" {
			continue // since PostgreSQL 19 standard_conforming_strings is always on
		}
		if err != nil {
			t.Fatalf("%s: %v", set, err)
		}
	}
	p.do(`INSERT INTO v SELECT g, '{NULL,"NULL",\\}', '2001-02-03', '0044-03-15 12:00+01 BC', '-1 mon +2 days -03:00', 'text <a/>', 'v', 0.1 + 0.2, '\x5c27' FROM generate_series(1, 3) g`,
		`INSERT INTO v (id) VALUES (4), (5)`, `UPDATE v SET x = NULL WHERE id = 2`)
	s := p.connect()
	p.apply(s, p.transactions())
	p.same("v")
}

// The scripts of some extensions add a schema to the default search_path. It must be the
// database's own, while replay looks in pg_catalog only.
func TestDefaultSearchPath(t *testing.T) {
	p := newPair(t)
	postgrestest.Exec(t, p.target, "ALTER DATABASE "+p.destDB+" SET search_path = shop, public")
	var now, byDefault string
	if err := p.connect().conn.QueryRow(t.Context(), "SELECT setting, reset_val FROM pg_settings WHERE name = 'search_path'").Scan(&now, &byDefault); err != nil {
		t.Fatal(err)
	}
	if now != "pg_catalog" || byDefault != "shop, public" {
		t.Errorf("search_path is %q, by default %q", now, byDefault)
	}
}

// TestMoneyAcrossLocales: the locale decides how a value of type money is written and
// read. Here, "9.99" in one locale means 999 in the other.
func TestMoneyAcrossLocales(t *testing.T) {
	dir := t.TempDir()
	for parent := dir; len(parent) > len(os.TempDir()); parent = filepath.Dir(parent) {
		if err := os.Chmod(parent, 0o755); err != nil { // the server runs as another user
			t.Fatal(err)
		}
	}
	if out, err := exec.Command("localedef", "-i", "es_CL", "-f", "UTF-8", filepath.Join(dir, "es_CL.UTF-8")).CombinedOutput(); err != nil {
		skip.Because(t, skip.NoProgram, "localedef (Debian: apt-get install locales): %v: %s", err, out)
	}
	t.Setenv("LOCPATH", dir)
	p := newPairIn(t, postgrestest.Start(t, nil))
	p.both(`CREATE TABLE price (id int PRIMARY KEY, m money, a money[])`)
	postgrestest.Exec(t, p.target, "ALTER DATABASE "+p.destDB+" SET lc_monetary = 'es_CL.UTF-8'")
	there := postgrestest.Connect(t, p.server, p.destDB)
	if shown := one[string](t, there, "SELECT '1234'::money::text"); !strings.Contains(shown, "1.234") {
		t.Fatalf("money of the other locale is %q", shown)
	}
	p.do(`INSERT INTO price VALUES (1, 9.99, '{1234567.89,NULL}'), (2, '-92233720368547758.08', '{0.01}')`, `UPDATE price SET m = m * 2 WHERE id = 1`)
	s := p.connect()
	p.apply(s, p.transactions())
	p.same("price")
}
