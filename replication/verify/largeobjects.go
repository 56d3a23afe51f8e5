package verify

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// Large objects are compared as two tables: the list with their owners, privileges and comments,
// and their pages.
var (
	largeObjectList  = Table{Schema: "quorate", Name: "large_objects", Key: []string{"oid"}, Types: []string{"oid"}, Locks: true}
	largeObjectPages = Table{Schema: "pg_catalog", Name: "pg_largeobject", Key: []string{"loid", "pageno"}, Types: []string{"oid", "integer"}, Locks: true}
)

var errLargeObjectList = errors.New("only the contents of large objects can be repaired, not their existence, owners or privileges: seed the region again")

// largeObjects returns these tables, if they belong to the shard and there is a large object.
func largeObjects(ctx context.Context, conn *pgx.Conn, shard string) ([]Table, error) {
	var compared bool
	err := conn.QueryRow(ctx, `SELECT $1 IN ('', quorate.shard()) AND EXISTS (SELECT FROM pg_catalog.pg_largeobject_metadata)`, shard).Scan(&compared)
	if err != nil {
		return nil, fmt.Errorf("look for large objects: %w", err)
	}
	if !compared {
		return nil, nil
	}
	return []Table{largeObjectList, largeObjectPages}, nil
}

// locked returns the table whose lock keeps writers out. A lock on the pages of large objects
// would keep out their readers too: see quorate.enter_large_objects.
func (t *Table) locked() string {
	if name := t.String(); name == largeObjectList.String() || name == largeObjectPages.String() {
		return "pg_catalog.pg_largeobject_metadata"
	}
	return t.from()
}
