package verify

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/sqltext"
)

// onePlan leaves each statement on a table one plan: a scan of the key's index, a fetch by ctid, or a scan of the
// whole table if that has no key.
var onePlan = [][2]string{
	{"enable_indexscan", "on"}, {"enable_tidscan", "on"}, {"enable_seqscan", "off"}, {"enable_bitmapscan", "off"}, {"enable_indexonlyscan", "off"},
	{"enable_sort", "off"}, {"enable_incremental_sort", "off"}, {"max_parallel_workers_per_gather", "0"},
}

// tableRows reads one table within a transaction. The leader, replay and a Reader all read rows through it.
type tableRows struct {
	*Table
	conn *pgx.Conn
	// hash is SQL for the digest of the row t: of all columns in the order of their names, because a partition may
	// have them in another order in another region.
	hash string
}

// openRows puts onePlan in force for the rest of the transaction.
func openRows(ctx context.Context, conn *pgx.Conn, t *Table) (*tableRows, error) {
	var columns string
	err := conn.QueryRow(ctx, `SELECT coalesce(string_agg(format('t.%I', attname), ', ' ORDER BY attname::text COLLATE "C"), '')
		FROM pg_attribute WHERE attrelid = $1::text::regclass AND attnum > 0 AND NOT attisdropped`, t.quoted()).Scan(&columns)
	if err != nil {
		return nil, fmt.Errorf("read the columns of %s: %w", t, err)
	}
	var set strings.Builder
	for _, s := range onePlan {
		fmt.Fprintf(&set, "SET LOCAL %s = %s;", s[0], s[1])
	}
	if _, err := conn.PgConn().Exec(ctx, set.String()).ReadAll(); err != nil {
		return nil, err
	}
	return &tableRows{Table: t, conn: conn, hash: `hashtextextended(ROW(` + columns + `)::text COLLATE "C", 0)`}, nil
}

// presentPlanning returns the statements that take onePlan back.
func presentPlanning(ctx context.Context, conn *pgx.Conn) (statements string, err error) {
	names := make([]string, len(onePlan))
	for i, s := range onePlan {
		names[i] = s[0]
	}
	err = conn.QueryRow(ctx, `SELECT string_agg(format('SET LOCAL %s = %L;', name, current_setting(name)), '') FROM unnest($1::text[]) name`, names).Scan(&statements)
	return statements, err
}

// nextRange ends a part's range after rowsMax rows, or at end if that comes first. It then fills in the digest or the
// list of these rows. A *SkippedError says that the regions need not have the same rows.
func nextRange(ctx context.Context, conn *pgx.Conn, p *Part, rowsMax int, end []string) (*tableRows, error) {
	if err := checkPartitions(ctx, conn, p.Table); err != nil {
		return nil, err
	}
	r, err := openRows(ctx, conn, p.Table)
	if err != nil {
		return nil, err
	}
	if p.Through = end; len(r.Key) > 0 {
		last, err := read[Row](ctx, r, fmt.Sprintf("SELECT %s AS key FROM %s OFFSET %d LIMIT 1", r.keyTexts(), r.inRange(p.After, end), rowsMax-1))
		if err != nil {
			return nil, err
		}
		if len(last) > 0 {
			p.Through = last[0].Key
		}
	}
	if p.Kind == Rows {
		p.Count, p.Digest, err = r.digest(ctx, p)
	} else {
		p.Each, err = r.list(ctx, p, unlimited)
	}
	return r, err
}

// digest returns the number of rows in a part's range, and their digest.
func (r *tableRows) digest(ctx context.Context, p *Part) (count int64, sum string, err error) {
	type total struct {
		Count int64
		Sum   string
	}
	totals, err := read[total](ctx, r, fmt.Sprintf("SELECT count(*), coalesce(sum(%s::numeric), 0)::text AS sum FROM %s", r.hash, r.inRange(p.After, p.Through)))
	if err == nil && len(totals) != 1 {
		err = fmt.Errorf("the query has given %d rows", len(totals))
	}
	if err != nil {
		return 0, "", fmt.Errorf("compute the digest of %s: %w", r.Table, err)
	}
	return totals[0].Count, totals[0].Sum, nil
}

const unlimited = -1

// list returns the keys and digests of the first rows of a part's range.
func (r *tableRows) list(ctx context.Context, p *Part, limit int) ([]Row, error) {
	query := fmt.Sprintf("SELECT %s AS key, %s::text AS digest FROM %s", r.keyTexts(), r.hash, r.inRange(p.After, p.Through))
	if limit != unlimited {
		query += " LIMIT " + strconv.Itoa(limit)
	}
	return read[Row](ctx, r, query)
}

