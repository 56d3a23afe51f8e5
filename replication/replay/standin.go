package replay

import (
	"context"
	"errors"
	"maps"
	"math"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
)

// standIns keeps the rows of tables that a transaction created within EXPLAIN ANALYZE. No event
// trigger fires there, so the leader sends their definition in a later transaction, which
// replaces the stand-in. The rows are acknowledged, and must not depend on that.
func (a *applier) standIns() error {
	// The leader sends such a table before the next command.
	if len(a.awaited.relations) == 0 || a.awaited.overtaken {
		return nil
	}
	made := slices.Sorted(maps.Keys(a.awaited.relations))
	for _, id := range made {
		rel := a.awaited.relations[id]
		if !unreported(rel) {
			return nil
		}
		err := a.command("stand-in for a table", func(ctx context.Context, conn *pgx.Conn, _ []byte) error { return makeStandIn(ctx, conn, rel) }, nil)
		if errors.Is(err, errNoStandIn) {
			return nil
		}
		if err != nil {
			return err
		}
		a.s.cfg.Logger.Info("keeping the rows of a table created within EXPLAIN ANALYZE until its definition arrives", "slot", a.slot, "table", rel.Schema+"."+rel.Name)
	}
	a.changes = math.MaxInt // up to the end of the transaction
	return a.fill(made)
}

// unreported reports whether no event trigger has seen a table: each gives a table without a key
// REPLICA IDENTITY FULL.
func unreported(rel *entry.Relation) bool {
	return rel.Identity == 'd' && !slices.ContainsFunc(rel.Columns, func(c entry.Column) bool { return c.Key })
}

var errNoStandIn = errors.New("no definition of the table will follow")

func makeStandIn(ctx context.Context, conn *pgx.Conn, rel *entry.Relation) error {
	names, types, modifiers := []string{}, []uint32{}, []int32{}
	for _, c := range rel.Columns {
		names, types, modifiers = append(names, c.Name), append(types, c.TypeOID), append(modifiers, c.TypeMod)
	}
	var can bool
	err := queryRow(ctx, conn, "SELECT to_regclass('quorate.unsent') IS NOT NULL").Scan(&can)
	if err == nil && can {
		err = conn.QueryRow(ctx, "SELECT quorate.make_stand_in($1, $2, $3, $4, $5)", rel.Schema, rel.Name, names, types, modifiers).Scan(&can)
	}
	if err == nil && !can {
		return errNoStandIn
	}
	return err
}
