package replay

import (
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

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
