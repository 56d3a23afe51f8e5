package snapshot

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"quorate/replication/pgsession"
	"quorate/snapshot/snapshotpb"
)

// isReferenceSystems reports whether a table is spatial_ref_sys as PostGIS creates it.
func isReferenceSystems(t *snapshotpb.Table) bool {
	return t.OfExtension && t.Through == nil && t.Name.Name == "spatial_ref_sys" &&
		slices.Equal(t.Columns, []string{"srid", "auth_name", "auth_srid", "srtext", "proj4text"})
}

// lendReferenceSystems gives PostGIS the source's reference systems before the schema is restored. A definition may name one
// of the user's own, in a constant or in the type of a column, and PostGIS looks it up when that is read. The table is
// emptied and loaded again with the rows of all others.
func (l *loader) lendReferenceSystems(ctx context.Context) error {
	index := slices.IndexFunc(l.m.Tables, isReferenceSystems)
	if index < 0 {
		return nil
	}
	t := l.m.Tables[index]
	conn, err := l.connect(ctx)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	if _, err := conn.Exec(ctx, "DELETE FROM ONLY "+quoted(t.Name)); err != nil {
		return fmt.Errorf("empty table %s: %w", quoted(t.Name), err)
	}
	for i, p := range l.m.Parts {
		if int(p.Table) != index {
			continue
		}
		var rows bytes.Buffer // PostGIS allows fewer than a million, and brings some megabytes
		err := l.writePart(ctx, uint32(i+1), &rows)
		if err == nil {
			_, err = conn.PgConn().CopyFrom(ctx, &rows, "COPY "+quoted(t.Name)+" ("+quotedList(t.Columns)+") FROM STDIN"+copyFormat(t))
		}
		if err != nil {
			return fmt.Errorf("table %s: %w", quoted(t.Name), err)
		}
	}
	return nil
}
