package capture

import (
	"fmt"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// Each case is decoded after its rollback, with caches that know nothing of the batch's table. So the server cuts the
// batch's first block short.
func TestCutShort(t *testing.T) {
	t.Parallel()
	server := postgrestest.Start(t, withoutAutovacuum)
	tables := []string{"CREATE TABLE staged (id int PRIMARY KEY, note text)", "CREATE TYPE state AS ENUM ('new')", "CREATE TABLE orders (id int, state state)"}
	const (
		firstRow = "INSERT INTO staged VALUES (0, 'x')"
		batch    = "INSERT INTO staged SELECT i, 'x' FROM generate_series(1, 2000) i"
	)

	t.Run("a schema change during a failing batch", func(t *testing.T) {
		for migration, insert := range map[string]string{
			"ALTER TABLE orders ADD COLUMN amount int":       "INSERT INTO orders VALUES (1, 'new', 100)",
			"ALTER TYPE state RENAME VALUE 'new' TO 'fresh'": "INSERT INTO orders VALUES (1, 'fresh')",
		} {
			db := newDatabase(t, server, tables...)
			job := postgrestest.Connect(t, server, db.name)
			postgrestest.Exec(t, job, "BEGIN", "SAVEPOINT batch", firstRow)
			db.exec(migration)
			postgrestest.Exec(t, job, batch, "ROLLBACK TO batch", insert, "COMMIT")
			db.sameAsAtCommit(t, ReasonSchemaChange)
		}
	})
	t.Run("schema changes before and after it", func(t *testing.T) {
		db := newDatabase(t, server, tables...)
		job := postgrestest.Connect(t, server, db.name)
		postgrestest.Exec(t, job, "BEGIN", "SELECT pg_logical_emit_message(true, 'quorate.ddl.test', 'first')")
		db.exec("ALTER TABLE orders ADD COLUMN amount int")
		postgrestest.Exec(t, job, "SAVEPOINT batch", firstRow)
		db.exec("INSERT INTO orders VALUES (0)") // this commit changes no catalog
		postgrestest.Exec(t, job, batch, "ROLLBACK TO batch")
		db.exec("ALTER TABLE orders ADD COLUMN tax int")
		postgrestest.Exec(t, job, "INSERT INTO orders VALUES (1, 'new', 100, 7)", "COMMIT")
		db.sameAsAtCommit(t)
	})

	// message writes one at the very position of the batch's first row, after savepoints that make the server take the row first.
	message := func(db *database, padding string) {
		db.exec(fmt.Sprintf(`DO $$ BEGIN
			PERFORM pg_logical_emit_message(true, 'quorate.ddl.test', 'begun');
			INSERT INTO orders VALUES (1);
			BEGIN INSERT INTO orders VALUES (2); EXCEPTION WHEN unique_violation THEN END;
			PERFORM pg_logical_emit_message(true, 'quorate.ddl.test', 'ordered') %s;
			BEGIN %s; RAISE unique_violation; EXCEPTION WHEN unique_violation THEN END;
		END $$`, padding, batch))
	}
	t.Run("a message before a failing batch", func(t *testing.T) {
		db := newDatabase(t, server, tables...)
		message(db, "")
		db.sameAsAtCommit(t, ReasonMessage)
	})
	t.Run("a message with padding", func(t *testing.T) {
		db := newDatabase(t, server, tables...)
		message(db, ", pg_logical_emit_message(true, 'quorate.local.padding', '')")
		db.sameAsAtCommit(t)
	})
	t.Run("a message of another transaction", func(t *testing.T) {
		db := newDatabase(t, server, tables...)
		job, other := postgrestest.Connect(t, server, db.name), postgrestest.Connect(t, server, db.name)
		postgrestest.Exec(t, job, "BEGIN", "INSERT INTO orders VALUES (1)", "SAVEPOINT batch")
		postgrestest.Exec(t, other, "BEGIN", "SELECT pg_logical_emit_message(true, 'quorate.ddl.test', 'other')")
		postgrestest.Exec(t, job, batch, "ROLLBACK TO batch", "COMMIT")
		postgrestest.Exec(t, other, "COMMIT")
		db.sameAsAtCommit(t)
	})
	// Upserts make the server write blocks to its files, and then it does not report every rollback.
	t.Run("upserts in batches of which some fail", func(t *testing.T) {
		db := newDatabase(t, server, tables...)
		job := postgrestest.Connect(t, server, db.name)
		postgrestest.Exec(t, job, "BEGIN")
		for n := range 12 {
			postgrestest.Exec(t, job, "SAVEPOINT batch", fmt.Sprintf(`INSERT INTO staged SELECT i, repeat('x', 20 + (hashint4(i) & 127))
				FROM generate_series(%d, %d) i ON CONFLICT (id) DO UPDATE SET note = excluded.note`, 900*n, 900*n+999))
			if n%3 == 2 {
				postgrestest.Exec(t, job, "ROLLBACK TO batch")
			}
			postgrestest.Exec(t, job, "RELEASE batch")
		}
		postgrestest.Exec(t, job, "COMMIT")
		db.sameAsAtCommit(t)
	})
}
