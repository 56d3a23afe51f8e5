package globals

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/wal"
)

// probeWrites write a catalog of the whole server in each way that the WAL has a kind of record
// for, and leave it as it was. Each returns the subtransaction that wrote.
var probeWrites = []string{
	"INSERT INTO pg_catalog.pg_shdescription VALUES (0, 0, 'a probe of Quorate') RETURNING xmin",
	"UPDATE pg_catalog.pg_shdescription SET description = 'the same key' WHERE objoid = 0 AND classoid = 0 RETURNING xmin",
	"UPDATE pg_catalog.pg_shdescription SET classoid = 1 WHERE objoid = 0 AND classoid = 0 RETURNING xmin",
	"DELETE FROM pg_catalog.pg_shdescription WHERE objoid = 0 AND classoid = 1 RETURNING xmax",
}

// ProbeWatcher tries that a Watcher understands this server's WAL. Both sessions are a superuser's
// that wait for no standby, and no other program may run the probe at the same time.
func ProbeWatcher(ctx context.Context, reader, writer *pgx.Conn) error {
	var from uint64
	if err := reader.QueryRow(ctx, "SELECT (pg_catalog.pg_current_wal_insert_lsn() - '0/0')::bigint").Scan(&from); err != nil {
		return err
	}
	w, err := NewWatcher(ctx, reader, from)
	if err != nil {
		return err
	}
	w.OnlyCertain() // which reads more of the records than the usual way
	var top uint64
	var below []uint32
	err = pgx.BeginFunc(ctx, writer, func(tx pgx.Tx) error {
		for _, write := range probeWrites {
			var xid uint32
			if err := pgx.BeginFunc(ctx, tx, func(sub pgx.Tx) error { return sub.QueryRow(ctx, write).Scan(&xid) }); err != nil {
				return err
			}
			below = append(below, xid)
		}
		return tx.QueryRow(ctx, "SELECT pg_catalog.pg_current_xact_id()::text::bigint").Scan(&top)
	})
	if err != nil {
		return err
	}
	plain, err := wal.Flush(ctx, writer.PgConn())
	if err != nil {
		return err
	}
	found, lost, err := w.Commits(ctx)
	if err := errors.Join(lost, err); err != nil {
		return err
	}
	if w.unseen > top {
		return nil // other sessions have written these catalogs so often that the Watcher has forgotten the writers
	}
	for i, xid := range below {
		if !w.writers[top+uint64(xid-uint32(top))] {
			return fmt.Errorf("the WAL does not show this as a change of a shared catalog: %s", probeWrites[i])
		}
	}
	if !slices.Contains(found, top) || slices.Contains(found, plain) {
		return errors.New("the WAL does not tell which commits have changed a shared catalog")
	}
	return w.reader.ProbeInvalidating(ctx, from, uint32(top), len(below))
}
