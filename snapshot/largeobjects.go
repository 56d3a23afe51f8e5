package snapshot

import (
	"context"
	"fmt"
	"io"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/snapshot/snapshotpb"
)

// An image has large objects as two tables of pg_catalog. Their pages are copied as they are. Their owners and privileges go by
// the names of roles, which have other oids at the destination.

const largeObjectMetadata = "pg_largeobject_metadata"

// largeObjects adds the parts with large objects to the manifest, and returns their queries.
func (s *survey) largeObjects(ctx context.Context) ([]partQuery, error) {
	var objects, bytes uint64
	var pages int64
	err := s.conn.QueryRow(ctx, `SELECT count(*), pg_relation_size('pg_largeobject'), pg_relation_size('pg_largeobject') / current_setting('block_size')::int
		FROM pg_largeobject_metadata`).Scan(&objects, &bytes, &pages)
	switch {
	case err != nil:
		return nil, fmt.Errorf("count large objects: %w", err)
	case objects == 0:
		return nil, nil
	}
	s.m.Parts = append(s.m.Parts, &snapshotpb.Part{Table: uint32(len(s.m.Tables))})
	s.m.Tables = append(s.m.Tables, &snapshotpb.Table{Name: &snapshotpb.Name{Schema: "pg_catalog", Name: largeObjectMetadata}, RowsEstimate: objects, Text: true})
	metadata := partQuery{table: s.m.Tables[len(s.m.Tables)-1], last: true, query: `SELECT m.oid, m.lomowner::regrole, m.lomacl, d.description FROM pg_largeobject_metadata m
		LEFT JOIN pg_description d ON d.objoid = m.oid AND d.classoid = 'pg_largeobject'::regclass`}
	contents := &snapshotpb.Table{Name: &snapshotpb.Name{Schema: "pg_catalog", Name: "pg_largeobject"}, Columns: []string{"loid", "pageno", "data"}, Bytes: bytes}
	return append([]partQuery{metadata}, s.add(tableShape{table: contents, pages: pages})...), nil
}

// isLargeObjectMetadata reports whether a table is loaded by loadLargeObjects.
func isLargeObjectMetadata(t *snapshotpb.Table) bool {
	return t.Name.Schema == "pg_catalog" && t.Name.Name == largeObjectMetadata
}

// loadLargeObjects creates the large objects that r lists. It writes the catalogs itself: commands
// would take a lock for each object.
func loadLargeObjects(ctx context.Context, conn *pgx.Conn, r io.Reader) (pgconn.CommandTag, error) {
	if _, err := conn.Exec(ctx, "CREATE TEMP TABLE large_objects (object oid, owner regrole, acl aclitem[], comment text)"); err != nil {
		return pgconn.CommandTag{}, err
	}
	tag, err := conn.PgConn().CopyFrom(ctx, r, "COPY pg_temp.large_objects FROM STDIN")
	if err != nil {
		return tag, err
	}
	// PostgreSQL records no dependencies on the roles that initdb made.
	_, err = conn.PgConn().Exec(ctx, `
		INSERT INTO pg_largeobject_metadata (oid, lomowner, lomacl) SELECT object, owner, acl FROM pg_temp.large_objects;
		INSERT INTO pg_description (objoid, classoid, objsubid, description)
		SELECT object, 'pg_largeobject'::regclass, 0, comment FROM pg_temp.large_objects WHERE comment IS NOT NULL;
		INSERT INTO pg_shdepend (dbid, classid, objid, objsubid, refclassid, refobjid, deptype)
		SELECT d.oid, 'pg_largeobject'::regclass, l.object, 0, 'pg_authid'::regclass, r.role, CASE r.role WHEN l.owner::oid THEN 'o' ELSE 'a' END::"char"
		  FROM pg_database d, pg_temp.large_objects l, LATERAL (SELECT l.owner::oid UNION SELECT unnest(ARRAY[a.grantor, a.grantee]) FROM aclexplode(nullif(l.acl, '{}')) a) r (role)
		 WHERE d.datname = current_database() AND r.role >= 16384;
		DROP TABLE pg_temp.large_objects`).ReadAll()
	return tag, err
}
