package chaos

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
)

const alteredTables = 2

// ddl has several sessions add objects to the same few tables, change and drop them, and write rows in between.
// An object must exist if the stamp of its creation is there, and none of a transaction that drops it.
type ddl struct {
	run *run

	mu      sync.Mutex
	objects []*schemaObject
	living  []*schemaObject // those that were acknowledged, and that nobody has tried to drop
}

// objectKind has the statements for an object. %[1]s is its table, and %[2]s its name.
type objectKind struct{ create, change, drop string }

var objectKinds = []objectKind{
	{`ALTER TABLE %[1]s ADD %[2]s int DEFAULT 1`, `ALTER TABLE %[1]s ALTER %[2]s TYPE bigint USING %[2]s + n`, `ALTER TABLE %[1]s DROP %[2]s`},
	{`ALTER TABLE %[1]s ADD %[2]s float8 DEFAULT random()`, `GRANT UPDATE (%[2]s) ON %[1]s TO PUBLIC`, `ALTER TABLE %[1]s DROP %[2]s`},
	{`ALTER TABLE %[1]s ADD CONSTRAINT %[2]s CHECK (n >= 0) NOT VALID`, `ALTER TABLE %[1]s VALIDATE CONSTRAINT %[2]s`, `ALTER TABLE %[1]s DROP CONSTRAINT %[2]s`},
	{`CREATE POLICY %[2]s ON %[1]s USING (n > 0)`, `ALTER POLICY %[2]s ON %[1]s USING (n > 1)`, `DROP POLICY %[2]s ON %[1]s`},
	{`CREATE INDEX %[2]s ON %[1]s (n)`, `COMMENT ON INDEX altered.%[2]s IS 'changed'`, `DROP INDEX altered.%[2]s`},
	{`CREATE VIEW altered.%[2]s AS SELECT id FROM %[1]s`, `GRANT SELECT ON ALL TABLES IN SCHEMA altered TO PUBLIC; COMMENT ON VIEW altered.%[2]s IS 'changed'`, `DROP VIEW altered.%[2]s`},
	{`CREATE TABLE altered.%[2]s AS SELECT id, n FROM %[1]s`, `UPDATE altered.%[2]s SET n = n + 1`, `DROP TABLE altered.%[2]s`},
	{`CREATE MATERIALIZED VIEW altered.%[2]s AS SELECT id, n FROM %[1]s`, `REFRESH MATERIALIZED VIEW altered.%[2]s`, `DROP MATERIALIZED VIEW altered.%[2]s`},
	{`CREATE TYPE altered.%[2]s AS ENUM ('a')`, `ALTER TYPE altered.%[2]s ADD VALUE IF NOT EXISTS 'b'`, `DROP TYPE altered.%[2]s`},
	{`CREATE FUNCTION altered.%[2]s() RETURNS bigint RETURN (SELECT count(*) FROM %[1]s)`, `REVOKE ALL ON FUNCTION altered.%[2]s FROM PUBLIC`, `DROP FUNCTION altered.%[2]s`},
}

type schemaObject struct {
	kind    objectKind
	table   string
	created *stamp
	dropped *stamp // nil: nobody has tried
}

func (o *schemaObject) name() string { return fmt.Sprint("o_", o.created.value) }

func (w *ddl) expected() []string { return []string{"schema changes"} }

func (w *ddl) schema() []string    { return nil }
func (w *ddl) clients() int        { return 2 }
func (w *ddl) gatewayClients() int { return 1 }

func (w *ddl) unpublished() []string {
	sql := []string{`CREATE SCHEMA altered`}
	for n := range alteredTables {
		sql = append(sql, fmt.Sprintf(`CREATE TABLE altered.shared_%d (id int PRIMARY KEY, n int NOT NULL)`, n))
	}
	return sql
}

func (w *ddl) reset() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.objects, w.living = nil, nil
	return append([]string{`DROP SCHEMA altered CASCADE`}, w.unpublished()...)
}

func (w *ddl) step(ctx context.Context, c *client) {
	c.collides = true // two sessions may insert the same row of a catalog
	s := w.run.stamps.next()
	o := &schemaObject{kind: objectKinds[c.rng.IntN(len(objectKinds))], table: fmt.Sprint("altered.shared_", c.rng.IntN(alteredTables)), created: s}
	sql := o.kind.create
	w.mu.Lock()
	if len(w.living) == 0 || c.rng.IntN(2) == 0 {
		w.objects = append(w.objects, o)
	} else {
		i := len(w.living) - 1 - c.rng.IntN(min(3, len(w.living)))
		o = w.living[i]
		if sql = o.kind.change; c.rng.IntN(3) == 0 {
			sql, o.dropped, w.living = o.kind.drop, s, slices.Delete(w.living, i, i+1)
		}
	}
	w.mu.Unlock()
	row := fmt.Sprintf(`INSERT INTO %s AS t (id, n) VALUES (%d, 0) ON CONFLICT (id) DO UPDATE SET n = t.n + 1`, o.table, c.rng.IntN(20))
	order := [...]string{sql + "; " + row, row + "; " + sql, sql}[c.rng.IntN(3)]
	w.run.stamps.transact(ctx, c, s, "schema changes", statements(order, o.table, o.name()))
	if o.created == s && s.outcome == acknowledged {
		w.mu.Lock()
		w.living = append(w.living, o)
		w.mu.Unlock()
	}
	c.rest(ctx, 1200*time.Millisecond)
}

func (w *ddl) check(ctx context.Context, r *run, conn *pgx.Conn) error {
	var names []string
	if err := conn.QueryRow(ctx, `SELECT ARRAY(SELECT name::text FROM (
		SELECT attname FROM pg_attribute UNION SELECT conname FROM pg_constraint UNION SELECT polname FROM pg_policy
		UNION SELECT relname FROM pg_class UNION SELECT typname FROM pg_type UNION SELECT proname FROM pg_proc) o (name) WHERE name ~ '^o_[0-9]+$')`).Scan(&names); err != nil {
		return err
	}
	for _, o := range w.objects {
		want := o.created.there && (o.dropped == nil || !o.dropped.there)
		if exists := slices.Contains(names, o.name()); exists != want {
			r.violate("the object of %q exists: %t, and by the stamps of the transactions that create and drop it: %t", fmt.Sprintf(o.kind.create, o.table, o.name()), exists, want)
		}
	}
	return nil
}
