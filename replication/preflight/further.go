package preflight

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/catalog"
	"quorate/replication/ownname"
	"quorate/replication/pgsession"
)

// furtherBySlots is an array with the names of the further databases. Every role may read slots, but not origins.
const furtherBySlots = `ARRAY(SELECT DISTINCT database::text FROM pg_replication_slots WHERE slot_name ~ '` + ownname.FurtherSlot + `'
	AND database <> current_database() AND NOT starts_with(database, 'quorate_') ORDER BY 1)`

// Further returns the names of the further databases of a region. conn leads to its first one.
func Further(ctx context.Context, conn *pgx.Conn) (names []string, err error) {
	if err := conn.QueryRow(ctx, "SELECT "+furtherBySlots).Scan(&names); err != nil {
		return nil, fmt.Errorf("list the further databases: %w", err)
	}
	return names, nil
}

// Adoptable returns the databases beside that of conn which a new cluster replicates.
func Adoptable(ctx context.Context, conn *pgx.Conn, scratch catalog.Scratch) ([]string, error) {
	var names []string
	err := conn.QueryRow(ctx, "SELECT ARRAY(SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2 AND datname <> current_database() ORDER BY 1)").Scan(&names)
	return slices.DeleteFunc(names, func(name string) bool { return catalog.AlwaysLocal(name, scratch) }), err
}

// checkFurther checks what only a session with a further database can see, and whether the server has room for
// all of them. A region that serves goes on without that room, until it has to be seeded.
func checkFurther(ctx context.Context, conn *pgx.Conn, further []string, serves bool) ([]Problem, error) {
	problems, err := Room(ctx, conn, 1+len(further))
	if err != nil {
		return nil, err
	}
	for i := range problems {
		problems[i].Fatal = !serves
	}
	if len(further) >= DatabasesLimit { // a server may have thousands
		return problems, nil
	}
	found, err := InFurther(ctx, conn, further, func(ctx context.Context, other *pgx.Conn) (found []Problem, err error) {
		add := func(fatal bool, name, text, mend string) {
			found = append(found, Problem{Name: name, Text: text, Mend: mend, Fatal: fatal})
		}
		if encoding := other.PgConn().ParameterStatus("server_encoding"); encoding != "UTF8" {
			add(true, "encoding", "it has encoding "+encoding, convertToUTF8)
			return found, nil
		}
		if err := checkLoginTriggers(ctx, other, add); err != nil {
			return nil, err
		}
		err = checkTables(ctx, other, add)
		return found, err
	})
	return append(problems, found...), err
}

// InFurther runs a check in a short session with each of some databases of conn's server, and names the database
// in what it finds. It leaves out a database that has been dropped or closed meanwhile.
func InFurther(ctx context.Context, conn *pgx.Conn, further []string, check func(context.Context, *pgx.Conn) ([]Problem, error)) (problems []Problem, err error) {
	for _, name := range further {
		other, err := pgsession.ConnectBeside(ctx, conn, name)
		if pg, ok := errors.AsType[*pgconn.PgError](err); ok && (pg.Code == "3D000" || pg.Code == "55000") {
			continue
		}
		if err != nil {
			return problems, fmt.Errorf("database %s: %w", name, err)
		}
		found, err := check(ctx, other)
		pgsession.Close(other)
		if err != nil {
			return problems, fmt.Errorf("database %s: %w", name, err)
		}
		for _, p := range found {
			problems = append(problems, p.in(name))
		}
	}
	return problems, nil
}
