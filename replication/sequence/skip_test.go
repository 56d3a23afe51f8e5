package sequence

import (
	"os"
	"regexp"
	"testing"

	"github.com/jackc/pgx/v5"
)

func skipValues(t *testing.T, d *database) {
	d.exec("CREATE SCHEMA other", "CREATE SEQUENCE other.stays", "CREATE SEQUENCE unused", `CREATE SEQUENCE "Odd ""name" INCREMENT -5`,
		"CREATE SEQUENCE short MAXVALUE 161", "CREATE SEQUENCE spent", "SELECT setval('spent', 9223372036854775806)",
		"CREATE SEQUENCE wide MINVALUE -9223372036854775808 START -9223372036854775808")
	if err := Skip(t.Context(), d.conn, Schemas{Except: []string{"other"}}, 1000, false); err != nil {
		t.Fatal(err)
	}
	if err := Skip(t.Context(), d.conn, Schemas{}, 1000, true); err != nil { // too short beside clients
		t.Fatal(err)
	}
	for name, want := range map[string]int64{
		"other.stays": 1, "unused": 1002, `"Odd ""name"`: -5006, "short": 12, "spent": 9223372036854775807, "wide": -9223372036854775808 + 1001,
	} {
		if got := d.number("SELECT nextval('" + name + "')"); got != want {
			t.Errorf("%s hands out %d, want %d", name, got, want)
		}
	}
}

// skipAsTheGuideSays runs the query of docs/guides/backups.md#a-new-cluster, and then its results, as psql's \gexec does.
func skipAsTheGuideSays(t *testing.T, d *database) {
	page, err := os.ReadFile("../../docs/guides/backups.md")
	if err != nil {
		t.Fatal(err)
	}
	query := regexp.MustCompile("```sql\n([^`]*setval[^`]*)\\\\gexec\n").FindSubmatch(page)
	if query == nil {
		t.Fatal("the guide has no query that advances sequences")
	}
	d.exec("CREATE SEQUENCE used", "SELECT setval('used', 70)", "CREATE SEQUENCE restarted", "ALTER SEQUENCE restarted RESTART 5000000",
		`CREATE SEQUENCE "Odd ""name" INCREMENT -5`, "CREATE SEQUENCE short MAXVALUE 161",
		"CREATE SEQUENCE wide MINVALUE -9223372036854775808 START -9223372036854775808")
	rows, _ := d.conn.Query(t.Context(), string(query[1])) // CollectRows returns the error
	statements, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		t.Fatal(err)
	}
	d.exec(statements...)
	for name, want := range map[string]int64{
		"used": 1_000_072, "restarted": 6_000_001, `"Odd ""name"`: -5_000_006, "short": 12, "wide": -9223372036854775808 + 1_000_001,
	} {
		if got := d.number("SELECT nextval('" + name + "')"); got != want {
			t.Errorf("%s hands out %d, want %d", name, got, want)
		}
	}
}
