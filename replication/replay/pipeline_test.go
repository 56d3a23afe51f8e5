package replay

import (
	"context"
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
)

// The queries of the catalogs are planned once, however many schema changes lie between the rows.
func TestStandingStatementsOutlastSchemaChanges(t *testing.T) {
	p, s := installed(t)
	p.do("CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
	p.apply(s, p.transactions())
	const standing = "SELECT array_agg(prepare_time ORDER BY name)::text FROM pg_prepared_statements WHERE NOT starts_with(name, 'replay_')"
	want := one[string](t, s.conn, standing)
	p.do("ALTER TABLE t ALTER id TYPE text", "INSERT INTO t VALUES ('two')")
	p.apply(s, p.transactions())
	if got := one[string](t, s.conn, standing); got != want {
		t.Errorf("the statements were prepared at %s, and again at %s", want, got)
	}
}

// Replay relies on no prepared statement that the code of a command has touched.
func TestCommandChangesPreparedStatements(t *testing.T) {
	p, s := installed(t)
	p.do("CREATE TABLE t (id int PRIMARY KEY)", "CREATE TABLE other ()", "INSERT INTO t VALUES (-1)")
	p.apply(s, p.transactions())
	for i, code := range []string{
		"DEALLOCATE ALL",
		"PREPARE own AS SELECT",
		`DO $$ DECLARE n text; BEGIN FOR n IN SELECT name FROM pg_prepared_statements LOOP
			EXECUTE format('DEALLOCATE %1$I; PREPARE %1$I AS SELECT', n); END LOOP; END $$`,
		`DO $$ DECLARE n text; BEGIN FOR n IN SELECT name FROM pg_prepared_statements WHERE starts_with(name, 'replay_') LOOP
			EXECUTE format('DEALLOCATE %I', n); END LOOP; END $$`,
	} {
		s.cfg.DDL = func(ctx context.Context, conn *pgx.Conn, content []byte) error {
			if _, err := conn.Exec(ctx, code); err != nil {
				return err
			}
			return catalog.ReplayDDL(ctx, conn, content)
		}
		p.do("COMMENT ON TABLE other IS 'changed'", fmt.Sprintf("INSERT INTO t VALUES (%d)", i))
		p.apply(s, p.transactions())
		if left := one[int](t, s.conn, "SELECT count(*) FROM pg_prepared_statements WHERE from_sql"); left > 0 || s.Stats().Retries > 0 {
			t.Errorf("after %s: %d of its statements are left, and replay has tried %d times again", code, left, s.Stats().Retries)
		}
	}
}
