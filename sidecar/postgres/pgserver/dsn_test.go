package pgserver

import (
	"testing"

	"github.com/jackc/pgx/v5"
)

func TestWithDatabase(t *testing.T) {
	for _, dsn := range []string{"postgres://postgres@/first?host=/tmp", "host=/tmp user=postgres dbname=first", "host=/tmp user=postgres"} {
		for _, name := range []string{"app", `it's`, `a\b`, `a b`, "a/b?c"} {
			cfg, err := pgx.ParseConfig(WithDatabase(dsn, name))
			if err != nil || cfg.Database != name || cfg.Host != "/tmp" || cfg.User != "postgres" {
				t.Errorf("%s with database %q: %+v, %v", dsn, name, cfg, err)
			}
		}
	}
}
