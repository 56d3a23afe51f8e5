package replay

import (
	"context"
	"errors"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// repair undoes some transactions and replays others, with the rows that the source has now.
func (p *pair) repair(s *Session, undo, log []Transaction) error {
	p.t.Helper()
	ctx := p.t.Context()
	postgrestest.Exec(p.t, p.capture, "BEGIN ISOLATION LEVEL REPEATABLE READ")
	defer postgrestest.Exec(p.t, p.capture, "ROLLBACK")
	var snapshot string
	if err := p.capture.QueryRow(ctx, "SELECT pg_export_snapshot()").Scan(&snapshot); err != nil {
		p.t.Fatal(err)
	}
	rows, err := ConnectRows(ctx, p.server.DSN(p.sourceDB), snapshot)
	if err != nil {
		p.t.Fatal(err)
	}
	defer rows.Close()
	_, err = s.Repair(ctx, Repair{
		Undo: undo, Slot: p.slot, RowsMax: 100, Rows: rows.Copy,
		Log: func(yield func(*Transaction) error) error {
			for i := range log {
				if err := yield(&log[i]); err != nil {
					return err
				}
			}
			return nil
		},
		Record: func(context.Context, *pgx.Conn) error { return nil },
	})
	return err
}

// TestRepairUnderRowSecurity: a repair deletes, replays and restores rows that their owner may not
// touch, and still runs the owner's function as that owner.
func TestRepairUnderRowSecurity(t *testing.T) {
	p, s := newInstalledPair(t)
	owner := "owner_" + p.sourceDB
	p.do(`CREATE ROLE `+owner, `CREATE SCHEMA app AUTHORIZATION `+owner, `SET ROLE `+owner,
		`CREATE FUNCTION app.modest(n int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS $$
		 BEGIN ASSERT current_database() = '`+p.sourceDB+`' OR current_user = '`+owner+`'; RETURN n; END $$`,
		`CREATE TABLE app.undone (id int PRIMARY KEY, n int)`, `CREATE INDEX ON app.undone (app.modest(n))`,
		`CREATE TABLE app.logged (LIKE app.undone INCLUDING ALL)`, `INSERT INTO app.undone VALUES (1, 1), (2, 2)`, `RESET ROLE`)
	p.apply(s, p.transactions())
	p.do(`ALTER TABLE app.undone ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY`,
		`ALTER TABLE app.logged ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY`, `REVOKE ALL ON app.logged FROM `+owner)
	p.apply(s, p.transactions())
	p.do(`UPDATE app.undone SET n = 7 WHERE id = 1`, `DELETE FROM app.undone WHERE id = 2`)
	undo := p.transactions()
	p.do(`INSERT INTO app.logged VALUES (1, 1)`, `INSERT INTO app.undone VALUES (3, 3)`)
	if err := p.repair(s, undo, p.transactions()); err != nil {
		t.Fatal(err)
	}
	var forced bool
	err := p.target.QueryRow(t.Context(), `SELECT bool_and(relforcerowsecurity) AND NOT has_table_privilege($1, 'app.logged', 'INSERT')
		FROM pg_class WHERE relnamespace = 'app'::regnamespace AND relkind = 'r'`, owner).Scan(&forced)
	if err != nil || !forced {
		t.Errorf("the owner has kept a right that was lent: %v", err)
	}
	p.same("app.undone")
	p.same("app.logged")
}

// TestRepairMeetsASchemaChange: rows that do not fit the tables because of a schema change are no conflict.
func TestRepairMeetsASchemaChange(t *testing.T) {
	for name, tc := range map[string]struct{ undo, log []string }{
		"rows that precede their table in the log": {[]string{"INSERT INTO t VALUES (1, 1)"}, []string{"CREATE TABLE made AS SELECT 1 AS id"}},
		"rows to undo in a table that is gone":     {[]string{"INSERT INTO t VALUES (1, 1)", "DROP TABLE t"}, nil},
		"rows to undo with a column that is gone":  {[]string{"INSERT INTO t VALUES (1, 1)", "ALTER TABLE t DROP n"}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			p, s := newInstalledPair(t)
			p.do("CREATE TABLE t (id int PRIMARY KEY, n int)")
			p.do(tc.undo...)
			all := p.transactions()
			p.apply(s, all)
			p.do(tc.log...)
			err := p.repair(s, all[1:], p.transactions())
			if unfit, ok := errors.AsType[*UnfitError](err); !ok || unfit.Why != "the schema was changed" {
				t.Errorf("got %v, want that the schema was changed", err)
			}
		})
	}
}
