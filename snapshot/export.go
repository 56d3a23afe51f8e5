package snapshot

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
	"quorate/replication/sqltext"
)

// SessionName is the application_name of all sessions that read or load an image.
const SessionName = "quorate snapshot"

// Export exports an ordinary snapshot of the database of a superuser's connection string. It is at no slot.
func Export(ctx context.Context, connString string) (*Exported, error) {
	h, err := Hold(ctx, connString)
	if err != nil {
		return nil, err
	}
	return &Exported{ConnString: connString, SnapshotName: h.name, Release: h.Release}, nil
}

// Import returns a connection whose transaction reads with an exported snapshot.
func Import(ctx context.Context, connString, snapshotName string) (*pgx.Conn, error) {
	return (&image{exported: &Exported{ConnString: connString, SnapshotName: snapshotName}}).adopt(ctx, pgx.ReadOnly)
}

// Holder is a session that has exported a snapshot of one database.
type Holder struct {
	OID     uint32 // of the database
	Release func() // ends the session; it may be called again

	conn             *pgx.Conn
	connString, name string
}

// Hold exports an ordinary snapshot of the database of a superuser's connection string.
func Hold(ctx context.Context, connString string) (*Holder, error) {
	conn, err := (&image{exported: &Exported{ConnString: connString}}).connect(ctx, pgx.ReadOnly)
	if err != nil {
		return nil, err
	}
	h := &Holder{conn: conn, connString: connString, Release: sync.OnceFunc(func() { pgsession.Close(conn) })}
	if err := conn.QueryRow(ctx, "SELECT pg_export_snapshot(), oid FROM pg_database WHERE datname = current_database()").Scan(&h.name, &h.OID); err != nil {
		h.Release()
		return nil, fmt.Errorf("export a snapshot: %w", err)
	}
	return h, nil
}

// As returns the snapshot as that of a further database.
func (h *Holder) As(d FurtherDatabase) Further {
	return Further{FurtherDatabase: d, ConnString: h.connString, SnapshotName: h.name, Release: h.Release}
}

// Align makes the snapshot show the same transactions as a later one, which another database of the server has
// exported under that name. other is a connection that has imported it.
//
// PostgreSQL imports no snapshot of another database, because vacuum may have removed its rows here. The holder has
// prevented that since before the other snapshot. So the other's lists of transactions are written into the holder's file.
func (h *Holder) Align(ctx context.Context, name string, other *pgx.Conn) error {
	var path, ours, theirs string
	err := h.conn.QueryRow(ctx, `SELECT current_setting('data_directory') || '/pg_snapshots/' || $1::text,
		pg_read_file('pg_snapshots/' || $1::text), pg_read_file('pg_snapshots/' || $2::text)`, h.name, name).Scan(&path, &ours, &theirs)
	if err != nil {
		return fmt.Errorf("read the files of two snapshots: %w", err)
	}
	lines, err := alignedLines(ours, theirs)
	if err != nil {
		return err
	}
	// The server removes the file when the holder's transaction ends.
	if _, err := h.conn.PgConn().Exec(ctx, "COPY (SELECT string_to_table("+sqltext.Literal(strings.Join(lines, " "))+", ' ')) TO "+sqltext.Literal(path)).ReadAll(); err != nil {
		return fmt.Errorf("write the file of a snapshot: %w", err)
	}
	// PostgreSQL does not promise that this works, so each image checks it.
	here, err := Import(ctx, h.connString, h.name)
	if err != nil {
		return err
	}
	defer pgsession.Close(here)
	var seen [2]string
	for i, conn := range []*pgx.Conn{here, other} {
		if err := conn.QueryRow(ctx, "SELECT pg_current_snapshot()::text").Scan(&seen[i]); err != nil {
			return fmt.Errorf("compare two snapshots: %w", err)
		}
	}
	if seen[0] != seen[1] {
		return fmt.Errorf("the server has imported the snapshot %s as %s: copy from a follower instead", seen[1], seen[0])
	}
	return nil
}

// alignedLines joins two files that ExportSnapshot of snapmgr.c has written. The lines before xmin name the
// session and its database, and the rest say which transactions are visible.
func alignedLines(ours, theirs string) ([]string, error) {
	lines := [2][]string{strings.Fields(ours), strings.Fields(theirs)}
	var xmin [2]int
	for i := range lines {
		if xmin[i] = slices.IndexFunc(lines[i], func(line string) bool { return strings.HasPrefix(line, "xmin:") }); xmin[i] < 0 {
			return nil, fmt.Errorf("the file of a snapshot has an unknown form: %.200q", lines[i])
		}
	}
	return slices.Concat(lines[0][:xmin[0]], lines[1][xmin[1]:]), nil
}
