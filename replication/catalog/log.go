package catalog

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
)

// LogRow is an effective entry as shown in quorate.log. Rows with Opening or Gap are not
// shown; quorate.outcome needs them.
type LogRow struct {
	Slot        uint64
	Transaction uint64 // its xid where it committed
	Time        time.Time
	Region      string
	Incarnation uint64   // of the database where it committed; 0: not known
	Tables      []string // nil: it changed none
	Rows        uint64
	Elsewhere   bool // it belongs to another database, so Tables and Rows are not known
	Bytes       uint64
	Trace       string // "": none
	Opening     string // region and incarnation that began to lead, as in quorate.transaction_id
	Gap         bool   // entries before this slot were not recorded
}

// OpeningOf returns LogRow.Opening.
func OpeningOf(region string, incarnation uint64) string {
	return fmt.Sprintf("%s:%016x", region, incarnation)
}

// LogBatch holds entries of one shard in slot order.
type LogBatch struct {
	Shard string
	Rows  []LogRow
}

// logColumns is a row of quorate.log_columns: transactions of one database that changed the
// same tables, or an opening or a gap.
type logColumns struct {
	shard       string
	first, last *LogRow

	// For each transaction its distance from the first one.
	slots, transactions, times, rows, bytes []int32
	traces                                  []*string
}

// add adds a transaction, unless it is too far from the first one.
func (c *logColumns) add(r *LogRow) bool {
	first := c.first
	distances := [...]int64{int64(r.Slot - first.Slot), int64(r.Transaction - first.Transaction), r.Time.Sub(first.Time).Microseconds(),
		int64(r.Rows - first.Rows), int64(r.Bytes - first.Bytes)}
	for _, d := range distances {
		if d != int64(int32(d)) {
			return false
		}
	}
	c.last = r
	for i, column := range [...]*[]int32{&c.slots, &c.transactions, &c.times, &c.rows, &c.bytes} {
		*column = append(*column, int32(distances[i]))
	}
	if r.Trace != "" {
		c.traces = append(c.traces, make([]*string, len(c.slots)-1-len(c.traces))...)
		c.traces = append(c.traces, &r.Trace)
	}
	return true
}

const insertColumns = `INSERT INTO quorate.log_columns (shard, first_slot, last_slot, opening, region, tables, first_transaction, first_time, first_rows, first_bytes,
	slots, transactions, times, rows, bytes, traces) VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16)`

// values returns the parameters of insertColumns.
func (c *logColumns) values() []any {
	first := c.first
	values := []any{c.shard, int64(first.Slot), int64(c.last.Slot)}
	if len(c.slots) == 0 {
		var opening *string
		if !first.Gap {
			opening = &first.Opening
		}
		return append(append(values, opening), make([]any, 12)...)
	}
	var writer *string
	if first.Incarnation != 0 {
		writer = new(OpeningOf(first.Region, first.Incarnation))
	}
	var rows *int64
	if !first.Elsewhere {
		rows = new(int64(first.Rows))
	}
	values = append(values, writer, first.Region, first.Tables, int64(first.Transaction), first.Time, rows, int64(first.Bytes), c.slots, c.transactions)
	for _, column := range [...][]int32{c.times, c.rows, c.bytes} {
		if !slices.ContainsFunc(column, func(distance int32) bool { return distance != 0 }) {
			column = nil
		}
		values = append(values, column)
	}
	return append(values, c.traces)
}

// columns packs the batch.
func (b LogBatch) columns() []*logColumns {
	var all []*logColumns
	open := make(map[string]*logColumns) // by region, incarnation and tables
	var last *logColumns
	var key []byte
	for i := range b.Rows {
		r := &b.Rows[i]
		if r.Gap || r.Opening != "" {
			all = append(all, &logColumns{shard: b.Shard, first: r, last: r})
			continue
		}
		if last == nil || last.first.Region != r.Region || last.first.Incarnation != r.Incarnation || last.first.Elsewhere != r.Elsewhere || !slices.Equal(last.first.Tables, r.Tables) {
			key = binary.BigEndian.AppendUint64(key[:0], r.Incarnation)
			key = append(append(strconv.AppendBool(key, r.Elsewhere), r.Region...), 0)
			for _, table := range r.Tables {
				key = append(append(key, table...), 0)
			}
			last = open[string(key)]
		}
		if last == nil || !last.add(r) {
			last = &logColumns{shard: b.Shard, first: r}
			last.add(r)
			open[string(key)] = last
			all = append(all, last)
		}
	}
	return all
}

// AppendLog appends batches. It is called about once a second. What is stored from the first
// slot of a batch on is replaced.
func AppendLog(ctx context.Context, conn *pgx.Conn, batches ...LogBatch) error {
	var shards []string
	var from []int64
	var all []*logColumns
	for _, b := range batches {
		if len(b.Rows) > 0 {
			shards, from, all = append(shards, b.Shard), append(from, int64(b.Rows[0].Slot)), append(all, b.columns()...)
		}
	}
	if len(shards) == 0 {
		return nil
	}
	statements := &pgx.Batch{}
	// An earlier attempt may have succeeded without an answer.
	statements.Queue(`DELETE FROM quorate.log_columns c USING unnest($1::text[], $2::bigint[]) b (shard, first_slot)
		WHERE c.shard = b.shard AND c.last_slot >= b.first_slot`, shards, from)
	for _, c := range all {
		statements.Queue(insertColumns, c.values()...)
	}
	err := commitAllLocally(ctx, conn, statements)
	if err != nil {
		return fmt.Errorf("append to quorate.log of shards %s: %w", strings.Join(shards, ", "), err)
	}
	return nil
}

// LogEnd returns the last slot that quorate.log has of a shard, 0 if none.
func LogEnd(ctx context.Context, conn *pgx.Conn, shard string) (uint64, error) {
	var last int64
	err := conn.QueryRow(ctx, `SELECT greatest((SELECT max(last_slot) FROM quorate.log_batch WHERE shard = $1),
		(SELECT max(last_slot) FROM quorate.log_columns WHERE shard = $1), 0)`, shard).Scan(&last)
	if err != nil {
		return 0, fmt.Errorf("find the end of quorate.log: %w", err)
	}
	return uint64(last), nil
}

// PruneLog deletes what is in quorate.log for longer than age, and then the oldest until at
// most bytes are stored. It returns how many rows of its tables it deleted.
func PruneLog(ctx context.Context, conn *pgx.Conn, age time.Duration, bytes int64) (int64, error) {
	var gone int64
	err := pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "SET LOCAL synchronous_commit = local; SET TRANSACTION READ WRITE"); err != nil {
			return err
		}
		return tx.QueryRow(ctx, "SELECT quorate.prune_log($1, $2)", age, bytes).Scan(&gone)
	})
	if err != nil {
		return 0, fmt.Errorf("prune quorate.log: %w", err)
	}
	return gone, nil
}
