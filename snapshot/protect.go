package snapshot

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/replication/asowner"
	"quorate/replication/pgsession"
	"quorate/snapshot/snapshotpb"
)

// Most images meet no schema change that voids them, so an image holds none back. But upkeep that runs
// more often than an image takes would void every image. So the image after a voided one is protected:
// replay holds schema changes back, and where clients write, the image locks all tables as pg_dump does.

// attemptsMax allows for one voided image, and for a change that comes before the locks of the next.
const attemptsMax = 3

// Retry calls take, which takes one image from one source, and again if the source has voided the image.
func Retry(take func() error) (err error) {
	for range attemptsMax {
		if err = take(); status.Code(err) != codes.Aborted {
			break
		}
	}
	return err
}

// voided returns the status for a failure to read the database. Schema changes cause errors of many kinds,
// also in pg_dump, so every failure counts as their doing. If a protected image fails too, the cause is
// another one, and the next image holds nothing back.
func (s *Server) voided(ctx context.Context, protected bool, err error) error {
	if _, has := status.FromError(err); has || ctx.Err() != nil {
		return statusOf(err)
	}
	if !protected {
		s.protectNext.Store(true)
	}
	return status.Error(codes.Aborted, pgsession.RedactError(err).Error())
}

// lockedTables keeps clients from changing the tables of an image. One session has all locks and reads
// all parts, because any other session would queue behind a change that waits for those locks.
type lockedTables struct {
	schema  bytes.Buffer   // from pg_dump, which would queue there too
	session chan *pgx.Conn // empty while a part is read
}

// lockTables returns an error if a table has changed since the snapshot.
func (s *Server) lockTables(ctx context.Context, img *image) (*lockedTables, error) {
	l := &lockedTables{session: make(chan *pgx.Conn, 1)}
	if err := s.writeSchema(ctx, img, &l.schema); err != nil {
		return nil, err
	}
	conn, err := img.adopt(ctx, pgx.ReadWrite) // for asowner.Read
	if err != nil {
		return nil, err
	}
	var script strings.Builder
	var names []*snapshotpb.Name
	for _, t := range img.manifest.Tables {
		// LOCK TABLE refuses materialized views, and to plan a query would call functions of the table's owner.
		script.WriteString("PREPARE locking AS SELECT FROM ONLY " + quoted(t.Name) + "; DEALLOCATE locking; ")
		names = append(names, t.Name)
	}
	if _, err = conn.PgConn().Exec(ctx, script.String()+"SAVEPOINT unlocked").ReadAll(); err == nil { // unlock goes back no further
		err = checkTables(ctx, conn, names...)
	}
	if err != nil {
		pgsession.Close(conn)
		return nil, fmt.Errorf("lock all tables: %w", err)
	}
	l.session <- conn
	return l, nil
}

// read is image.read in the session that has the locks.
func (l *lockedTables) read(ctx context.Context, q partQuery, w io.Writer) (rows uint64, err error) {
	var conn *pgx.Conn
	select {
	case conn = <-l.session:
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	defer func() { l.session <- conn }()
	if q.owned == 0 {
		return (&image{idle: []*pgx.Conn{conn}}).read(ctx, q, w)
	}
	err = asowner.Read(ctx, conn, asowner.Query{Table: q.owned, SQL: q.query, Path: q.table.SearchPath}, func(query string) (err error) {
		rows, err = q.copy(ctx, conn, query, w)
		return err
	})
	if err != nil {
		return 0, err
	}
	return rows, checkTables(ctx, conn, q.table.Name) // no lock on a table keeps its schema from being renamed
}

// release ends the locks, if there are any, after the part that is being read.
func (l *lockedTables) release() {
	if l != nil {
		conn := <-l.session
		pgsession.Close(conn)
		l.session <- conn
	}
}
