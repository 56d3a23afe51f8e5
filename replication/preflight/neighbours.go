package preflight

import (
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/catalog"
)

// NeighbourProblems returns what an operator must know of the other databases of a server.
func NeighbourProblems(neighbours []catalog.Neighbour, replicated string) (problems []Problem) {
	for _, n := range neighbours {
		p := Problem{Name: "other_databases"}
		switch {
		case n.Err != nil:
			p.Text = fmt.Sprintf("cannot check database %s (%v)", n.Name, n.Err)
			p.Mend = "make sure that it holds no tables, because it is not replicated"
			if pg, ok := errors.AsType[*pgconn.PgError](n.Err); ok && pg.Code == "53300" {
				p.Mend = "repeat the check when clients have left some connections free"
			} else if strings.HasPrefix(n.Name, catalog.StrayPrefix) {
				p.Mend = "Quorate has put it aside and does not need it: save what you can, then " + dropLocal(n.Name)
			}
		case n.Forgotten:
			p.Name, p.Text = "scratch_databases", fmt.Sprintf("scratch database %s holds tables and is more than a day old: no other region has it", n.Name)
			p.Mend = "to keep it, give it a name that postgres.scratch_databases does not match, and run paxosctl database replicate; otherwise " + dropLocal(n.Name)
		case n.Kept:
			p.Name, p.Text = "scratch_databases", fmt.Sprintf("database %s is still a scratch database, because postgres.scratch_databases has matched its name before: no other region has it", n.Name)
			p.Mend = "paxosctl database replicate -- " + quoted(n.Name) + " # while this region leads; or drop it"
		case n.Closed:
			p.Text = fmt.Sprintf("database %s on this server holds tables, which are closed to writes because it is local and not replicated", n.Name)
			p.Mend = "paxosctl database replicate -- " + quoted(n.Name) + " # while this region leads; or save it with pg_dump, and drop it"
			if strings.HasPrefix(n.Name, catalog.StrayPrefix) {
				p.Mend = "Quorate has put it aside and does not need it: save what you need with pg_dump, then " + dropLocal(n.Name)
			} else if catalog.AlwaysLocal(n.Name, nil) {
				p.Mend = "move them to a replicated database, such as " + replicated + ", with pg_dump, and drop them here"
			}
		default:
			p.Text = fmt.Sprintf("database %s on this server holds tables: its commits would be acknowledged without being replicated", n.Name)
			p.Mend, p.Fatal = "move its tables to a replicated database, or it to another server: see docs/guides/databases.md#local-databases", true
		}
		problems = append(problems, p)
	}
	return problems
}

// dropLocal returns the steps that drop a local database, also where transactions are read-only because the region does not lead.
func dropLocal(database string) string {
	return "SET default_transaction_read_only = off, then DROP DATABASE " + pgx.Identifier{database}.Sanitize()
}
