package decoding

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
)

// The kinds of the findings of the second oracle.
const (
	stoppedFollower = "a follower does not apply the log"
	wrongRows       = "a region has other rows"
)

// content returns the rows of the session's schema in their order, each with its table and the names of its columns.
func content(ctx context.Context, conn *pgx.Conn, schema string) ([]string, error) {
	const union = `SELECT string_agg(format($$SELECT %L || ' ' || (to_jsonb(t) || jsonb_build_object('body', left(body, 12) || ' ' || md5(body))) FROM %s t$$,
		relname, oid::regclass), ' UNION ALL ') FROM pg_class WHERE relnamespace = $1::text::regnamespace AND relkind IN ('r', 'm')`
	var query string
	if err := conn.QueryRow(ctx, union, schema).Scan(&query); err != nil {
		return nil, err
	}
	rows, _ := conn.Query(ctx, query, pgx.QueryExecModeSimpleProtocol)
	texts, err := pgx.CollectRows(rows, pgx.RowTo[string])
	slices.Sort(texts)
	return texts, err
}

func (r *round) contentIn(region string) ([]string, error) {
	conn, err := connect(r.ctx, r.in.DSN(region))
	if err != nil {
		return nil, err
	}
	defer conn.Close(r.ctx)
	return content(r.ctx, conn, r.schema)
}

// compareTables is the second oracle. It returns a finding unless the followers have the leader's rows.
func (r *round) compareTables() error {
	if err := r.followersApply(); err != nil {
		return &finding{kind: stoppedFollower, detail: err.Error()}
	}
	want, err := r.contentIn(r.leader)
	if err != nil {
		return fmt.Errorf("read the tables of %s: %w", r.leader, err)
	}
	return r.requireRows(want, r.Others(r.leader))
}

// requireRows returns a finding unless some regions have these rows.
func (r *round) requireRows(want, regions []string) error {
	for _, region := range regions {
		got, err := r.contentIn(region)
		if err != nil {
			return fmt.Errorf("read the tables of %s: %w", region, err)
		}
		if !slices.Equal(want, got) {
			return &finding{kind: wrongRows, detail: fmt.Sprintf("%s has %d rows instead of %d\nit lacks %s\nit has   %s",
				region, len(got), len(want), firstMissing(want, got), firstMissing(got, want))}
		}
	}
	return nil
}

// firstMissing returns the first of some rows that is not among other sorted ones.
func firstMissing(rows, among []string) string {
	for _, row := range rows {
		if _, found := slices.BinarySearch(among, row); !found {
			return row
		}
	}
	return "no other row"
}
