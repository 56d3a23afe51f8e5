package replay

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

// The follower ends with the leader's constraints, without reading a row and without waiting for a reader.
func TestValidationIsNotRepeated(t *testing.T) {
	p, s := installed(t)
	p.carried(s,
		"CREATE TABLE target (id int PRIMARY KEY)", "CREATE TABLE targets (id int PRIMARY KEY) PARTITION BY HASH (id)",
		"CREATE TABLE targets0 PARTITION OF targets FOR VALUES WITH (MODULUS 1, REMAINDER 0)",
		"CREATE TABLE plain (id int PRIMARY KEY, n int)", "CREATE TABLE parent (n int)", `CREATE TABLE "Child" () INHERITS (parent)`,
		"CREATE TABLE parted (n int) PARTITION BY RANGE (n)", "CREATE TABLE part PARTITION OF parted FOR VALUES FROM (0) TO (10)", "CREATE TABLE loose (n int)",
		`INSERT INTO target VALUES (1); INSERT INTO targets VALUES (1); INSERT INTO plain VALUES (1, 1); INSERT INTO parent VALUES (1);
		 INSERT INTO "Child" VALUES (1); INSERT INTO parted VALUES (1); INSERT INTO loose VALUES (11)`,
		`ALTER TABLE plain ADD CONSTRAINT filled CHECK (n IS NOT NULL) NOT VALID, ADD CONSTRAINT untouched CHECK (n > 0) NOT VALID,
		 ADD CONSTRAINT refers FOREIGN KEY (n) REFERENCES target NOT VALID, ADD CONSTRAINT spreads FOREIGN KEY (n) REFERENCES targets NOT VALID`,
		"ALTER TABLE parent ADD CONSTRAINT positive CHECK (n > 0) NOT VALID", "ALTER TABLE parted ADD CONSTRAINT positive CHECK (n > 0) NOT VALID",
		"ALTER TABLE loose ADD CONSTRAINT positive CHECK (n > 0) NOT VALID")

	// This row exists only on the follower, where a scan would refuse it.
	intruder := postgrestest.Connect(t, p.server, p.destDB)
	postgrestest.Exec(t, intruder, "SELECT set_config('quorate.sidecar', 'on', false), pg_replication_origin_create('intruder_"+p.destDB+"')", "SELECT pg_replication_origin_session_setup('intruder_"+p.destDB+"')",
		"SET session_replication_role = replica", "INSERT INTO plain VALUES (2, 2)")
	reader := postgrestest.Connect(t, p.server, p.destDB)
	postgrestest.Exec(t, reader, "BEGIN", "SELECT FROM plain, parent, parted, loose")
	p.do("ALTER TABLE plain VALIDATE CONSTRAINT refers, VALIDATE CONSTRAINT spreads")
	p.apply(s, p.transactions())
	postgrestest.Exec(t, intruder, "DELETE FROM plain WHERE id = 2")

	const scans = "SELECT sum(pg_stat_get_xact_numscans(oid))::int FROM pg_class WHERE relname IN ('plain', 'parent', 'Child', 'part', 'loose')"
	for _, sql := range []string{"plain VALIDATE CONSTRAINT filled", "parent VALIDATE CONSTRAINT positive", "parted VALIDATE CONSTRAINT positive", "loose VALIDATE CONSTRAINT positive"} {
		p.do("ALTER TABLE " + sql)
		ddl := s.cfg.DDL
		s.cfg.DDL = counting(t, ddl, scans)
		p.apply(s, p.transactions())
		s.cfg.DDL = ddl
	}
	if st := s.Stats(); st != (Stats{}) {
		t.Errorf("replay was refused or blocked: %+v", st)
	}
	postgrestest.Exec(t, reader, "COMMIT")
	const valid = `SELECT string_agg(format('%s %s %s', conrelid::regclass, conname, convalidated), ', ' ORDER BY conrelid::regclass::text, conname)
		FROM pg_constraint WHERE connamespace = 'public'::regnamespace AND conparentid = 0`
	p.do("ALTER TABLE plain ALTER n SET NOT NULL", "ALTER TABLE parted ATTACH PARTITION loose FOR VALUES FROM (10) TO (20)",
		"ALTER TABLE parent ADD CONSTRAINT small CHECK (n < 9) NOT VALID, VALIDATE CONSTRAINT small")
	p.apply(s, p.transactions())
	if want, got := one[string](t, p.source, valid), one[string](t, p.target, valid); got != want {
		t.Errorf("the follower has\n%s\nwant\n%s", got, want)
	}
}