// bucketCount is the number of groups into which the rows of a table without a key fall by their digests.
const bucketCount = 4096

// buckets divides a table by the digests of its rows, so that a write changes only one or two of the results.
func (r *tableRows) buckets(ctx context.Context) ([]Row, error) {
	// OFFSET keeps the planner from computing each digest twice.
	return read[Row](ctx, r, fmt.Sprintf(`SELECT ARRAY[(d & %d)::text] AS key, count(*) || ' ' || sum(d::numeric) AS digest
		FROM (SELECT %s AS d FROM %s t OFFSET 0) s GROUP BY d & %[1]d`, bucketCount-1, r.hash, r.from()))
}

// addValues gives the rows of a part their values.
func (r *tableRows) addValues(ctx context.Context, p *Part) error {
	types, err := r.columnTypes(ctx)
	if err != nil {
		return err
	}
	// In arrays, because a function takes at most 100 arguments.
	var names, texts []string
	for name := range types {
		column := pgx.Identifier{name}.Sanitize()
		names = append(names, sqltext.Literal(name))
		texts = append(texts, fmt.Sprintf("CASE WHEN t.%s IS DISTINCT FROM NULL THEN format('%%s', t.%s) END", column, column))
	}
	rows, err := read[Row](ctx, r, fmt.Sprintf(`SELECT json_object(ARRAY[%s]::text[], ARRAY[%s]::text[]) AS "values" FROM %s`,
		strings.Join(names, ", "), strings.Join(texts, ", "), r.inRange(p.After, p.Through)))
	if err != nil {
		return err
	}
	if len(rows) != len(p.Each) {
		return fmt.Errorf("%d rows of %s were read, %d before", len(rows), p.Table, len(p.Each))
	}
	for i, row := range rows {
		p.Each[i].Values = row.Values
	}
	return nil
}

// columnTypes returns the types of the columns to write, by name. Stored generated ones are among them if all regions can take their values.
func (r *tableRows) columnTypes(ctx context.Context) (map[string]string, error) {
	rows, _ := r.conn.Query(ctx, `SELECT attname::text, format_type(atttypid, -1) FROM pg_attribute
		WHERE attrelid = $1::text::regclass AND attnum > 0 AND NOT attisdropped
		  AND (attgenerated = '' OR attnum IN (SELECT number FROM quorate.replayed_columns($1::text::regclass)))`, r.quoted())
	types := map[string]string{}
	var name, typ string
	_, err := pgx.ForEachRow(rows, []any{&name, &typ}, func() error { types[name] = typ; return nil })
	return types, err
}

// lookupsMax is the number of keys that one statement looks up.
const lookupsMax = 100

// lookUp returns for each key that of the row which the index finds by it, or nil. The two may be spelled
// differently, as 1.0 and 1.00 are.
func (r *tableRows) lookUp(ctx context.Context, keys [][]string) (found [][]string, err error) {
	for some := range slices.Chunk(keys, lookupsMax) {
		queries := make([]string, len(some))
		for i, key := range some {
			queries[i] = fmt.Sprintf("SELECT (SELECT %s FROM (%s) t WHERE %s) AS key", r.keyTexts(), r.nearest("t.*", key), r.has(key))
		}
		rows, err := read[Row](ctx, r, strings.Join(queries, " UNION ALL "))
		if err != nil {
			return nil, err
		}
		if len(rows) != len(some) {
			return nil, fmt.Errorf("%d keys of %s have given %d answers", len(some), r.Table, len(rows))
		}
		for _, row := range rows {
			found = append(found, row.Key)
		}
	}
	return found, nil
}

// remove deletes the row that lookUp finds by a key.
func (r *tableRows) remove(ctx context.Context, key []string) error {
	return write(ctx, r, fmt.Sprintf("DELETE FROM %s t WHERE t.ctid = (%s) AND %s", r.from(), r.nearest("t.ctid", key), r.has(key)))
}

// insert inserts a row. types are those of columnTypes.
func (r *tableRows) insert(ctx context.Context, types map[string]string, values map[string]*string) error {
	var names, places []string
	for name, v := range values {
		value := "NULL"
		if v != nil {
			value = sqltext.Literal(*v) + "::" + types[name]
		}
		names, places = append(names, pgx.Identifier{name}.Sanitize()), append(places, value)
	}
	return write(ctx, r, fmt.Sprintf("INSERT INTO %s (%s) OVERRIDING SYSTEM VALUE VALUES (%s)", r.quoted(), strings.Join(names, ", "), strings.Join(places, ", ")))
}
