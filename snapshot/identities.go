package snapshot

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/snapshot/snapshotpb"
)

// Quorate gives a table without a key REPLICA IDENTITY FULL, and takes that back when the table gets a key, or at an
// uninstall. A dump does not tell these tables from those whose owner has chosen it, so the manifest lists them.

// givenIdentities lists the tables that quorate.identify has marked.
func (s *survey) givenIdentities(ctx context.Context) (err error) {
	rows, _ := s.conn.Query(ctx, `SELECT n.nspname::text, c.relname::text FROM pg_trigger t JOIN pg_class c ON c.oid = t.tgrelid JOIN pg_namespace n ON n.oid = c.relnamespace
		WHERE t.tgname = 'quorate_fence' AND t.tgisinternal AND t.tginitdeferred AND c.relreplident = 'f' AND `+userSchema)
	s.m.GivenIdentities, err = pgx.CollectRows(rows, func(row pgx.CollectableRow) (*snapshotpb.Name, error) {
		name := &snapshotpb.Name{}
		return name, row.Scan(&name.Schema, &name.Name)
	})
	if err != nil {
		return fmt.Errorf("list the tables whose replica identity Quorate has set: %w", err)
	}
	return nil
}

// resetIdentities gives these tables the default again. Installing Quorate then sets and marks them as at the source.
func (l *loader) resetIdentities(ctx context.Context, conn *pgx.Conn) error {
	names := make([]string, len(l.m.GivenIdentities))
	for i, name := range l.m.GivenIdentities {
		names[i] = quoted(name)
	}
	if _, err := conn.Exec(ctx, "UPDATE pg_class SET relreplident = 'd' WHERE oid IN (SELECT to_regclass(name) FROM unnest($1::text[]) name)", names); err != nil {
		return fmt.Errorf("reset the replica identities that Quorate has set: %w", err)
	}
	return nil
}
