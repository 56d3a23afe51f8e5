package replay

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

// dumpedTable is how pg_dump writes a table with a serial key and a second index.
const dumpedTable = `CREATE TABLE T (id bigint NOT NULL, name text DEFAULT '');
ALTER TABLE T OWNER TO postgres;
CREATE SEQUENCE T_seq;
ALTER SEQUENCE T_seq OWNED BY T.id;
ALTER TABLE ONLY T ALTER id SET DEFAULT nextval('T_seq');
ALTER TABLE ONLY T ADD CONSTRAINT T_key PRIMARY KEY (id);
CREATE INDEX T_name ON T (name)`

// catalogReads is the number of rows that a session has read from each catalog that grows with the tables.
type catalogReads map[string]int64

// during adds what conn reads while work runs. The server counts that only within a transaction.
func (r catalogReads) during(ctx context.Context, conn *pgx.Conn, work func() error) error {
	add := func(sign int64) error {
		rows, _ := conn.Query(ctx, `SELECT c::text, pg_stat_get_xact_tuples_returned(c) + pg_stat_get_xact_tuples_fetched(c)
			+ (SELECT sum(pg_stat_get_xact_tuples_returned(i.indexrelid)) FROM pg_index i WHERE i.indrelid = c)::bigint
			FROM unnest('{pg_class,pg_attribute,pg_attrdef,pg_constraint,pg_depend,pg_sequence,pg_trigger,pg_type}'::regclass[]) c`)
		var name string
		var n int64
		_, err := pgx.ForEachRow(rows, []any{&name, &n}, func() error { r[name] += sign * n; return nil })
		return err
	}
	if err := add(-1); err != nil {
		return err
	}
	if err := work(); err != nil {
		return err
	}
	return add(1)
}

// least returns the lowest count of a catalog. Work of other sessions can empty a session's caches, which adds to one.
func least(samples []catalogReads, name string) int64 {
	return slices.MinFunc(samples, func(a, b catalogReads) int { return cmp.Compare(a[name], b[name]) })[name]
}

// holdOffAutovacuum keeps autovacuum from the tables of a database until the test ends. Each table that it processes has
// sessions plan their queries again, and planning reads the catalogs.
func holdOffAutovacuum(t *testing.T, p *pair, database string, withShared bool) {
	postgrestest.Exec(t, postgrestest.Connect(t, p.server, database), "BEGIN READ WRITE", fmt.Sprintf(`DO $$BEGIN
		EXECUTE (SELECT format('LOCK %%s IN SHARE UPDATE EXCLUSIVE MODE', string_agg(oid::regclass::text, ', ' ORDER BY oid))
			FROM pg_class WHERE relkind = 'r' AND (%t OR NOT relisshared)); END$$`, withShared))
}

// passWrapOfOIDs uses up the last OIDs of a worn server. Once they have wrapped, the newest objects are looked for in two
// ranges, which adds a fixed number of rows to each command.
func passWrapOfOIDs(t *testing.T, p *pair) {
	postgrestest.Exec(t, postgrestest.Connect(t, p.server, "postgres"), "BEGIN", "DO $$BEGIN WHILE lo_create(0) > 4294950000::oid LOOP END LOOP; END$$", "ROLLBACK")
}

// A schema change reads no more of the catalogs after many tables than after a few, although its session
// has planned its queries while the catalogs were small.
func TestSchemaChangesReadNoWholeCatalog(t *testing.T) {
	const first, between, samples = 3, 60, 3
	const tables = first + between + samples
	p, s := installed(t)
	passWrapOfOIDs(t, p)
	holdOffAutovacuum(t, p, p.sourceDB, true)
	holdOffAutovacuum(t, p, p.destDB, false) // the first call has locked the catalogs that all databases share
	var leader, follower [tables]catalogReads
	for i := range tables {
		leader[i], follower[i] = catalogReads{}, catalogReads{}
	}
	replayed, commands := 0, strings.Split(dumpedTable, ";")
	s.cfg.DDL = func(ctx context.Context, conn *pgx.Conn, content []byte) error {
		table := replayed / len(commands)
		replayed++
		return follower[table].during(ctx, conn, func() error { return catalog.ReplayDDL(ctx, conn, content) })
	}
	p.do("BEGIN")
	for table := range tables {
		err := leader[table].during(t.Context(), p.source, func() error {
			for _, sql := range commands {
				p.do(strings.NewReplacer(" T ", fmt.Sprintf(" t%d ", table), "T_", fmt.Sprintf("t%d_", table), "T.", fmt.Sprintf("t%d.", table)).Replace(sql))
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	p.do("COMMIT")
	p.apply(s, p.transactions())
	for who, reads := range map[string][tables]catalogReads{"leader": leader, "follower": follower} {
		few, many := reads[first:first+samples], reads[first+between:]
		if least(few, "pg_class") == 0 || least(many, "pg_class") == 0 {
			t.Errorf("nothing was counted on the %s: %v, %v", who, few, many)
		}
		for name := range few[0] {
			if early, late := least(few, name), least(many, name); late-early >= between {
				t.Errorf("the %s reads %d rows of %s for a table, and %d after %d further tables", who, early, name, late, between)
			}
		}
	}
}
