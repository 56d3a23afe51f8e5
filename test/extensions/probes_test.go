package extensions

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// probesSQL writes queries for what the text of rows does not show. The first kind reads a column in its binary form, or
// a box as a geometry. The second asks an index for a value that its table has, by the most selective operator of its class.
const probesSQL = `
	SELECT format('SELECT md5(string_agg(v, ''''::bytea ORDER BY v)) FROM (SELECT %s(%I) FROM %s) s (v)', coalesce(nullif(typsend, 0)::regproc::text, 'ST_AsEWKB'), attname, c.oid::regclass)
	  FROM pg_class c JOIN pg_attribute ON attrelid = c.oid JOIN pg_type y ON y.oid = atttypid
	 WHERE relnamespace = 'work'::regnamespace AND relkind IN ('r', 'm') AND y.oid >= 16384 AND typtype = 'b' AND typelem = 0 AND (typsend <> 0 OR typname IN ('box2d', 'box3d'))
	UNION ALL
	SELECT format('SELECT count(*)::text FROM (SELECT FROM %1$s %2$s %3$I OPERATOR(%4$s.%5$s) (SELECT %3$I FROM %1$s ORDER BY id LIMIT 1) %6$s) s', indrelid::regclass,
	              CASE amoppurpose WHEN 's' THEN 'WHERE' ELSE 'ORDER BY' END, attname, oprnamespace::regnamespace, oprname, CASE amoppurpose WHEN 'o' THEN 'LIMIT 1' END)
	  FROM pg_index JOIN pg_class c ON c.oid = indrelid AND relnamespace = 'work'::regnamespace AND relname LIKE 'of\_%'
	       JOIN pg_attribute ON (attrelid, attnum) = (indrelid, indkey[0]) JOIN pg_opclass k ON k.oid = indclass[0],
	       LATERAL (SELECT * FROM pg_amop JOIN pg_operator o ON o.oid = amopopr WHERE amopfamily = opcfamily AND amoplefttype = opcintype AND amoprighttype = opcintype
	                 ORDER BY array_position('{=,~=,@>,&&,&&&,&/&}', oprname::text), amoppurpose DESC LIMIT 1) o`

// probe returns the answers of a database to some queries, with indexes wherever they apply.
func probe(ctx context.Context, dsn string, queries []string) (answers []string, _ error) {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	if _, err := conn.Exec(ctx, setPath+"; SET enable_seqscan = off; SET jit = off"); err != nil {
		return nil, err
	}
	answers = make([]string, len(queries))
	for i, sql := range queries {
		if err := conn.QueryRow(ctx, "SELECT coalesce(("+sql+"), 'nothing')", pgx.QueryExecModeSimpleProtocol).Scan(&answers[i]); err != nil {
			return nil, fmt.Errorf("%s: %w", sql, err)
		}
	}
	return answers, nil
}

// probeAlike returns an error unless some databases answer all probes as the leader does.
func (r *round) probeAlike(dsns ...string) error {
	queries := list[string](r, probesSQL)
	want, err := probe(r.t.Context(), r.DSN(r.leader), queries)
	if err != nil {
		return err
	}
	var all []error
	for _, dsn := range dsns {
		got, err := probe(r.t.Context(), dsn, queries)
		all = append(all, err)
		for i := range got {
			if got[i] != want[i] {
				all = append(all, fmt.Errorf("%s answers %s, and the leader %s: %s", dsn, got[i], want[i], queries[i]))
			}
		}
	}
	r.probes += len(queries) * len(dsns)
	return errors.Join(all...)
}
