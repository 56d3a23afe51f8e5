package sequence

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
)

// Stored is the farthest value that replay has written to the column that owns a sequence.
type Stored struct {
	Sequence uint32 // the OID of the sequence
	Table    uint32 // the OID of a table that got such a value
	Value    int64
}

// NoteStored moves the sequences past the values that no mark covers, and remembers these values until
// one does. Replay calls it in the transaction that writes the rows. So a region that begins to lead
// repeats no stored value, even if the former leader has died before it could log the mark.
func NoteStored(ctx context.Context, conn *pgx.Conn, stored []Stored) error {
	sequences, tables, values := make([]uint32, len(stored)), make([]uint32, len(stored)), make([]int64, len(stored))
	for i, s := range stored {
		sequences[i], tables[i], values[i] = s.Sequence, s.Table, s.Value
	}
	if _, err := conn.Exec(ctx, "SELECT quorate.note_stored($1, $2, $3)", sequences, tables, values); err != nil {
		return fmt.Errorf("move %d sequences past the values in their columns: %w", len(stored), err)
	}
	return nil
}

// Schemas selects sequences; the zero value selects all.
type Schemas struct{ Only, Except []string }

// arguments returns the two lists for quorate.is_selected, which takes no NULL.
func (in Schemas) arguments() []any {
	return []any{append([]string{}, in.Only...), append([]string{}, in.Except...)}
}

// AnyUnlogged reports whether one of some schemas has an unlogged sequence.
func AnyUnlogged(ctx context.Context, conn *pgx.Conn, schemas []string) (some bool, err error) {
	err = conn.QueryRow(ctx, "SELECT EXISTS ("+listQuery+" AND c.relpersistence = 'u' AND n.nspname = ANY ($1::text[]))", schemas).Scan(&some)
	if err != nil {
		return false, fmt.Errorf("look for unlogged sequences: %w", err)
	}
	return some, nil
}

// Restore moves each sequence that is behind its last mark, or behind a value that NoteStored has
// remembered, before the region hands out its values. It reads no table of the application. Nothing
// else may set these sequences meanwhile, not even Apply.
//
// Each chunk of sequences is a transaction, so their number is not bounded by the lock table, and a
// second call goes on where the first one was interrupted.
func Restore(ctx context.Context, conn *pgx.Conn, in Schemas) error {
	var remembered []uint32
	err := conn.QueryRow(ctx, `SELECT ARRAY(SELECT r.sequence FROM (SELECT sequence FROM quorate.last_mark UNION SELECT sequence FROM quorate.unmarked) r
		WHERE quorate.is_selected(r.sequence, $1, $2))`, in.arguments()...).Scan(&remembered)
	if err != nil {
		return fmt.Errorf("list the sequences that have marks: %w", err)
	}
	for part := range slices.Chunk(remembered, chunk) {
		if _, err := conn.Exec(ctx, "SELECT quorate.restore_marks($1)", part); err != nil {
			return fmt.Errorf("set sequences to their last marks: %w", err)
		}
	}
	return nil
}

// ForgetStored follows Restore, when no further mark of another region can arrive. From then on clients
// may set the sequences back.
func ForgetStored(ctx context.Context, conn *pgx.Conn, in Schemas) error {
	if _, err := conn.Exec(ctx, "DELETE FROM quorate.unmarked u WHERE quorate.is_selected(u.sequence, $1, $2)", in.arguments()...); err != nil {
		return fmt.Errorf("forget the stored values of sequences: %w", err)
	}
	return nil
}
