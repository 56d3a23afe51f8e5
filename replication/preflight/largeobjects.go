package preflight

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// creatingLargeObjects are the functions with which any role can get a large object of its own.
const creatingLargeObjects = "lo_create(oid), lo_creat(integer), lo_from_bytea(oid, bytea)"

// OpenLargeObjects names the replicated databases in which every role may create large objects, which is PostgreSQL's default.
// Quorate's wrappers run as their caller, so such a role can also call the renamed originals, which the log does not see.
// The problem needs somebody's intent, so it is no part of Check.
func OpenLargeObjects(ctx context.Context, conn *pgx.Conn) ([]Problem, error) {
	look := func(ctx context.Context, conn *pgx.Conn) ([]Problem, error) {
		var open bool
		err := conn.QueryRow(ctx, `SELECT bool_or(has_function_privilege('public', oid, 'EXECUTE')) FROM pg_proc
			WHERE pronamespace = 'pg_catalog'::regnamespace AND proname IN ('lo_create', 'lo_creat', 'lo_from_bytea')`).Scan(&open)
		if err != nil {
			return nil, fmt.Errorf("look who may create large objects: %w", err)
		}
		if !open {
			return nil, nil
		}
		return []Problem{{Name: "large_objects",
			Text: "every role may create large objects, and could use that on purpose to have all followers seeded again",
			Mend: "REVOKE EXECUTE ON FUNCTION " + creatingLargeObjects + " FROM PUBLIC; -- if roles that you do not trust run SQL; grant them to the roles that need them"}}, nil
	}
	found, err := look(ctx, conn)
	if err != nil {
		return nil, err
	}
	further, err := Further(ctx, conn)
	if err != nil {
		return nil, err
	}
	more, err := InFurther(ctx, conn, further, look)
	return append(found, more...), err
}
