package snapshot

import (
	"context"
	"fmt"
	"slices"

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

// extensionsFirst divides parts into stages, each of which is committed before the next one begins. The input of an
// extension's type may read the extension's tables, as that of geography reads spatial_ref_sys. So each extension's
// tables are a stage, after those of the extensions that it requires. All other tables are the last one.
func (l *loader) extensionsFirst(ctx context.Context, conn *pgx.Conn, parts []int) (stages [][]int, _ error) {
	if !slices.ContainsFunc(l.m.Tables, (*snapshotpb.Table).GetOfExtension) {
		return [][]int{parts}, nil
	}
	extensions, err := requiredFirst(ctx, conn, l.m.Extensions)
	if err != nil {
		return nil, err
	}
	stageOf := make(map[[2]string]int)
	var schema, table, extension string
	rows, _ := conn.Query(ctx, `SELECT n.nspname::text, c.relname::text, e.extname::text FROM pg_depend d JOIN pg_extension e ON e.oid = d.refobjid
		JOIN pg_class c ON c.oid = d.objid JOIN pg_namespace n ON n.oid = c.relnamespace WHERE d.classid = 'pg_class'::regclass AND d.deptype = 'e'`)
	_, err = pgx.ForEachRow(rows, []any{&schema, &table, &extension}, func() error {
		if n := slices.IndexFunc(extensions, func(e *snapshotpb.Extension) bool { return e.Name == extension }); n >= 0 {
			stageOf[[2]string{schema, table}] = n
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list the tables of extensions: %w", err)
	}
	stages = make([][]int, len(extensions)+1)
	for _, part := range parts {
		name := l.m.Tables[l.m.Parts[part].Table].Name
		n, ok := stageOf[[2]string{name.Schema, name.Name}]
		if !ok {
			n = len(extensions)
		}
		stages[n] = append(stages[n], part)
	}
	return stages, nil
}
