package undo

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/partitionkey"
	"quorate/replication/pgsession"
)

// table is one that the transaction has changed.
type table struct {
	id        uint32 // in the log
	number    int    // in the script
	name      string // quoted
	restarted bool   // TRUNCATE has reset its sequences

	shown                    string // name, quoted only where that is needed
	columns                  string // names and types, as apply.sql compares them
	sameKey                  string // the condition that rows t and r have one key; empty: there is no key
	keyColumns, keyOperators string // those of sameKey, as arrays
	pairBy                   string // the columns of t that an UPDATE of the script does not change
}

// describe reads the table's columns and key. Identity columns count as part of the key where
// rows are paired, because no UPDATE can set them.
func (t *table) describe(ctx context.Context, conn *pgx.Conn) error {
	return conn.QueryRow(ctx, `WITH columns AS (SELECT * FROM pg_attribute WHERE attrelid = $1::text::regclass AND attnum > 0 AND NOT attisdropped),
		key AS (SELECT a.attname, o.oprname, o.oprnamespace, o.oid::regoperator AS operator
		          FROM (SELECT * FROM pg_index WHERE indrelid = $1::text::regclass AND (indisprimary OR indisreplident) ORDER BY indisprimary DESC LIMIT 1) i,
		               unnest(i.indkey::int2[], i.indclass::oid[]) k (attnum, opclass)
		          JOIN columns a USING (attnum) JOIN pg_opclass c ON c.oid = k.opclass
		          JOIN pg_amop m ON (m.amopfamily, m.amoplefttype, m.amoprighttype) = (c.opcfamily, c.opcintype, c.opcintype)
		          JOIN pg_operator o ON o.oid = m.amopopr
		         WHERE CASE (SELECT amname FROM pg_am WHERE oid = c.opcmethod) WHEN 'btree' THEN m.amopstrategy = 3 ELSE o.oprname = '=' END)
		SELECT $1::text::regclass::text,
		       (SELECT coalesce(string_agg(format('%I %s', attname, format_type(atttypid, atttypmod)), ', ' ORDER BY attnum), '') FROM columns),
		       (SELECT coalesce(string_agg(format('t.%I OPERATOR(%s.%s) r.%1$I', attname, oprnamespace::regnamespace, oprname), ' AND '), '') FROM key),
		       ARRAY(SELECT attname FROM key ORDER BY attname)::text, ARRAY(SELECT operator FROM key ORDER BY attname)::text,
		       (SELECT coalesce(string_agg(format('t.%I', attname), ', ' ORDER BY attnum), '') FROM columns WHERE attname IN (SELECT attname FROM key) OR attidentity = 'a')`,
		t.name).Scan(&t.shown, &t.columns, &t.sameKey, &t.keyColumns, &t.keyOperators, &t.pairBy)
}

// checkPartitioning refuses a partition by a key that depends on OIDs. These differ between databases,
// so the rows that the log names under this table are in other partitions here.
func (t *table) checkPartitioning(ctx context.Context, conn *pgx.Conn) error {
	var differs bool
	err := conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_partition_ancestors($1::text::regclass) p JOIN pg_partitioned_table h ON h.partrelid = p.relid
		WHERE `+partitionkey.ByOID+`)`, t.name).Scan(&differs)
	if err == nil && differs {
		err = errors.New("it is a partition by the hash of an enum or by other OIDs, which holds other rows in each database. To get back what was there, use quorate restore --before --table")
	}
	return err
}

// copies names the table that holds the rows as text, from before and after the transaction. Each table has
// its own, because the table's owner may write to it.
func (t *table) copies() string { return fmt.Sprint("quorate.undo_rows_", t.number) }

// copyRows adds the present rows to the copies. A cast to text could be one that the owner has defined.
func (t *table) copyRows(ctx context.Context, conn *pgx.Conn, old bool) error {
	statement := fmt.Sprintf(`INSERT INTO %s SELECT ROW(%s)::text, format('%%s', t.*), %t FROM ONLY %s t`, t.copies(), t.pairBy, old, t.name)
	_, err := conn.Exec(ctx, "SELECT quorate.run_as_owner($1::text::regclass, $2)", t.name, statement)
	return err
}

// createCopies creates that table.
func (t *table) createCopies(ctx context.Context, conn *pgx.Conn) error {
	var owner string
	if err := conn.QueryRow(ctx, "SELECT relowner::regrole::text FROM pg_class WHERE oid = $1::text::regclass", t.name).Scan(&owner); err != nil {
		return err
	}
	_, err := conn.PgConn().Exec(ctx, fmt.Sprintf(`DROP TABLE IF EXISTS %[1]s; CREATE UNLOGGED TABLE %[1]s (key text COLLATE "C", content text COLLATE "C", old bool);
		GRANT INSERT ON %[1]s TO %[2]s`, t.copies(), owner)).ReadAll()
	return err
}

func copyTables(ctx context.Context, conn *pgx.Conn, tables []*table) error {
	for _, t := range tables {
		err := t.checkPartitioning(ctx, conn)
		if err == nil {
			err = t.describe(ctx, conn)
		}
		if err == nil {
			err = t.createCopies(ctx, conn)
		}
		if err == nil {
			err = t.copyRows(ctx, conn, true)
		}
		if err != nil {
			return fmt.Errorf("copy the old rows of %s: %w", t.name, pgsession.RedactError(err))
		}
	}
	return nil
}

// differences calls f with the literals for each row that the transaction has changed: as it was,
// as it was left, and, without a key, how many such rows were left.
func (t *table) differences(ctx context.Context, conn *pgx.Conn, f func(before, after, equal string) error) error {
	if err := t.copyRows(ctx, conn, false); err != nil {
		return fmt.Errorf("copy the new rows of %s: %w", t.name, pgsession.RedactError(err))
	}
	changed := fmt.Sprintf(`(SELECT key, content, count(*) FILTER (WHERE old) AS before, count(*) FILTER (WHERE NOT old) AS after
		FROM %s GROUP BY key, content HAVING count(*) FILTER (WHERE old) <> count(*) FILTER (WHERE NOT old)) changed`, t.copies())
	query := `SELECT quote_nullable(max(content) FILTER (WHERE before > 0)), quote_nullable(max(content) FILTER (WHERE after > 0)), 'NULL'
		FROM ` + changed + " GROUP BY key ORDER BY length(key), key"
	if t.sameKey == "" {
		query = `SELECT quote_nullable(CASE WHEN before > after THEN content END), quote_nullable(CASE WHEN after > before THEN content END), after::text
			FROM ` + changed + ", generate_series(1, abs(before - after)) ORDER BY content"
	}
	rows, _ := conn.Query(ctx, query)
	var before, after, equal string
	if _, err := pgx.ForEachRow(rows, []any{&before, &after, &equal}, func() error { return f(before, after, equal) }); err != nil {
		return fmt.Errorf("write the changed rows of %s: %w", t.name, pgsession.RedactError(err))
	}
	return nil
}
