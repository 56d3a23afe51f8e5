package replay

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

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

// A schema change reads no more of the catalogs after many tables than after a few, although its session
// has planned its queries while the catalogs were small.
func TestSchemaChangesReadNoWholeCatalog(t *testing.T) {
	const first, between = 3, 60
	p, s := installedAt(t, catalog.LevelUnfinished)
	var leader, follower [2]catalogReads
	replayed, commands := 0, strings.Split(dumpedTable, ";")
	measured := func(table int) int { // the place in leader and follower, or -1
		return map[int]int{first: 1, first + between: 2}[table] - 1
	}
	for i := range leader {
		leader[i], follower[i] = catalogReads{}, catalogReads{}
	}
	s.cfg.DDL = func(ctx context.Context, conn *pgx.Conn, content []byte) error {
		work := func() error { return catalog.ReplayDDL(ctx, conn, content) }
		replayed++
		if at := measured((replayed - 1) / len(commands)); at >= 0 {
			return follower[at].during(ctx, conn, work)
		}
		return work()
	}
	p.do("BEGIN") // in which no statistics are gathered
	for table := range first + between + 1 {
		create := func() error {
			for _, sql := range commands {
				p.do(strings.NewReplacer(" T ", fmt.Sprintf(" t%d ", table), "T_", fmt.Sprintf("t%d_", table), "T.", fmt.Sprintf("t%d.", table)).Replace(sql))
			}
			return nil
		}
		if at := measured(table); at < 0 {
			_ = create()
		} else if err := leader[at].during(t.Context(), p.source, create); err != nil {
			t.Fatal(err)
		}
	}
	p.do("COMMIT")
	p.apply(s, p.transactions())
	for who, reads := range map[string][2]catalogReads{"leader": leader, "follower": follower} {
		if reads[0]["pg_class"] == 0 || reads[1]["pg_class"] == 0 {
			t.Errorf("nothing was counted on the %s: %v", who, reads)
		}
		for name, early := range reads[0] {
			if late := reads[1][name]; late-early >= between {
				t.Errorf("the %s reads %d rows of %s for a table, and %d after %d further tables", who, early, name, late, between)
			}
		}
	}
}
