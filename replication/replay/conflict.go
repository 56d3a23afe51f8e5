package replay

import (
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/entry"
	"quorate/replication/pgsession"
)

// ConflictError: the database differs from what the log says it contained. Replay must
// stop, because continuing would be wrong. Every retry finds the same, until the table
// is repaired or the database re-seeded.
type ConflictError struct {
	Slot  uint64
	Table string // schema.name; "" if no single table is concerned
	Key   string // the row's identity; "" if the change has none
	Want  string // what was expected
	Found string // what was found instead; "" if PostgreSQL refused
	Err   error  // PostgreSQL's error, if it refused
	// Misfit: the row has other columns or types than its table, so the log may not have what the leader has stored.
	Misfit bool

	plan *plan // the plan of the statement that has failed; nil if it had none
}

// Error leaves the key out: errors are logged, and a key is part of a row.
func (e *ConflictError) Error() string {
	var b strings.Builder
	fmt.Fprintf(&b, "conflict in slot %d", e.Slot)
	if e.Table != "" {
		fmt.Fprintf(&b, ", table %s", e.Table)
	}
	fmt.Fprintf(&b, ": expected %s", e.Want)
	if e.Found != "" {
		fmt.Fprintf(&b, ", met %s", e.Found)
	}
	if e.Err != nil {
		fmt.Fprintf(&b, ": %v", pgsession.RedactError(e.Err))
	}
	if e.Misfit {
		b.WriteString(": the row does not fit its table, so only a copy of the database that wrote it has the right values")
	}
	return b.String()
}

func (e *ConflictError) Unwrap() error { return e.Err }

// isConflict reports whether PostgreSQL refused because of the data or the
// schema, so that the same changes will be refused again.
func isConflict(err error) bool {
	var pg *pgconn.PgError
	if !errors.As(err, &pg) || len(pg.Code) != 5 {
		return false
	}
	switch pg.Code[:2] {
	case "0A", "21", "22", "23", "2B", "2F", "38", "39", "3D", "3F", "42", "44", "54", "P0":
		return true
	}
	return pg.Code == "55000"
}

// isRefusal reports whether the error came from PostgreSQL.
func isRefusal(err error) bool {
	var pg *pgconn.PgError
	return errors.As(err, &pg)
}

// OutOfLocks reports whether a batch has filled the server's lock table, which is the usual reason for
// "out of shared memory". The region that wrote its transactions held their locks one at a time, so
// a part of the batch may succeed.
func OutOfLocks(err error) bool { return isCode(err, "53200") }

// isLockConflict reports whether another session was in the way, so that the same batch
// may succeed later.
func isLockConflict(err error) bool {
	var pg *pgconn.PgError
	if !errors.As(err, &pg) {
		return false
	}
	switch pg.Code {
	case "55P03", "40P01", "40001": // lock_not_available, deadlock_detected, serialization_failure
		return true
	case "XX000": // Another session has changed the same row of a catalog. PostgreSQL never translates this message.
		return strings.HasPrefix(pg.Message, "tuple concurrently ")
	}
	return false
}

// rowKey describes the identity of a row for people.
func rowKey(p *plan, vals []entry.Value) string {
	const valueBytesShown = 200
	var names, values strings.Builder
	for i, k := range p.key {
		if i > 0 {
			names.WriteString(", ")
			values.WriteString(", ")
		}
		names.WriteString(p.rel.Columns[p.cols[k].source].Name)
		switch v := vals[p.cols[k].source]; {
		case v.Kind == entry.Null:
			values.WriteString("null")
		case len(v.Data) > valueBytesShown:
			values.Write(v.Data[:valueBytesShown])
			values.WriteString("…")
		default:
			values.Write(v.Data)
		}
	}
	if names.Len() == 0 {
		return ""
	}
	return "(" + names.String() + ")=(" + values.String() + ")"
}
