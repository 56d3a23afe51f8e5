package replay

import (
	"context"
	"io"
	"testing"

	"github.com/jackc/pgx/v5"
)

// TestRepairWithTheOwnersRights undoes a commit in a table whose check refuses to run as a superuser.
func TestRepairWithTheOwnersRights(t *testing.T) {
	p, s := newInstalledPair(t)
	owner := "owner_" + p.sourceDB
	p.do("CREATE ROLE "+owner, "CREATE SCHEMA own AUTHORIZATION "+owner, "SET ROLE "+owner,
		`CREATE FUNCTION own.ordinary(int) RETURNS boolean LANGUAGE sql IMMUTABLE AS 'SELECT NOT rolsuper FROM pg_roles WHERE rolname = current_user'`,
		"CREATE TABLE own.t (id int PRIMARY KEY CHECK (own.ordinary(id)), v text, b bytea)",
		`INSERT INTO own.t VALUES (1, E'a\tb\nc\\N \\ \r\b\f' || chr(11), '\x5c00'), (2, NULL, ''), (3, '\N', NULL), (4, '', NULL)`)
	defer p.do("RESET ROLE")
	p.apply(s, p.transactions())
	// The replica gets this commit, and the source takes it back in one that is in no log.
	p.do("CREATE TEMP TABLE before AS TABLE own.t", "DELETE FROM own.t WHERE id < 4; UPDATE own.t SET v = 'lost'; INSERT INTO own.t VALUES (5)")
	lost := p.transactions()
	p.apply(s, lost)
	p.do("DELETE FROM own.t; INSERT INTO own.t TABLE before")
	p.drop()
	done, err := s.Repair(t.Context(), Repair{Undo: lost, Slot: p.slot, RowsMax: 10,
		Log:    func(func(*Transaction) error) error { return nil },
		Record: func(context.Context, *pgx.Conn) error { return nil },
		Rows: func(ctx context.Context, _ RowsQuery, w io.Writer) (int64, error) {
			tag, err := p.source.PgConn().CopyTo(ctx, w, "COPY own.t TO STDOUT")
			return tag.RowsAffected(), err
		}})
	if err != nil || done.Restored != 4 {
		t.Fatalf("%+v: %v", done, err)
	}
	p.same("own.t")
}
