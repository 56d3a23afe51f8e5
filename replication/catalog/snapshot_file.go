package catalog

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/sqltext"
)

// overflowForms are the ways in which releases of PostgreSQL say, in the file of an exported
// snapshot, that its list of subtransactions has overflowed. Each release refuses the form of
// the others: 15.20 imports the first, and 15.18 the second. The server logs an error for each wrong one.
var overflowForms = [][]string{{"sof:1", "sxcnt:0"}, {"sof:1"}}

// ErrSnapshotFile means that the server does not import a snapshot whose file the sidecar has written.
var ErrSnapshotFile = errors.New("the server does not import an edited snapshot")

// chooseForm tries each of overflowForms on the server, unless the right one is known. Neither
// connection may be in a transaction.
func (c *Committed) chooseForm(ctx context.Context) error {
	if c.overflow != nil {
		return nil
	}
	var err error
	for _, form := range overflowForms {
		if _, err = c.Importer.Exec(ctx, "BEGIN ISOLATION LEVEL REPEATABLE READ"); err == nil {
			err = c.importEdited(ctx, nil, form)
		}
		c.rollBack(ctx)
		if err == nil {
			c.overflow = form
			return nil
		}
		if _, refused := errors.AsType[*pgconn.PgError](err); !refused {
			return err
		}
	}
	return fmt.Errorf("%w: %w", ErrSnapshotFile, err)
}

// Include begins a transaction in Importer whose snapshot includes these commits, and one in
// Exporter with the same snapshot, but without them.
func (c *Committed) Include(ctx context.Context, committed []uint64) error {
	if err := c.chooseForm(ctx); err != nil {
		return err
	}
	if _, err := c.Importer.Exec(ctx, "BEGIN ISOLATION LEVEL REPEATABLE READ"); err != nil {
		return err
	}
	return c.include(ctx, committed)
}

// include is Include for a transaction that Importer has begun.
func (c *Committed) include(ctx context.Context, committed []uint64) error {
	// A snapshot ends behind the newest transaction that has ended.
	if _, err := Nudge(ctx, c.Exporter); err != nil {
		return err
	}
	return c.importEdited(ctx, committed, c.overflow)
}

// importEdited exports a snapshot, takes the commits off its list of running transactions, and
// gives it to the transaction that Importer has begun.
func (c *Committed) importEdited(ctx context.Context, committed []uint64, overflow []string) error {
	if _, err := c.Exporter.Exec(ctx, "BEGIN ISOLATION LEVEL REPEATABLE READ"); err != nil {
		return err
	}
	var name, path, exported string
	err := c.Exporter.QueryRow(ctx, `SELECT s, pg_catalog.current_setting('data_directory') || '/pg_snapshots/' || s, pg_catalog.pg_read_file('pg_snapshots/' || s)
		FROM pg_catalog.pg_export_snapshot() s`).Scan(&name, &path, &exported)
	if err != nil {
		return err
	}
	lines, err := snapshotWith(exported, committed, overflow)
	if err != nil {
		return err
	}
	// The server removes the file when Exporter's transaction ends.
	if _, err := c.Exporter.Exec(ctx, "COPY (SELECT pg_catalog.string_to_table("+sqltext.Literal(strings.Join(lines, " "))+", ' ')) TO "+sqltext.Literal(path)); err != nil {
		return err
	}
	_, err = c.Importer.Exec(ctx, "SET TRANSACTION SNAPSHOT "+sqltext.Literal(name))
	return err
}

// snapshotWith returns the lines of an exported snapshot, as ExportSnapshot in snapmgr.c writes
// them, without some of its running transactions. The lines of overflow say that the list of
// subtransactions has overflowed, so that readers look up to which transaction each belongs.
func snapshotWith(exported string, committed []uint64, overflow []string) (lines []string, err error) {
	var running []string
	for line := range strings.FieldsSeq(exported) {
		switch key, value, _ := strings.Cut(line, ":"); key {
		case "vxid", "pid", "dbid", "iso", "ro", "xmin", "xmax":
			lines = append(lines, line)
		case "xip":
			if !slices.ContainsFunc(committed, func(x uint64) bool { return strconv.FormatUint(uint64(uint32(x)), 10) == value }) {
				running = append(running, line)
			}
		case "xcnt", "sof", "sxcnt", "sxp":
		case "rec":
			return slices.Concat(lines, []string{"xcnt:" + strconv.Itoa(len(running))}, running, overflow, []string{line}), nil
		default:
			return nil, fmt.Errorf("%w: its file has the unknown field %q", ErrSnapshotFile, key)
		}
	}
	return nil, fmt.Errorf("%w: its file is cut short", ErrSnapshotFile)
}
