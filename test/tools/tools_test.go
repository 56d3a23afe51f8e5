package tools

import (
	"context"
	"embed"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/golang-migrate/migrate/v4"
	_ "github.com/golang-migrate/migrate/v4/database/pgx/v5"
	"github.com/golang-migrate/migrate/v4/source/iofs"

	"quorate/test/cluster"
	"quorate/test/skip"
)

//go:embed migrations/*.sql
var migrations embed.FS

// equalWithin is the time within which the followers must have applied a tool's
// changes.
const equalWithin = 30 * time.Second

func wantEqual(t *testing.T, c *cluster.Cluster) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	if err := c.Differences(ctx, equalWithin); err != nil {
		t.Fatal(err)
	}
}

func TestTools(t *testing.T) {
	c := cluster.Start(t, cluster.Options{Regions: 3})
	t.Run("golang-migrate", func(t *testing.T) { golangMigrate(t, c) })
	t.Run("pg_dump and psql", func(t *testing.T) { dumpAndRestore(t, c) })
	for _, mapper := range []string{"knex", "sequelize", "typeorm"} {
		t.Run(mapper, func(t *testing.T) {
			cmd := exec.Command("node", "orm.mjs", mapper, c.DSN(c.Leader()))
			cmd.Dir = nodePackages(t)
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Fatalf("%v\n%s", err, out)
			}
			wantEqual(t, c)
		})
	}
}

func golangMigrate(t *testing.T, c *cluster.Cluster) {
	files, err := iofs.New(migrations, "migrations")
	if err != nil {
		t.Fatal(err)
	}
	m, err := migrate.NewWithSourceInstance("iofs", files, strings.Replace(c.DSN(c.Leader()), "postgres://", "pgx5://", 1))
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	for _, step := range []struct {
		name string
		run  func() error
	}{{"up", m.Up}, {"down", m.Down}, {"up again", m.Up}} {
		if err := step.run(); err != nil {
			t.Fatalf("%s: %v", step.name, err)
		}
		wantEqual(t, c)
	}
}

// dumpAndRestore copies a database with extensions from another server into the
// replicated one.
func dumpAndRestore(t *testing.T, c *cluster.Cluster) {
	leader := c.DSN(c.Leader())
	psql := func(dsn string, args ...string) {
		t.Helper()
		if out, err := exec.Command("psql", append([]string{dsn, "-Xq", "-v", "ON_ERROR_STOP=1"}, args...)...).CombinedOutput(); err != nil {
			t.Fatalf("psql %s: %v\n%s", strings.Join(args, " "), err, out)
		}
	}
	psql(leader, "-c", "CREATE SCHEMA dumped", "-c", "CREATE EXTENSION hstore SCHEMA dumped", "-c", "CREATE EXTENSION citext SCHEMA dumped", "-c", "CREATE EXTENSION pg_trgm SCHEMA dumped",
		"-c", `CREATE TABLE dumped.item (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name dumped.citext UNIQUE, tags dumped.hstore, body text,
			words tsvector GENERATED ALWAYS AS (to_tsvector('english', coalesce(body, ''))) STORED)`,
		"-c", "CREATE INDEX ON dumped.item USING gin (body dumped.gin_trgm_ops)", "-c", "CREATE INDEX ON dumped.item USING gin (words)",
		"-c", "INSERT INTO dumped.item (name, tags, body) SELECT 'Item ' || g, 'a=>1, b=>NULL', repeat('some words ', g) FROM generate_series(1, 200) g")
	file := filepath.Join(t.TempDir(), "dump.sql")
	if out, err := exec.Command("pg_dump", "-n", "dumped", "-e", "hstore", "-e", "citext", "-e", "pg_trgm", "-f", file, leader).CombinedOutput(); err != nil {
		t.Fatalf("pg_dump: %v\n%s", err, out)
	}
	psql(leader, "-c", "DROP SCHEMA dumped CASCADE")
	psql(leader, "-f", file)
	wantEqual(t, c)
}

// nodePackages installs what orm.mjs needs, once for the checkout.
func nodePackages(t *testing.T) string {
	t.Helper()
	if _, err := exec.LookPath("npm"); err != nil {
		skip.Because(t, skip.NoProgram, "npm (Debian, Ubuntu: apt-get install npm)")
	}
	dir, err := filepath.Abs("node")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(dir, "node_modules", ".package-lock.json")); errors.Is(err, os.ErrNotExist) {
		cmd := exec.Command("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund")
		cmd.Dir = dir
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("npm ci: %v\n%s", err, out)
		}
	}
	return dir
}
