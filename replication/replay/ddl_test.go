package replay

import (
	"fmt"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// A command leaves the plans of exactly those tables that it cannot have changed.
func TestCommandsKeepUntouchedPlans(t *testing.T) {
	p, s := installed(t)
	p.do("CREATE TYPE mood AS ENUM ('calm')", "CREATE TABLE parent (id int)", "CREATE TABLE other (id int PRIMARY KEY)")
	const plain = "CREATE TABLE %[1]s (id serial PRIMARY KEY, n int)"
	for i, tc := range []struct {
		table, command string
		kept           bool
	}{
		{plain, "CREATE TABLE %[1]s_too (id serial PRIMARY KEY)", true},
		{plain, "ALTER TABLE other ADD %[1]s int", true},
		{plain, "CREATE INDEX %[1]s_other ON other (id)", true},
		{plain, "COMMENT ON TABLE other IS '%[1]s'", true},
		{plain, "CREATE SEQUENCE %[1]s_free", true},
		{plain + "; CREATE TABLE %[1]s_too ()", "DROP TABLE %[1]s_too", true},

		{plain, "ALTER TABLE %[1]s ALTER n TYPE text", false},
		{plain, "CREATE UNIQUE INDEX ON %[1]s (n)", false},
		{plain + "; CREATE UNIQUE INDEX %[1]s_n ON %[1]s (n)", "DROP INDEX %[1]s_n", false},
		{plain, "ALTER TABLE %[1]s RENAME TO %[1]s_old; " + plain, false},
		{plain, "CREATE TABLE %[1]s_child () INHERITS (%[1]s)", false},
		{plain, "ALTER TABLE %[1]s_id_seq RENAME TO %[1]s_numbers", false},
		{plain, "ALTER SEQUENCE %[1]s_id_seq MAXVALUE 1000", false},
		{plain, "CREATE SEQUENCE %[1]s_n OWNED BY %[1]s.n", false},
		{plain + "; CREATE SEQUENCE %[1]s_n", "ALTER SEQUENCE %[1]s_n OWNED BY %[1]s.n", false},
		{plain, "CREATE FUNCTION %[1]s() RETURNS int RETURN 1", false},
		{plain, "ALTER TYPE mood ADD VALUE '%[1]s'", false},
		{plain + " INHERITS (parent)", "COMMENT ON TABLE other IS '%[1]s'", false},
		{"CREATE TABLE %[1]s (id int PRIMARY KEY, n int, m mood[])", "COMMENT ON TABLE other IS '%[1]s'", false},
		{plain + "; CREATE INDEX ON %[1]s ((n + 1))", "COMMENT ON TABLE other IS '%[1]s'", false},
	} {
		name := fmt.Sprint("t", i)
		command := fmt.Sprintf(tc.command, name)
		write := func(id int) (*target, string) {
			p.do(fmt.Sprintf("INSERT INTO %s (id, n) VALUES (%d, %[2]d)", name, id))
			p.apply(s, p.transactions())
			return s.plans.targets[[2]string{"public", name}],
				one[string](t, s.conn, "SELECT array_agg(prepare_time)::text FROM pg_prepared_statements WHERE starts_with(statement, $1)", `INSERT INTO "public"."`+name+`"`)
		}
		p.do(fmt.Sprintf(tc.table, name))
		before, preparedBefore := write(1)
		p.do(command)
		p.apply(s, p.transactions())
		after, preparedAfter := write(2)
		if (before == after) != tc.kept || (preparedBefore == preparedAfter) != tc.kept {
			t.Errorf("after %s: the definition was kept: %t, and the statement: %t; want %t", command, before == after, preparedBefore == preparedAfter, tc.kept)
		}
		p.same(name)
	}
	if retries := s.Stats().Retries; retries > 0 {
		t.Errorf("replay has tried %d times again", retries)
	}
}

// Rows that a transaction has written before its command do not cost their table its plan, and the locks of a long
// migration are not read for each of its commands.
func TestPlansWithinMigrations(t *testing.T) {
	p, s := installed(t)
	p.do("CREATE TABLE versions (id int PRIMARY KEY)", "CREATE TABLE other ()", "INSERT INTO versions VALUES (0)")
	p.apply(s, p.transactions())
	for _, commands := range []int{lockListsMax, lockListsMax + 1} {
		before := s.plans.targets[[2]string{"public", "versions"}]
		p.do("BEGIN")
		for i := range commands {
			p.do(fmt.Sprintf("INSERT INTO versions VALUES (%d)", 100*commands+i), fmt.Sprintf("ALTER TABLE other ADD c%d_%d int", commands, i))
		}
		p.do("COMMIT")
		p.apply(s, p.transactions())
		if kept := before == s.plans.targets[[2]string{"public", "versions"}]; kept != (commands <= lockListsMax) {
			t.Errorf("after %d commands the definition was kept: %t", commands, kept)
		}
	}
	p.same("versions")
}

// The locks are not read for each command of a long series without rows, as a restore has it.
func TestUnusedPlansEnd(t *testing.T) {
	p, s := installed(t)
	p.do("CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (0)")
	p.apply(s, p.transactions())
	for i := range unusedMax + 1 {
		p.do(fmt.Sprintf("CREATE TABLE other%d ()", i))
		p.apply(s, p.transactions())
		if kept := len(s.plans.targets) > 0; kept != (i < unusedMax) {
			t.Errorf("after %d commands the definition was kept: %t", i+1, kept)
		}
	}
}

// soundIndexes fails the test unless each B-tree in schema public of the follower has an entry for each of its rows.
func (p *pair) soundIndexes() {
	p.t.Helper()
	postgrestest.Exec(p.t, p.target, `SELECT bt_index_check(c.oid, true) FROM pg_class c
		WHERE c.relkind = 'i' AND c.relnamespace = 'public'::regnamespace AND c.relam = (SELECT oid FROM pg_am WHERE amname = 'btree')`)
}

// TestIndexOnNewColumn: an index that a command builds on its own new column has the leader's value of that column.
func TestIndexOnNewColumn(t *testing.T) {
	p, s := installed(t)
	p.carried(s, "CREATE EXTENSION amcheck")
	for _, index := range []string{"PRIMARY KEY (id, at)", "UNIQUE (id) INCLUDE (at)", "EXCLUDE ((at - '2020-01-01Z') WITH =, id WITH =)"} {
		p.carried(s, "DROP TABLE IF EXISTS prices; CREATE TABLE prices (id int); INSERT INTO prices SELECT generate_series(1, 100)",
			"ALTER TABLE prices ADD at timestamptz NOT NULL DEFAULT CURRENT_TIMESTAMP, ADD "+index)
		p.soundIndexes()
		p.carried(s, "UPDATE prices SET id = -id WHERE id = 7")
	}
}
