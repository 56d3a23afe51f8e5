package catalog

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// schemaChangeLocks is the class of the advisory lock that each schema change holds beside shards: see quorate.await_joins.
const schemaChangeLocks = 1903521651

// ErrJoinNeedsFold says that schemas can join a shard only while that is folded.
var ErrJoinNeedsFold = errors.New("the schemas cannot join a shard that has a log of its own")

// Join is schemas that main's log has given to a shard in a slot.
type Join struct {
	Slot    uint64
	Schemas []string
}

// CheckJoin returns why schemas of main cannot join a shard that is apart. It changes nothing.
func CheckJoin(ctx context.Context, conn *pgx.Conn, shard string, schemas []string) error {
	err := bookkeeping(ctx, conn, func(tx pgx.Tx) error {
		if err := tryJoin(ctx, tx, shard, schemas); err != nil {
			return err
		}
		return errOnlyTried
	})
	if errors.Is(err, errOnlyTried) {
		return nil
	}
	return err
}

func tryJoin(ctx context.Context, tx pgx.Tx, shard string, schemas []string) error {
	var needsFold bool
	var crossings string
	switch err := tx.QueryRow(ctx, "SELECT * FROM quorate.try_join($1, $2)", shard, schemas).Scan(&needsFold, &crossings); {
	case err != nil:
		return fmt.Errorf("look for what ties the schemas to main: %w", err)
	case needsFold:
		return ErrJoinNeedsFold
	case crossings != "":
		return fmt.Errorf("afterwards %s: drop that, or keep both in one shard", crossings)
	}
	return nil
}

// CloseSchemas makes the server refuse all writes to schemas of main that are about to join a shard, until the join is recorded and
// admitted, or cancelled. It first waits for the open transactions that have written there, have changed any schema, or may have
// deleted a parent of these tables. refers reports that the tables have foreign keys to main.
func CloseSchemas(ctx context.Context, conn *pgx.Conn, shard string, schemas []string) (refers bool, err error) {
	err = besideWriters(ctx, conn, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "SELECT pg_advisory_xact_lock($1, 0)", schemaChangeLocks); err != nil {
			return err
		}
		if err := tryJoin(ctx, tx, shard, schemas); err != nil {
			return err
		}
		return tx.QueryRow(ctx, "SELECT quorate.close_schemas($1, $2)", shard, schemas).Scan(&refers)
	})
	if IsLocked(err) {
		return false, fmt.Errorf("open transactions have changed a schema, or have written in these schemas or in tables that they refer to: "+
			"run the command again when they have ended: %w", err)
	}
	return refers, err
}

// CancelJoins opens the schemas that CloseSchemas has closed, except those whose join is logged. It only reads if there are none.
func CancelJoins(ctx context.Context, conn *pgx.Conn, logged []string) error {
	return bookkeepingIfNeeded(ctx, conn, func(tx pgx.Tx) error {
		if err := waitBriefly(ctx, tx); err != nil {
			return err
		}
		if _, err := tx.Exec(ctx, "SELECT quorate.cancel_joins($1)", append([]string{}, logged...)); err != nil {
			return fmt.Errorf("open the schemas that have not joined a shard: %w", err)
		}
		return nil
	})
}

// RecordJoins gives a shard the schemas of joins, closed. decided is the slot that has set it apart.
func RecordJoins(ctx context.Context, conn *pgx.Conn, shard string, decided uint64, joins []Join) error {
	return bookkeeping(ctx, conn, func(tx pgx.Tx) error { return recordJoins(ctx, tx, shard, decided, joins) })
}

// ReplayJoins is RecordJoins within the open transaction of replay.
func ReplayJoins(ctx context.Context, db Executor, shard string, decided uint64, joins []Join) error {
	return asReplayedBookkeeping(ctx, db, func() error { return recordJoins(ctx, db, shard, decided, joins) })
}

func recordJoins(ctx context.Context, db Executor, shard string, decided uint64, joins []Join) error {
	var schemas []string
	var slots []int64
	for _, j := range joins {
		for _, schema := range j.Schemas {
			schemas, slots = append(schemas, schema), append(slots, int64(j.Slot))
		}
	}
	if _, err := db.Exec(ctx, "SELECT quorate.join_shard($1, $2, $3, $4)", shard, int64(decided), schemas, slots); err != nil {
		return fmt.Errorf("record the schemas that have joined shard %s: %w", shard, err)
	}
	return nil
}

// AdmitJoins gives the tables of the joins up to a slot the fence of their shard. Their writers wait while decide runs, and
// the tables stay closed if that fails. IsLocked holds for the error if a client has locked one of them.
func AdmitJoins(ctx context.Context, conn *pgx.Conn, shard string, through uint64, decide func() error) error {
	return bookkeeping(ctx, conn, func(tx pgx.Tx) error {
		if err := waitBriefly(ctx, tx); err != nil {
			return err
		}
		if _, err := tx.Exec(ctx, "SELECT quorate.admit_schemas($1, $2)", shard, int64(through)); err != nil {
			return fmt.Errorf("open the schemas that have joined shard %s: %w", shard, err)
		}
		return decide()
	})
}

// ReadSchemas returns the schemas of a shard in this database, each with whether its tables are open.
func ReadSchemas(ctx context.Context, conn *pgx.Conn, shard string) (map[string]bool, error) {
	var schemas map[string]bool
	err := conn.QueryRow(ctx, `SELECT coalesce(jsonb_object_agg(n.name, j.schema IS NULL), '{}')
		FROM quorate.shard s, unnest(s.schemas) n (name) LEFT JOIN quorate.joining j ON j.schema = n.name WHERE s.name = $1`, shard).Scan(&schemas)
	if err != nil {
		return nil, fmt.Errorf("read the schemas of shard %s: %w", shard, err)
	}
	return schemas, nil
}
