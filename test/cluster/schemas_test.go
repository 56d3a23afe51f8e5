package cluster

import (
	"bytes"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/test/checkout"
)

// The SQL of docs/guides/installation.md gives each role of the page's database.yml what it would
// have with a database of its own: tables under the same names as the others', its own dump, and no way into theirs.
func schemaForEachApplication(t *testing.T, c *Cluster) {
	root, err := checkout.Root()
	if err != nil {
		t.Fatal(err)
	}
	page, err := os.ReadFile(filepath.Join(root, "docs/guides/installation.md"))
	if err != nil {
		t.Fatal(err)
	}
	script := regexp.MustCompile("(?s)```sql\n(.*?)```").FindSubmatch(page)
	entries := regexp.MustCompile(`username: (\w+)\n\s+schema_search_path: (\w+)`).FindAllSubmatch(page, -1)
	if script == nil || len(entries) != 4 {
		t.Fatalf("the page has no SQL, or %d entries of database.yml instead of 4", len(entries))
	}
	leader := c.Leader()
	c.Exec(leader, string(script[1]))
	for _, entry := range entries {
		c.Exec(leader, "ALTER ROLE "+string(entry[1])+" PASSWORD 'secret'")
	}
	c.AwaitEqual()
	for i, entry := range entries {
		role, schema, other := string(entry[1]), string(entry[2]), string(entries[(i+1)%len(entries)][2])
		dsn, err := url.Parse(c.GatewayAt(c.other(leader), "gateway", ""))
		if err != nil {
			t.Fatal(err)
		}
		dsn.User = url.UserPassword(role, "secret")
		conn, err := pgx.Connect(t.Context(), dsn.String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(t.Context())
		must(t, conn, "CREATE TABLE schema_migrations (version text PRIMARY KEY)", "INSERT INTO schema_migrations VALUES ('of ' || current_schema)")
		for _, sql := range []string{"TABLE " + other + ".schema_migrations", "CREATE TABLE " + other + ".intruder ()"} {
			if _, err := conn.Exec(t.Context(), sql); sqlState(err) != "42501" {
				t.Errorf("%s as %s: %v", sql, role, err)
			}
		}
		dump, err := exec.CommandContext(t.Context(), "pg_dump", "-n", schema, dsn.String()).CombinedOutput()
		if err != nil || !bytes.Contains(dump, []byte("\nof "+schema+"\n")) || bytes.Count(dump, []byte("CREATE TABLE")) != 1 {
			t.Errorf("the dump of %s is not that of its one table: %v\n%s", role, err, dump)
		}
	}
	c.AwaitEqual()
	for _, entry := range entries {
		c.Exec(leader, "DROP OWNED BY "+string(entry[1]), "DROP ROLE "+string(entry[1]))
	}
}
