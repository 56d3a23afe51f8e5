package replay

import (
	"errors"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

// Hidden indexes go before an index of the application is made idle, and only once.
func TestBuildsEndBeforeIndexIdles(t *testing.T) {
	state := fallbackState{hiddenIndexes: true}
	r := refusalOf(&ConflictError{Table: "public.t", Err: &pgconn.PgError{Code: "23505", SchemaName: "public", ConstraintName: "u"}})
	state.enableNext(r)
	if state.enableNext(r); !state.rowByRow || !state.withoutBuilds || state.idle != nil {
		t.Errorf("after two refusals: %+v", state)
	}
	if state.enableNext(r); len(state.idle) != 1 || state.enableNext(r) != nil {
		t.Errorf("after three refusals: %+v", state)
	}
}

// TestFallbacksEnd repeats one refusal: each fallback that fits is tried once, in order.
func TestFallbacksEnd(t *testing.T) {
	const domains, hollow, lend, lenient, lift, rowByRow, idle, compress = 1, 2, 3, 4, 7, 8, 11, 12
	row := func(code, constraint string) error {
		return &ConflictError{Slot: 7, Table: "public.t", Err: &pgconn.PgError{Code: code, SchemaName: "public", ConstraintName: constraint}}
	}
	for _, tc := range []struct {
		name string
		err  error
		want []int
	}{
		{"a check constraint", row("23514", "c"), []int{lift, rowByRow}},
		{"a missing right", row("42501", ""), []int{lend, lift, rowByRow}},
		{"a value out of range", row("22008", ""), []int{lenient, lift, rowByRow}},
		{"a unique index", row("23505", "u"), []int{rowByRow, idle}},
		{"a large index entry", row("54000", "i"), []int{lift, rowByRow, compress}},
		{"a missing row", &ConflictError{Table: "public.t", Found: "no row"}, []int{rowByRow}},
		{"a schema change", &ConflictError{Slot: 7, Want: wantSchemaChange, Err: &pgconn.PgError{Code: "23514"}}, []int{domains, hollow, rowByRow}},
		{"a refusal without a table", &pgconn.PgError{Code: "22003"}, []int{rowByRow}},
		{"a lost connection", errors.New("EOF"), nil},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var state fallbackState
			var got []int
			for range len(fallbacks) + 1 {
				next := state.enableNext(refusalOf(tc.err))
				for i := range fallbacks {
					if next == &fallbacks[i] {
						got = append(got, i)
					}
				}
			}
			if !slices.Equal(got, tc.want) {
				t.Errorf("fallbacks %v, want %v", got, tc.want)
			}
		})
	}
}
