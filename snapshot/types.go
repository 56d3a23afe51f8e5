package snapshot

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// typeTraits describe how a type's values differ between databases with the same
// content. Objects and enum labels have oids that differ in each database.
type typeTraits struct {
	text         bool // the binary form contains an oid, cannot be read, or does not exist
	hashedByOID  bool
	orderedByOID bool
}

// readTypeTraits returns the types with any of these traits, including arrays, domains,
// composites and ranges of them.
func readTypeTraits(ctx context.Context, conn *pgx.Conn) (map[uint32]typeTraits, error) {
	rows, err := conn.Query(ctx, `
		WITH RECURSIVE holds (holder, held) AS (
			SELECT oid, typelem FROM pg_type WHERE typelem <> 0
			UNION ALL SELECT oid, typbasetype FROM pg_type WHERE typbasetype <> 0
			UNION ALL SELECT rngtypid, rngsubtype FROM pg_range
			UNION ALL SELECT rngmultitypid, rngtypid FROM pg_range
			UNION ALL SELECT c.reltype, a.atttypid FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid WHERE c.reltype <> 0 AND a.attnum > 0 AND NOT a.attisdropped
		), marked (oid, trait) AS (
			SELECT oid, 'names an object' FROM pg_type WHERE typnamespace = 'pg_catalog'::regnamespace AND typname LIKE 'reg%' AND typtype = 'b' AND typelem = 0
			UNION ALL SELECT oid, 'has no binary form' FROM pg_type WHERE typtype = 'b' AND (typsend = 0 OR typreceive = 0)
			UNION ALL SELECT unnest('{tsquery,int2vector,oidvector}'::regtype[]), 'has no binary form' -- that the server could read, if the value is empty
			UNION ALL SELECT unnest('{timetz,circle}'::regtype[]), 'has no binary form' -- nor if it is one for package typinput
			UNION ALL SELECT oid, 'is a label' FROM pg_type WHERE typtype = 'e'
			UNION SELECT h.holder, m.trait FROM marked m JOIN holds h ON h.held = m.oid
		) SELECT oid, trait FROM marked`)
	if err != nil {
		return nil, fmt.Errorf("list types: %w", err)
	}
	types := make(map[uint32]typeTraits)
	var oid uint32
	var trait string
	_, err = pgx.ForEachRow(rows, []any{&oid, &trait}, func() error {
		t := types[oid]
		t.text = t.text || trait != "is a label"
		t.hashedByOID = t.hashedByOID || trait != "has no binary form"
		t.orderedByOID = t.orderedByOID || trait == "names an object"
		types[oid] = t
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list types: %w", err)
	}
	return types, nil
}
