package restore

import (
	"context"
	"slices"
	"sync"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/replication/replay"
)

const (
	// prefetchRowsMin is the number of rows of a table from which a query pays.
	prefetchRowsMin = 64
	// firstUserOID is above the types whose operators a session of the restore finds.
	firstUserOID = 10_000
	// The batch before may hold a lock, or the key may have no usable index.
	prefetchSettings = `SET default_transaction_read_only = on; SET lock_timeout = '10ms'; SET statement_timeout = '2s'; SET enable_seqscan = off; SET jit = off;
		SET constraint_exclusion = off; SET enable_sort = off; SET enable_incremental_sort = off`
	// A superuser's query must call no function of a table's owner. The planner does so for expressions
	// of indexes and statistics, and the name may still be a view's.
	callsNothing = `SELECT EXISTS (SELECT FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid
		WHERE c.oid = to_regclass($1) AND c.relkind = 'r' AND a.attname = $2::name AND a.atttypid = $3::oid AND a.attgenerated <> 'v'
		  AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND (indexprs IS NOT NULL OR indpred IS NOT NULL))
		  AND NOT EXISTS (SELECT FROM pg_statistic_ext WHERE stxrelid = c.oid AND stxexprs IS NOT NULL))`
)

// prefetch reads the rows that each batch will change into the server's buffers, while replay applies
// the one before. Replay has one connection, which otherwise spends a third of its time reading and
// evicting pages. Nothing depends on a prefetch, so its errors do not count. Replay holds schema while
// it may change that.
func (l *Loaded) prefetch(ctx context.Context, batches <-chan batch, schema *sync.Mutex) {
	conn, err := l.Connect(ctx)
	if err != nil {
		return
	}
	defer pgsession.Close(conn)
	if _, err := conn.PgConn().Exec(ctx, prefetchSettings).ReadAll(); err != nil {
		return
	}
	reader := entry.NewReader(entry.NewRelationCache())
	for b := range batches {
		for table, keys := range changedKeys(reader, b.work) {
			if len(keys) >= prefetchRowsMin {
				schema.Lock()
				readRows(ctx, conn, table, keys)
				schema.Unlock()
			}
		}
	}
}

func readRows(ctx context.Context, conn *pgx.Conn, table *entry.Relation, keys []string) {
	name, key := pgx.Identifier{table.Schema, table.Name}.Sanitize(), table.Columns[keyColumn(table)]
	var safe bool
	if conn.QueryRow(ctx, callsNothing, name, key.Name, key.TypeOID).Scan(&safe) == nil && safe {
		// No index has the column tableoid, so the row's page is read. The order keeps the planner to the key's index.
		column := pgx.Identifier{key.Name}.Sanitize()
		_, _ = conn.Exec(ctx, "SELECT count(tableoid) FROM (SELECT tableoid FROM ONLY "+name+" WHERE "+column+" = ANY ($1) ORDER BY "+column+") found", keys)
	}
}

// changedKeys returns those of the rows that small transactions update or delete.
func changedKeys(reader *entry.Reader, work []replay.Transaction) map[*entry.Relation][]string {
	keys := make(map[*entry.Relation][]string)
	for i := range work {
		if work[i].Payload.Type != entry.TypeTransaction {
			continue
		}
		reader.Reset()
		reader.Feed(work[i].Payload.Body)
		for c, ok, _ := reader.Next(); ok; c, ok, _ = reader.Next() {
			if c.Op != entry.Update && c.Op != entry.Delete {
				continue
			}
			row := c.Old
			if c.OldKind == 0 {
				row = c.New
			}
			if at := keyColumn(c.Relation); at >= 0 && row[at].Kind == entry.Text {
				keys[c.Relation] = append(keys[c.Relation], string(row[at].Data))
			}
		}
	}
	return keys
}

// keyColumn returns the column of a table's unique key; -1 unless that is one column of a built-in type.
func keyColumn(table *entry.Relation) int {
	isKey := func(c entry.Column) bool { return c.Key }
	at := slices.IndexFunc(table.Columns, isKey)
	if at < 0 || table.Identity == 'f' || table.Columns[at].TypeOID >= firstUserOID || slices.ContainsFunc(table.Columns[at+1:], isKey) {
		return -1
	}
	return at
}
