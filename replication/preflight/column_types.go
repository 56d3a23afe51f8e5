package preflight

import (
	"context"
	"strings"

	"github.com/jackc/pgx/v5"
)

// checkColumnTypes finds the columns whose values do not survive their text. That of regproc or regoper is a name
// without the types of the arguments, which no server reads back if it is overloaded. That of a box lacks digits.
func checkColumnTypes(ctx context.Context, conn *pgx.Conn, add addProblem) error {
	for _, kind := range []struct{ types, name, text, mend string }{
		{
			"SELECT unnest('{regproc,regoper}'::regtype[])::oid", "column_types",
			"an overloaded name in a column of regproc or regoper stops replay and seeding", "ALTER TABLE … ALTER COLUMN … TYPE regprocedure, or regoperator",
		},
		{
			"SELECT y.oid FROM pg_type y JOIN pg_proc f ON f.oid = y.typoutput WHERE y.typname IN ('box2d', 'box3d') AND f.probin LIKE '%postgis%'", "box_columns",
			"values in a column of box2d or box3d lose digits in other regions and in backups, as in a dump", "ALTER TABLE … ALTER COLUMN … TYPE geometry",
		},
	} {
		columns, err := columnsHolding(ctx, conn, kind.types)
		if err != nil {
			return err
		}
		if len(columns) > 0 {
			add(false, kind.name, kind.text+": "+strings.Join(columns, ", "), kind.mend)
		}
	}
	return nil
}

// columnsHolding lists replicated columns that hold values of some types, at any depth. types is a query of their oids.
func columnsHolding(ctx context.Context, conn *pgx.Conn, types string) ([]string, error) {
	rows, err := conn.Query(ctx, `WITH RECURSIVE holds (holder, held) AS (
			SELECT oid, typelem FROM pg_type WHERE typelem <> 0
			UNION ALL SELECT oid, typbasetype FROM pg_type WHERE typbasetype <> 0
			UNION ALL SELECT unnest(ARRAY[rngtypid, rngmultitypid]), rngsubtype FROM pg_range
			UNION ALL SELECT c.reltype, a.atttypid FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid WHERE c.reltype <> 0 AND a.attnum > 0
		), affected (oid) AS (
			`+types+` UNION SELECT h.holder FROM affected m JOIN holds h ON h.held = m.oid
		) SELECT format('%s.%I.%I', c.relnamespace::regnamespace, c.relname, a.attname) FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid
		WHERE c.oid >= 16384 AND c.relkind IN ('r', 'p', 'm') AND c.relpersistence = 'p' AND a.attinhcount = 0 AND a.atttypid IN (SELECT oid FROM affected)
		ORDER BY 1 LIMIT $1`, hazardsMax)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowTo[string])
}