// The follower has one name taken that was free on the leader, so it must rename that constraint too.
func TestNewConstraintsReadNoRow(t *testing.T) {
	p, s := installed(t)
	p.carried(s,
		"CREATE TABLE target (id int PRIMARY KEY)", "CREATE TABLE targets (id int PRIMARY KEY) PARTITION BY HASH (id)",
		"CREATE TABLE targets0 PARTITION OF targets FOR VALUES WITH (MODULUS 1, REMAINDER 0)",
		"CREATE TABLE plain (id int PRIMARY KEY, n int)", "CREATE TABLE parent (n int)", `CREATE TABLE "Child" () INHERITS (parent)`,
		"CREATE TABLE parted (n int) PARTITION BY RANGE (n)", "CREATE TABLE part PARTITION OF parted FOR VALUES FROM (0) TO (10)",
		`INSERT INTO target VALUES (1); INSERT INTO targets VALUES (1); INSERT INTO plain VALUES (1, 1); INSERT INTO "Child" VALUES (1); INSERT INTO parted VALUES (1)`,
		`ALTER TABLE "Child" ADD CONSTRAINT violated CHECK (n > 1) NOT VALID`)
	postgrestest.Exec(t, p.target, "SET quorate.bookkeeping = on", "CREATE DOMAIN namesake AS int CONSTRAINT plain_n_check CHECK (true)", "RESET quorate.bookkeeping")

	const scans = "SELECT sum(pg_stat_get_xact_numscans(oid))::int FROM pg_class WHERE relname IN ('plain', 'parent', 'Child', 'part')"
	ddl := s.cfg.DDL
	s.cfg.DDL = counting(t, ddl, scans)
	for _, sql := range []string{
		"ALTER TABLE plain ADD CHECK (n > 0)",
		"BEGIN; ALTER TABLE plain ADD CHECK (n > 1) NOT VALID; ALTER TABLE plain ADD FOREIGN KEY (n) REFERENCES target DEFERRABLE, ADD CONSTRAINT spreads FOREIGN KEY (n) REFERENCES targets; COMMIT",
		"ALTER TABLE parent ADD CHECK (n > 0)", "ALTER TABLE parent ADD CHECK (n > 5) NO INHERIT", "ALTER TABLE parted ADD CHECK (n > 0)",
	} {
		p.do(sql)
		p.apply(s, p.transactions())
	}
	s.cfg.DDL = ddl
	p.carried(s, "ALTER TABLE parted ADD FOREIGN KEY (n) REFERENCES target")
	const valid = `SELECT string_agg(format('%s %s %s %s', conrelid::regclass, CASE conparentid WHEN 0 THEN conname END, pg_get_constraintdef(oid), convalidated), E'\n'
		ORDER BY conrelid::regclass::text, pg_get_constraintdef(oid)) FROM pg_constraint WHERE connamespace = 'public'::regnamespace AND conrelid <> 0`
	if want, got := one[string](t, p.source, valid), one[string](t, p.target, valid); got != want {
		t.Errorf("the follower has\n%s\nwant\n%s", got, want)
	}
}

// counting returns a function for schema changes that fails the test if a counter rises meanwhile.
func counting(t *testing.T, ddl func(context.Context, *pgx.Conn, []byte) error, counter string) func(context.Context, *pgx.Conn, []byte) error {
	return func(ctx context.Context, conn *pgx.Conn, content []byte) error {
		before := one[int](t, conn, counter)
		if err := ddl(ctx, conn, content); err != nil {
			return err
		}
		if after := one[int](t, conn, counter); after != before {
			t.Errorf("%d scans for %s", after-before, catalog.Shown(content))
		}
		return nil
	}
}

// mark_valid follows the parts of a constraint through all levels, also if it is given some of them twice, and marks no other.
func TestMarkValidReachesAllParts(t *testing.T) {
	p, _ := installed(t)
	p.do(`CREATE TABLE target (id int PRIMARY KEY) PARTITION BY LIST (id); CREATE TABLE target1 PARTITION OF target DEFAULT;
		CREATE TABLE tree (a int CONSTRAINT named REFERENCES target, b int CONSTRAINT other REFERENCES target) PARTITION BY LIST (a);
		CREATE TABLE branch PARTITION OF tree DEFAULT PARTITION BY LIST (b); CREATE TABLE leaf PARTITION OF branch DEFAULT`)
	for _, named := range []string{"conrelid = 'tree'::regclass", "conrelid <> 'leaf'::regclass"} {
		p.do("UPDATE pg_constraint SET convalidated = false WHERE contype = 'f' AND connamespace = 'public'::regnamespace",
			"SELECT quorate.mark_valid(array_agg(oid)) FROM pg_constraint WHERE conname = 'named' AND "+named)
		got := one[string](t, p.source, `SELECT string_agg(format('%s%s %s', conrelid::regclass, conkey, confrelid::regclass), ', ' ORDER BY conrelid, confrelid)
			FROM pg_constraint WHERE contype = 'f' AND connamespace = 'public'::regnamespace AND convalidated`)
		if want := "tree{1} target, tree{1} target1, branch{1} target, leaf{1} target"; got != want {
			t.Errorf("%s: valid are %s, want %s", named, got, want)
		}
	}
}
