package indexmemory

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

func TestAttempts(t *testing.T) {
	for _, tc := range []struct {
		name, message string
		bound         MiB
		want          []MiB
	}{
		{"the message has the need", "memory required is 94 MB, maintenance_work_mem is 64 MB", 500, []MiB{94, 188, 376, 500}},
		{"the need is the bound", "memory required is 94 MB, maintenance_work_mem is 64 MB", 94, []MiB{94}},
		{"the need is beyond the bound", "memory required is 94 MB, maintenance_work_mem is 64 MB", 93, nil},
		{"the message has no figure", "maintenance_work_mem is too low", 0, []MiB{128, 256, 512, 1024, 2048}},
		{"the bound is below the first guess", "maintenance_work_mem is too low", 100, []MiB{100}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			failure := fmt.Errorf("build: %w", &pgconn.PgError{Code: "54000", Message: tc.message})
			if !Lacks(failure) {
				t.Fatal("the failure is not recognised")
			}
			bound := Bound{Bytes: int64(tc.bound) << 20}
			var got []MiB
			memory, err := bound.Next(0, failure)
			for ; err == nil; memory, err = bound.Next(memory, failure) {
				got = append(got, memory)
			}
			if _, atBound := errors.AsType[*BoundError](err); !atBound || Lacks(err) || !slices.Equal(got, tc.want) {
				t.Errorf("attempts with %v and then %v, want %v and the bound", got, err, tc.want)
			}
		})
	}
}

func TestOtherLimitsAreNotOfMemory(t *testing.T) {
	if Lacks(&pgconn.PgError{Code: "54000", Message: "index row size 3016 exceeds btree version 4 maximum 2704"}) {
		t.Error("an entry that is too large counts as a lack of memory")
	}
}
