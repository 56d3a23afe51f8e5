package features

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgversion"
)

// Run runs every feature as a subtest, each in a session of its own and in a schema named
// after its number. dsn returns a superuser's URL to the database where it takes writes.
func Run(t *testing.T, dsn func() string) {
	for i, f := range All {
		t.Run(strings.ReplaceAll(f.Name, "`", ""), func(t *testing.T) {
			ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
			defer cancel()
			conn, err := pgx.Connect(ctx, dsn())
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close(ctx)
			run := func(sql string) error {
				_, err := conn.PgConn().Exec(ctx, sql).ReadAll()
				return err
			}
			schema := fmt.Sprintf("features_%02d", i+1)
			statements := append([]string{"CREATE SCHEMA " + schema, "SET search_path = " + schema + ", public"}, f.SQL...)
			for major := pgversion.Oldest; major <= pgversion.Major(conn.PgConn().ParameterStatus("server_version")); major++ {
				statements = append(statements, f.Since[major]...)
			}
			for _, sql := range statements {
				if err := run(sql); err != nil {
					t.Fatalf("%s: %v", sql, err)
				}
			}
			words := f.RefusedBy
			if words == "" {
				words = "cannot replicate"
			}
			for _, sql := range f.Refused {
				if err := run(sql); err == nil || !strings.Contains(err.Error(), words) {
					t.Errorf("%s: got %v, want %q", sql, err, words)
				}
			}
			if f.Way == Refused && len(f.Refused) == 0 {
				t.Error("nothing is refused")
			}
		})
	}
}
