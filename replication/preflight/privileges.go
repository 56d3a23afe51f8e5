package preflight

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
)

// privilegesNamedMax is how many privileges a problem names.
const privilegesNamedMax = 3

// wrongPrivileges finds privileges on Quorate's objects that differ from those it has set. Clients may be unable to
// write without one that is missing.
func wrongPrivileges(ctx context.Context, conn *pgx.Conn) ([]Problem, error) {
	named, missing, excess, err := catalog.WrongPrivileges(ctx, conn, privilegesNamedMax)
	if err != nil || missing+excess == 0 {
		return nil, err
	}
	list := strings.Join(named, "; ")
	if more := missing + excess - len(named); more > 0 {
		list += fmt.Sprintf("; and %d more", more)
	}
	return []Problem{{Name: "privileges", Fatal: missing > 0, Text: "the privileges on Quorate's own objects were changed: " + list,
		Mend: inReadWriteTransaction("SELECT quorate.set_privileges()")}}, nil
}
