package snapshot

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/asowner"
	"quorate/replication/pgsession"
	"quorate/snapshot/snapshotpb"
)

// partQuery is how a part is read.
type partQuery struct {
	table *snapshotpb.Table
	query string // selects the rows; empty: COPY reads the whole table, and plans nothing
	owned uint32 // the OID of the table, if the query must run with the rights of its owner
	last  bool   // of the table's parts
}

// partOf reads pages [n·pages, (n+1)·pages) of a table. The last part has no upper
// limit, because the table may have grown. The search_path may lead to other users'
// operators first.
func partOf(sh tableShape, n, parts, pages int64) partQuery {
	q := partQuery{table: sh.table, last: n == parts-1}
	list, plain := selectList(sh)
	if parts == 1 && len(sh.table.Columns) > 0 && !sh.selected && plain {
		return q
	}
	var bounds []string
	if n > 0 {
		bounds = append(bounds, fmt.Sprintf("ctid OPERATOR(pg_catalog.>=) '(%d,0)'", n*pages))
	}
	if !q.last {
		bounds = append(bounds, fmt.Sprintf("ctid OPERATOR(pg_catalog.<) '(%d,0)'", (n+1)*pages))
	}
	q.query = "SELECT " + list + " FROM ONLY " + quoted(sh.table.Name)
	if len(bounds) > 0 {
		q.query += " WHERE " + strings.Join(bounds, " AND ")
	}
	// Whether the table has expressions does not count: the planner also sees those that are newer than the snapshot.
	if sh.ordinary {
		q.owned = sh.oid
	}
	return q
}

// copyFormat returns the format in which the rows of a table are sent.
func copyFormat(t *snapshotpb.Table) string {
	if t.Text {
		return " (FORMAT text)"
	}
	return " (FORMAT binary)"
}

// read writes the rows of a part, and returns their number. A schema change waits only until
// the table's last part is read.
func (img *image) read(ctx context.Context, q partQuery, w io.Writer) (uint64, error) {
	if q.owned != 0 {
		return img.readAsOwner(ctx, q, w)
	}
	conn, err := img.conn(ctx)
	if err != nil {
		return 0, err
	}
	const setPath = "SELECT pg_catalog.set_config('search_path', $1, true)"
	var rows uint64
	if _, err = conn.Exec(ctx, setPath, cmp.Or(q.table.SearchPath, "pg_catalog")); err == nil {
		rows, err = q.copy(ctx, conn, q.query, w)
	}
	if err == nil {
		_, err = conn.Exec(ctx, setPath, "pg_catalog")
	}
	if err == nil {
		err = checkTables(ctx, conn, q.table.Name)
	}
	if err == nil && q.last {
		err = unlock(ctx, conn)
	}
	if err != nil {
		pgsession.Close(conn)
		return 0, err
	}
	img.put(conn)
	return rows, nil
}

// readAsOwner uses a connection for this part alone, because its transaction gets an id. Others
// would wait for that id until the image ends, for example to create a replication slot.
func (img *image) readAsOwner(ctx context.Context, q partQuery, w io.Writer) (rows uint64, err error) {
	conn, err := img.adopt(ctx, pgx.ReadWrite)
	if err != nil {
		return 0, err
	}
	defer pgsession.Close(conn)
	err = asowner.Read(ctx, conn, asowner.Query{Table: q.owned, SQL: q.query, Path: q.table.SearchPath}, func(query string) (err error) {
		rows, err = q.copy(ctx, conn, query, w)
		return err
	})
	if err != nil {
		return 0, err
	}
	return rows, checkTables(ctx, conn, q.table.Name)
}

// copy writes the result of a query, or the whole table if that is empty.
func (q partQuery) copy(ctx context.Context, conn *pgx.Conn, query string, w io.Writer) (uint64, error) {
	from := "(" + query + ")"
	if query == "" {
		from = quoted(q.table.Name) + " (" + quotedList(q.table.Columns) + ")"
	}
	tag, err := conn.PgConn().CopyTo(ctx, w, "COPY "+from+" TO STDOUT"+copyFormat(q.table))
	return uint64(tag.RowsAffected()), err
}
