package capture

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
	"quorate/replication/ownname"
	"quorate/replication/wal"
)

// Session calls use with a superuser's session in the stream's database, and bounds the time that this takes.
type Session func(ctx context.Context, use func(context.Context, *pgx.Conn) error) error

// xidsPerQuery bounds the subtransactions that one query looks up.
const xidsPerQuery = 20_000

// Inspector finds out what the blocks of a running transaction leave out.
type Inspector interface {
	// Writers returns the subtransactions that wrote the logical messages which end at some positions.
	Writers(ctx context.Context, ends []uint64) (xids []uint32, err error)
	// WriterAt returns the subtransaction that wrote the record at a position, or 0, and the end of the WAL on disk.
	WriterAt(ctx context.Context, at entry.LSN) (xid uint32, flushed entry.LSN, err error)
	// WriterOfMessageBefore returns the subtransaction that wrote the record before the one at a position. It returns 0
	// unless that record is a transactional message, and no padding.
	WriterOfMessageBefore(ctx context.Context, at entry.LSN) (xid uint32, err error)
	// CatalogCommitBetween returns a transaction that has committed a change of a catalog in a range of the WAL, or 0.
	CatalogCommitBetween(ctx context.Context, from, before entry.LSN) (xid uint32, err error)
	// RolledBack reports for each of up to xidsPerQuery transactions or subtransactions whether it is rolled back by now.
	RolledBack(ctx context.Context, xids []uint64) ([]bool, error)
	// Commit reads the commit record of a transaction, which begins at a position.
	Commit(ctx context.Context, at entry.LSN, xid uint32) (Commit, error)
}

// Commit is what a commit record says about its transaction.
type Commit struct {
	Replayed        bool     // replay has written it
	HasOrigin       bool     // its session had a replication origin
	Subtransactions []uint32 // those that have committed with it, sorted
}

// inspector is the Inspector that asks PostgreSQL.
type inspector struct {
	session Session
	conn    *pgx.Conn // of reader
	reader  *wal.Reader
}

func (i *inspector) withWAL(ctx context.Context, use func(context.Context) error) error {
	return i.session(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		if conn != i.conn {
			reader, err := wal.NewReader(ctx, conn.PgConn())
			if err != nil {
				return err
			}
			i.conn, i.reader = conn, reader
		}
		return use(ctx)
	})
}

func (i *inspector) Writers(ctx context.Context, ends []uint64) (xids []uint32, err error) {
	for some := range slices.Chunk(ends, xidsPerQuery) {
		err := i.withWAL(ctx, func(ctx context.Context) error {
			found, err := i.reader.WritersOfMessages(ctx, some)
			xids = append(xids, found...)
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return xids, nil
}

func (i *inspector) WriterAt(ctx context.Context, at entry.LSN) (xid uint32, _ entry.LSN, err error) {
	var flushed uint64
	err = i.withWAL(ctx, func(ctx context.Context) (err error) {
		xid, flushed, err = i.reader.WriterAt(ctx, uint64(at))
		return err
	})
	return xid, entry.LSN(flushed), err
}

func (i *inspector) WriterOfMessageBefore(ctx context.Context, at entry.LSN) (xid uint32, err error) {
	err = i.withWAL(ctx, func(ctx context.Context) (err error) {
		xid, err = i.reader.WriterOfMessageBefore(ctx, uint64(at), entry.PaddingPrefix)
		return err
	})
	return xid, err
}

func (i *inspector) CatalogCommitBetween(ctx context.Context, from, before entry.LSN) (xid uint32, err error) {
	err = i.withWAL(ctx, func(ctx context.Context) (err error) {
		xid, err = i.reader.CatalogCommitBetween(ctx, uint64(from), uint64(before))
		return err
	})
	return xid, err
}

// RolledBack fails for a transaction whose outcome the server has forgotten, because its status is null.
func (i *inspector) RolledBack(ctx context.Context, xids []uint64) (rolledBack []bool, err error) {
	const query = `SELECT ARRAY(SELECT pg_catalog.pg_xact_status(x::text::xid8) = 'aborted' FROM pg_catalog.unnest($1::int8[]) x)`
	err = i.session(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		return conn.QueryRow(ctx, query, xids).Scan(&rolledBack)
	})
	return rolledBack, err
}

func (i *inspector) Commit(ctx context.Context, at entry.LSN, xid uint32) (Commit, error) {
	var record wal.Commit
	var name string
	err := i.withWAL(ctx, func(ctx context.Context) (err error) {
		if record, err = i.reader.CommitAt(ctx, uint64(at), xid); err != nil || record.Origin == 0 {
			return err
		}
		err = i.conn.QueryRow(ctx, "SELECT roname FROM pg_catalog.pg_replication_origin WHERE roident = $1::int", int(record.Origin)).Scan(&name)
		if errors.Is(err, pgx.ErrNoRows) {
			return fmt.Errorf("origin %d has been dropped", record.Origin)
		}
		return err
	})
	return Commit{Replayed: ownname.IsOrigin([]byte(name)), HasOrigin: record.Origin != 0, Subtransactions: record.Subtransactions}, err
}
