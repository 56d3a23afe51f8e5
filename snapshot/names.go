package snapshot

import (
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
)

// unreadableNames are, by the OID of a type, the cases in which no other server can look up the name
// that a value %[1]s is written as. The leader shows the number once a temporary table is gone, and
// built-in objects have one number everywhere. Package typinput reads a name with its arguments.
var unreadableNames = map[uint32]string{
	2205: `WHEN %[1]s::pg_catalog.text OPERATOR(pg_catalog.~) '^pg_(toast_)?temp_[0-9]+[.]' THEN %[1]s::pg_catalog.oid::pg_catalog.text`, // regclass
	24:   overloaded("regproc", "regprocedure"),
	2203: overloaded("regoper", "regoperator"),
}

func overloaded(name, withArguments string) string {
	return `WHEN pg_catalog.to_` + name + `(%[1]s::pg_catalog.text) IS NULL THEN CASE WHEN %[1]s::pg_catalog.oid OPERATOR(pg_catalog.<) '10000'
		THEN %[1]s::pg_catalog.oid::pg_catalog.text ELSE %[1]s::pg_catalog.` + withArguments + `::pg_catalog.text END`
}

// selectList returns what is read from each row of a table, and whether that is just its columns.
func selectList(sh tableShape) (list string, plain bool) {
	plain = true
	columns := make([]string, len(sh.table.Columns))
	for i, name := range sh.table.Columns {
		columns[i] = pgx.Identifier{name}.Sanitize()
		if i < len(sh.types) && unreadableNames[sh.types[i]] != "" { // the contents of large objects have no types
			plain = false
			columns[i] = fmt.Sprintf("CASE "+unreadableNames[sh.types[i]]+" ELSE %[1]s::pg_catalog.text END", columns[i])
		}
	}
	return strings.Join(columns, ", "), plain
}
