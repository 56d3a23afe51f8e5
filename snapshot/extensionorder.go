package snapshot

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/snapshot/snapshotpb"
)

// requiredFirst orders extensions so that each follows those that it requires. Otherwise CASCADE would put a required one
// into the schema of the other. An image lists them by their OIDs, which says nothing once the source's counter has wrapped.
func requiredFirst(ctx context.Context, conn *pgx.Conn, extensions []*snapshotpb.Extension) (ordered []*snapshotpb.Extension, err error) {
	left := map[string]*snapshotpb.Extension{}
	for _, e := range extensions {
		left[e.Name] = e
	}
	requires := map[string][]string{}
	var name, version, required string
	rows, _ := conn.Query(ctx, "SELECT name::text, version, unnest(requires)::text FROM pg_available_extension_versions")
	_, err = pgx.ForEachRow(rows, []any{&name, &version, &required}, func() error {
		if e := left[name]; e != nil && (e.Version == version || e.Version == "") {
			requires[name] = append(requires[name], required)
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("read which extensions require others: %w", err)
	}
	var add func(name string)
	add = func(name string) {
		e := left[name]
		if e == nil {
			return
		}
		delete(left, name)
		for _, required := range requires[name] {
			add(required)
		}
		ordered = append(ordered, e)
	}
	for _, e := range extensions {
		add(e.Name)
	}
	return ordered, nil
}
