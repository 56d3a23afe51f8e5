package database

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/entry"
)

// Step is what a region does in one database, on a session that it has to itself meanwhile.
type Step func(ctx context.Context, db entry.Database, conn *pgx.Conn) error

// Control runs a step in all databases at the same time. first is the caller's session with the first one.
func (s *Set) Control(ctx context.Context, first *pgx.Conn, step Step) error {
	if s == nil {
		return step(ctx, entry.FirstDatabase, first)
	}
	if err := s.lock(ctx); err != nil {
		return err
	}
	defer s.unlock()
	return each(s.All(), func(d *Database) error {
		if d.IsFirst() {
			return step(ctx, d.ID, first)
		}
		return d.control(ctx, step)
	})
}

// control runs a step in a further database. If that costs its session, nobody knows whether it had an effect, and the
// connection ends.
func (d *Database) control(ctx context.Context, step Step) error {
	return d.urgently(ctx, func(conn *pgx.Conn) error {
		err := step(ctx, d.ID, conn)
		if conn.IsClosed() {
			d.set.fail(errors.Join(errors.New("the control connection to database "+d.Name+" is closed"), err))
		}
		return err
	})
}

// Fence describes an open fence of main.
type Fence struct {
	Shard   string          // the name of main
	Opening catalog.Opening // with the present ballot, and the horizon of the last opening after another region's term
	Slot    uint64          // of the present term's opening
	NewTerm bool            // another region's term has come since the fence was open
}

// open is the Step that lets clients write. A fence that is open in the same lineage stays as it is: to replace its
// ballot takes a lock which clients hold that wait in COMMIT.
func (f Fence) open(ctx context.Context, _ entry.Database, conn *pgx.Conn) error {
	if !f.NewTerm {
		if state, err := catalog.ReadFence(ctx, conn, f.Shard); err != nil || state.Open {
			return err
		}
	}
	if err := catalog.PublishApplied(ctx, conn, f.Shard, f.Slot); err != nil { // a crash empties what transactions take their ids from
		return err
	}
	if !f.NewTerm {
		last, err := catalog.ReadOpening(ctx, conn, f.Shard)
		if err != nil {
			return err
		}
		if last.Horizon == f.Opening.Horizon {
			return catalog.OpenFence(ctx, conn, f.Shard, f.Opening.Counter, f.Opening.Replica)
		}
	}
	return catalog.OpenTerm(ctx, conn, f.Shard, f.Opening)
}

// OpenFences lets clients write in all databases, and in those that come into service later. The first database records
// the promotion, so its fence opens before the others. opened reports whether it has, also with an error.
func (s *Set) OpenFences(ctx context.Context, first *pgx.Conn, f Fence) (opened bool, err error) {
	if err := f.open(ctx, entry.FirstDatabase, first); err != nil || s == nil {
		return err == nil, err
	}
	if err := s.lock(ctx); err != nil {
		return true, err
	}
	defer s.unlock()
	later := f
	later.NewTerm = false
	s.fence = &later
	return true, each(s.Further(), func(d *Database) error { return d.openFence(ctx, &f) })
}

// openFence does nothing with a nil Fence, or while the database is being released. The caller holds the Set's lock for changes.
func (d *Database) openFence(ctx context.Context, f *Fence) error {
	if f == nil || d.yielded {
		return nil
	}
	return d.control(ctx, f.open)
}

// CloseFences runs a step that closes the fence in each database, in the first one last.
func (s *Set) CloseFences(ctx context.Context, first *pgx.Conn, closeFence Step) error {
	if s != nil {
		if err := s.lock(ctx); err != nil {
			return err
		}
		s.fence = nil
		err := each(s.Further(), func(d *Database) error { return d.control(ctx, closeFence) })
		if s.unlock(); err != nil {
			return err
		}
	}
	return closeFence(ctx, entry.FirstDatabase, first)
}
