package verify

import (
	"context"
	_ "embed"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgversion"
)

// settings determine the text form of values, from which digests are computed. The server would take longer to
// compile schemaQuery than to run it.
const settings = `SET LOCAL search_path = pg_catalog; SET LOCAL DateStyle = 'ISO, MDY'; SET LOCAL IntervalStyle = postgres;
	SET LOCAL TimeZone = 'UTC'; SET LOCAL extra_float_digits = 3; SET LOCAL bytea_output = hex; SET LOCAL lc_monetary = 'C';
	SET LOCAL lc_numeric = 'C'; SET LOCAL lc_time = 'C'; SET LOCAL quote_all_identifiers = off; SET LOCAL row_security = off;
	SET LOCAL enable_seqscan = on; SET LOCAL enable_bitmapscan = on; SET LOCAL jit = off`

// schemaQuery lists the objects of a database with two digests of each.
//
//go:embed schema.sql
var schemaQuery string

func (t *Table) quoted() string { return pgx.Identifier{t.Schema, t.Name}.Sanitize() }

func (t *Table) from() string {
	if t.Only {
		return "ONLY " + t.quoted()
	}
	return t.quoted()
}

// objectsBothWays returns the objects of the schema with their exact and their loose digests.
func objectsBothWays(ctx context.Context, conn *pgx.Conn, names []string) ([]Row, error) {
	all, err := objects(ctx, conn, names, false)
	if err != nil {
		return nil, err
	}
	return all, addLoose(ctx, conn, all, names)
}

// objectsAgainst returns the objects of the schema. Only those that differ from the leader's get a loose digest,
// because replay waits meanwhile.
func objectsAgainst(ctx context.Context, conn *pgx.Conn, p *Part) ([]Row, error) {
	here, err := objects(ctx, conn, p.Names, false)
	if err != nil {
		return nil, err
	}
	var names []string
	for _, d := range differences("", p.Each, here) {
		if d.What == Different {
			names = append(names, d.Key[1])
		}
	}
	if len(names) == 0 {
		return here, nil
	}
	return here, addLoose(ctx, conn, here, names)
}

// addLoose gives the objects with some names their loose digests; nil stands for all names.
func addLoose(ctx context.Context, conn *pgx.Conn, all []Row, names []string) error {
	loosely, err := objects(ctx, conn, names, true)
	if err != nil {
		return err
	}
	loose := make(map[[2]string]string, len(loosely))
	for _, o := range loosely {
		loose[[2]string(o.Key)] = o.Digest
	}
	for i := range all {
		all[i].Loose = loose[[2]string(all[i].Key)]
	}
	return nil
}

// objects returns the objects of the schema. schema.sql describes the arguments.
func objects(ctx context.Context, conn *pgx.Conn, names []string, loosely bool) ([]Row, error) {
	// Without a prepared statement the planner knows the names, and skips the other definitions.
	rows, err := conn.Query(ctx, schemaQuery, pgx.QueryExecModeDescribeExec, names, loosely)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(r pgx.CollectableRow) (x Row, err error) {
		err = r.Scan(&x.Key, &x.Digest, &x.Portable)
		return x, err
	})
}

// major returns the major version of a session's server.
func major(conn *pgx.Conn) int {
	return pgversion.Major(conn.PgConn().ParameterStatus("server_version"))
}

// portable returns the objects that all major versions list, with the digests on which they
// agree.
func portable(objects []Row) (all []Row) {
	for _, o := range objects {
		if o.Portable != "" {
			all = append(all, Row{Key: o.Key, Digest: o.Portable})
		}
	}
	return all
}

// differences compares the leader's rows with those here. Objects that are only Respelled come last.
func differences(of string, there, here []Row) (out []Difference) {
	mine := byKey(here)
	var respelled []Difference
	for _, r := range there {
		own, ok := mine[id(r.Key)]
		switch {
		case !ok:
			out = append(out, Difference{of, r.Key, Missing})
		case own.Digest == r.Digest:
		case r.Loose != "" && own.Loose == r.Loose:
			respelled = append(respelled, Difference{of, r.Key, Respelled})
		default:
			out = append(out, Difference{of, r.Key, Different})
		}
		delete(mine, id(r.Key))
	}
	for _, r := range here {
		if _, left := mine[id(r.Key)]; left {
			out = append(out, Difference{of, r.Key, Extra})
		}
	}
	return append(out, respelled...)
}

func byKey(rows []Row) map[string]Row {
	all := make(map[string]Row, len(rows))
	for _, r := range rows {
		all[id(r.Key)] = r
	}
	return all
}
