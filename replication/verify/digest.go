package verify

import (
	"context"
	_ "embed"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgversion"
	"quorate/replication/sqltext"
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

// keyTexts returns the text of the key columns. A cast to text could be one of the
// table's owner.
func (t *Table) keyTexts() string { return t.eachKey("format('%s', ", ")") }

func (t *Table) keyColumns() string { return t.eachKey("", "") }

// eachKey lists the key columns, each between two pieces of SQL.
func (t *Table) eachKey(before, after string) string {
	columns := make([]string, len(t.Key))
	for i, k := range t.Key {
		columns[i] = before + "t." + pgx.Identifier{k}.Sanitize() + after
	}
	return strings.Join(columns, ", ")
}

// bounds returns the condition of a range. The server reads each literal as the type of its column. It
// would cast a text, and such a cast can be one of the table's owner.
func (p *Part) bounds() (where string) {
	where = "true"
	for _, b := range []struct {
		operator string
		key      []string
	}{{">", p.After}, {"<=", p.Through}} {
		if b.key == nil {
			continue
		}
		values := make([]string, len(b.key))
		for i, v := range b.key {
			values[i] = sqltext.Literal(v) + "::" + p.Table.Types[i]
		}
		where += fmt.Sprintf(" AND (%s) %s (%s)", p.Table.keyColumns(), b.operator, strings.Join(values, ", "))
	}
	return where
}

// rowDigest returns SQL for the digest of one row: of all columns in the order of their
// names, because a partition may have them in another order in another region.
func rowDigest(ctx context.Context, conn *pgx.Conn, t *Table) (string, error) {
	var columns string
	err := conn.QueryRow(ctx, `SELECT coalesce(string_agg(format('t.%I', attname), ', ' ORDER BY attname::text COLLATE "C"), '')
		FROM pg_attribute WHERE attrelid = $1::text::regclass AND attnum > 0 AND NOT attisdropped`, t.quoted()).Scan(&columns)
	if err != nil {
		return "", fmt.Errorf("read the columns of %s: %w", t, err)
	}
	return `hashtextextended(ROW(` + columns + `)::text COLLATE "C", 0)`, nil
}

// digest returns the number of rows in a part's range, and their digest.
func digest(ctx context.Context, conn *pgx.Conn, p *Part) (count int64, sum string, err error) {
	row, err := rowDigest(ctx, conn, p.Table)
	if err != nil {
		return 0, "", err
	}
	type total struct {
		Count int64
		Sum   string
	}
	totals, err := read[total](ctx, conn, p.Table, fmt.Sprintf("SELECT count(*), coalesce(sum(%s::numeric), 0)::text AS sum FROM %s t WHERE %s", row, p.Table.from(), p.bounds()))
	if err == nil && len(totals) != 1 {
		err = fmt.Errorf("the query has given %d rows", len(totals))
	}
	if err != nil {
		return 0, "", fmt.Errorf("compute the digest of %s: %w", p.Table, err)
	}
	return totals[0].Count, totals[0].Sum, nil
}

// each returns the rows of a part's range, or the objects of the schema, by key.
func each(ctx context.Context, conn *pgx.Conn, p *Part) ([]Row, error) {
	if p.Kind == Objects {
		return objectsBothWays(ctx, conn, p.Names)
	}
	return keyed(ctx, conn, p, "ALL")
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

// keyed returns the first rows of a part's range by key. limit is the argument of LIMIT.
func keyed(ctx context.Context, conn *pgx.Conn, p *Part, limit string) ([]Row, error) {
	row, err := rowDigest(ctx, conn, p.Table)
	if err != nil {
		return nil, err
	}
	return read[Row](ctx, conn, p.Table, fmt.Sprintf("SELECT ARRAY[%s]::text[] AS key, %s::text AS digest FROM %s t WHERE %s ORDER BY %s LIMIT %s",
		p.Table.keyTexts(), row, p.Table.from(), p.bounds(), p.Table.keyColumns(), limit))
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
	id := func(key []string) string { return strings.Join(key, "\x00") }
	mine := make(map[string]Row, len(here))
	for _, r := range here {
		mine[id(r.Key)] = r
	}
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
