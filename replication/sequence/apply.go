package sequence

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
)

// If a value is outside the sequence's limits, these have changed since the sample. The
// nearest possible value still ensures that nothing beyond it was handed out.
//
// With OFFSET each mark is looked up by itself, whatever the statistics of the catalogs are.
const applyQuery = `SELECT pg_catalog.array_agg(oid), pg_catalog.array_agg(value), ` + remembers + ` FROM (
SELECT c.oid, pg_catalog.setval(c.oid::pg_catalog.regclass, least(greatest(CASE
	WHEN NOT $4::bool THEN m.value
	WHEN s.seqincrement > 0 THEN greatest(m.value, pg_catalog.pg_sequence_last_value(c.oid))
	ELSE least(m.value, pg_catalog.pg_sequence_last_value(c.oid)) END, s.seqmin), s.seqmax), true) AS value
FROM unnest($1::text[], $2::text[], $3::int8[]) AS m(schema, name, value),
LATERAL (SELECT c.oid FROM pg_catalog.pg_class c WHERE c.relname = m.name::name AND c.relkind = 'S'
	AND c.relnamespace = (SELECT n.oid FROM pg_catalog.pg_namespace n WHERE n.nspname = m.schema::name) OFFSET 0) c,
LATERAL (SELECT * FROM pg_catalog.pg_sequence s WHERE s.seqrelid = c.oid OFFSET 0) s) applied`

// remembers is true in a database that keeps the last mark of each sequence, as one with schema
// quorate does.
const remembers = `pg_catalog.to_regclass('quorate.last_mark') IS NOT NULL`

// Apply sets the sequences to their marks; the next value of each is the one after it.
// It ignores sequences that do not exist, because they were dropped since the sample.
// marks may contain only the last mark of each sequence. Apply may run in a
// transaction, but a rollback does not undo it.
func Apply(ctx context.Context, conn *pgx.Conn, marks []entry.Mark) error {
	return apply(ctx, conn, marks, false)
}

// Raise is Apply for a region that has ceased to lead, and sets no sequence back. The region's last
// transactions may be effective without the marks for their values. It runs outside a transaction, so
// that the number of marks is not bounded by the lock table.
func Raise(ctx context.Context, conn *pgx.Conn, marks []entry.Mark) error {
	for part := range slices.Chunk(marks, chunk) {
		if err := apply(ctx, conn, part, true); err != nil {
			return err
		}
	}
	return nil
}

func apply(ctx context.Context, conn *pgx.Conn, marks []entry.Mark, onlyForward bool) error {
	if len(marks) == 0 {
		return nil
	}
	schemas, names, values := make([]string, len(marks)), make([]string, len(marks)), make([]int64, len(marks))
	for i, m := range marks {
		schemas[i], names[i], values[i] = m.Schema, m.Name, m.Value
	}
	var sequences []uint32
	var applied []int64
	var remember bool
	err := conn.QueryRow(ctx, applyQuery, schemas, names, values, onlyForward).Scan(&sequences, &applied, &remember)
	if err == nil && remember {
		_, err = conn.Exec(ctx, "SELECT quorate.note_marks($1, $2)", sequences, applied)
	}
	if err != nil {
		return fmt.Errorf("set %d sequences to their marks: %w", len(marks), err)
	}
	return nil
}

// Remember records the present values of all sequences as their last marks, in a database that
// has just been loaded. A client's setval in it is then undone before it leads, as after Apply.
func Remember(ctx context.Context, conn *pgx.Conn) error {
	var all []uint32
	if err := conn.QueryRow(ctx, "SELECT ARRAY(SELECT s.id FROM ("+listQuery+") s (id))").Scan(&all); err != nil {
		return fmt.Errorf("list sequences: %w", err)
	}
	for part := range slices.Chunk(all, chunk) {
		_, err := conn.Exec(ctx, `SELECT quorate.note_marks(pg_catalog.array_agg(o), pg_catalog.array_agg(v))
			FROM pg_catalog.unnest($1::oid[]) o, pg_catalog.pg_sequence_last_value(o) v WHERE v IS NOT NULL`, part)
		if err != nil {
			return fmt.Errorf("record the values of sequences: %w", err)
		}
	}
	return nil
}
