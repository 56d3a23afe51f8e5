package verify

import (
	"context"
	_ "embed"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/partitionkey"
)

// tablesQuery lists the tables whose rows are compared, with their keys.
//
//go:embed tables.sql
var tablesFile string

var tablesQuery = partitionkey.Fill(tablesFile)

func allTables(ctx context.Context, conn *pgx.Conn, shard string) ([]Table, error) {
	tables, err := listTables(ctx, conn, shard, Table{})
	if err != nil {
		return nil, err
	}
	large, err := largeObjects(ctx, conn, shard)
	return append(tables, large...), err
}

// listTables leaves out large objects. If named has a name, it lists that table at most.
func listTables(ctx context.Context, conn *pgx.Conn, shard string, named Table) ([]Table, error) {
	rows, _ := conn.Query(ctx, tablesQuery, pgx.QueryExecModeDescribeExec, shard, named.Schema, named.Name)
	tables, err := pgx.CollectRows(rows, func(r pgx.CollectableRow) (t Table, err error) {
		err = r.Scan(&t.oid, &t.Schema, &t.Name, &t.Only, &t.Locks, &t.Key, &t.Types, &t.Order)
		return t, err
	})
	if err != nil {
		return nil, fmt.Errorf("list the tables: %w", err)
	}
	return tables, nil
}

// find returns this database's description of a part's table, which must be equal to the part's. Statements
// are made from a description, and a call, unlike the log, is not signed.
func find(ctx context.Context, conn *pgx.Conn, shard string, p *Part) (*Table, error) {
	named := p.Table
	if named == nil || named.Name == "" {
		return nil, errors.New("a part to be compared names no table")
	}
	for _, bound := range [][]string{p.After, p.Through} {
		if bound != nil && len(bound) != len(named.Key) {
			return nil, fmt.Errorf("the range of a part does not fit the key of %s", named)
		}
	}
	t, err := described(ctx, conn, shard, named)
	if err == nil && t == nil {
		err = fmt.Errorf("there is no table %s with that primary key", named)
	}
	return t, err
}

// described returns the table of this database that is equal to named, or nil.
func described(ctx context.Context, conn *pgx.Conn, shard string, named *Table) (*Table, error) {
	tables, err := listTables(ctx, conn, shard, *named)
	if err != nil {
		return nil, err
	}
	for _, t := range append(tables, largeObjectList, largeObjectPages) {
		if t.Equal(named) {
			return &t, nil
		}
	}
	return nil, nil
}

// UnknownTableError says that a name stands for no rows that are compared.
type UnknownTableError struct{ Name string }

func (e *UnknownTableError) Error() string {
	return fmt.Sprintf("no replicated table %s: give schema.name, and for a partition by the hash of an enum the table that it belongs to", e.Name)
}

// Expand returns the names of the tables that some names stand for: a partitioned table stands for its partitions.
func (l *Leader) Expand(ctx context.Context, names []string) (map[string]bool, error) {
	all, err := allTables(ctx, l.conn, "")
	if err != nil {
		return nil, err
	}
	listed, wanted := make(map[string]bool, len(all)), map[string]bool{}
	for _, t := range all {
		listed[t.String()] = true
	}
	for _, name := range names {
		if listed[name] {
			wanted[name] = true
			continue
		}
		rows, _ := l.conn.Query(ctx, `
			SELECT n.nspname || '.' || c.relname, c.relkind = 'r'
			  FROM pg_class p JOIN pg_namespace s ON s.oid = p.relnamespace, unnest(quorate.family(p.oid)) member
			  JOIN pg_class c ON c.oid = member JOIN pg_namespace n ON n.oid = c.relnamespace
			 WHERE p.relkind = 'p' AND s.nspname || '.' || p.relname = $1`, name)
		var member string
		var leaf, hasLeaves, found bool
		family, err := pgx.ForEachRow(rows, []any{&member, &leaf}, func() error {
			wanted[member], hasLeaves, found = true, hasLeaves || leaf, found || listed[member]
			return nil
		})
		if err != nil {
			return nil, fmt.Errorf("list the partitions of %s: %w", name, err)
		}
		if family.RowsAffected() == 0 || hasLeaves && !found {
			return nil, &UnknownTableError{name}
		}
	}
	return wanted, nil
}
