package verify

import (
	"context"
	"encoding/json"
)

// Each statement on a table may run functions of its owner, so all go through read or write.

// read returns the rows of a query on a table. The query must name its columns as T's fields, and
// contain its values, because it cannot have parameters.
func read[T any](ctx context.Context, t *tableRows, query string) (rows []T, err error) {
	var answer []byte
	// An aggregate over a sorted subquery takes the rows in that order.
	err = t.conn.QueryRow(ctx, "SELECT quorate.read_as_owner($1::text::regclass, $2)", t.quoted(), "SELECT coalesce(json_agg(r), '[]')::text FROM ("+query+") r").Scan(&answer)
	if err != nil {
		return nil, err
	}
	return rows, json.Unmarshal(answer, &rows)
}

// write runs a statement that changes a table.
func write(ctx context.Context, t *tableRows, statement string) error {
	_, err := t.conn.Exec(ctx, "SELECT quorate.run_as_owner($1::text::regclass, $2)", t.quoted(), statement)
	return err
}
