package preflight

import (
	"errors"
	"fmt"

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
			p.Mend = "make sure that it holds no tables: Quorate replicates one database per server"
			if pg, ok := errors.AsType[*pgconn.PgError](n.Err); ok && pg.Code == "53300" {
				p.Mend = "repeat the check when clients have left some connections free"
			}
		case n.Forgotten:
			p.Name, p.Text = "scratch_databases", fmt.Sprintf("scratch database %s holds tables and is more than a day old: no other region has it", n.Name)
			p.Mend = "move what must stay to another server, then DROP DATABASE " + pgx.Identifier{n.Name}.Sanitize()
		case n.Closed:
			p.Text = fmt.Sprintf("database %s on this server holds tables, which are closed to writes because only database %s is replicated", n.Name, replicated)
			p.Mend = "move it to another server with pg_dump, then DROP DATABASE " + pgx.Identifier{n.Name}.Sanitize()
		default:
			p.Text = fmt.Sprintf("database %s on this server holds tables: its commits would be acknowledged without being replicated", n.Name)
			p.Mend, p.Fatal = "move it to another server (Quorate replicates one database per server): see docs/guides/second-application.md", true
		}
		problems = append(problems, p)
	}
	return problems
}
