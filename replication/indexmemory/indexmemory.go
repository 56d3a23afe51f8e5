// Package indexmemory repeats the index builds that fail for lack of memory.
//
// Most index methods spill to disk when maintenance_work_mem is used up. Some fail instead, such as IVFFlat of
// pgvector, so their users raise the setting in their session. Neither the log nor an image records that, and a
// value that suits the leader's machine may not suit this one.
//
// Invariants:
//
//   - Modest: a build begins with the server's own setting, and gets more only after it has failed.
//   - Bounded: it gets at most the Bound, and each attempt at least doubles the memory of the one before.
//   - One at a time: of the builds of this process, one has more memory than the server's setting.
package indexmemory

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// Setting is PostgreSQL's setting for the memory of an index build.
const Setting = "maintenance_work_mem"

// MiB is an amount of memory. Zero stands for the server's own setting.
type MiB int64

// String returns the amount as a value of Setting.
func (m MiB) String() string { return fmt.Sprintf("%dMB", int64(m)) }

const (
	// DefaultBytes is the bound unless the operator chooses another.
	DefaultBytes = 2 << 30
	// firstGuess is for a failure that does not say how much the build needs.
	firstGuess MiB = 128
)

// Bound is the most memory that a build gets beyond the server's own setting.
type Bound struct {
	Bytes int64  // 0: DefaultBytes
	Name  string // of the setting or flag that raises it, as errors tell it
}

// MiB returns the bound as an amount.
func (b Bound) MiB() MiB { return MiB(max(1, cmp.Or(b.Bytes, DefaultBytes)>>20)) }

// BoundError says that a build needs more than the bound. It does not wrap the server's error, because
// that would count as a refusal, which a new copy of the database resolves. A copy needs the same memory.
type BoundError struct {
	Bound Bound
	Said  string // by the server
}

func (e *BoundError) Error() string {
	return fmt.Sprintf("an index build needs more than %d MiB of memory (%s): raise %s", int64(e.Bound.MiB()), e.Said, cmp.Or(e.Bound.Name, Setting))
}

// Lacks reports whether a statement has failed for lack of memory. No translation changes the name of a setting.
func Lacks(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && pg.Code == "54000" && strings.Contains(pg.Message, Setting) // program_limit_exceeded
}

// required finds the need in pgvector's message. That saves attempts, each of which may rewrite a table.
var required = regexp.MustCompile(`memory required is (\d{1,12}) MB`)

// Next returns the memory for another attempt after one with had, or a *BoundError. Lacks must be true of failure.
func (b Bound) Next(had MiB, failure error) (MiB, error) {
	pg, _ := errors.AsType[*pgconn.PgError](failure)
	need := min(firstGuess, b.MiB())
	if m := required.FindStringSubmatch(pg.Message); m != nil {
		n, _ := strconv.ParseInt(m[1], 10, 64) // twelve digits fit
		need = MiB(max(1, n))
	}
	if had >= b.MiB() || need > b.MiB() {
		return 0, &BoundError{Bound: b, Said: pg.Message}
	}
	return min(max(need, 2*had), b.MiB()), nil
}

// turn is held by the attempt that has more memory. A process works for one server.
var turn = make(chan struct{}, 1)

// AwaitTurn waits until no other attempt has more memory. The caller must hold no lock of the database meanwhile.
func AwaitTurn(ctx context.Context) (end func(), _ error) {
	select {
	case turn <- struct{}{}:
		return func() { <-turn }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Run calls build, which uses conn outside a transaction, and repeats it with more memory while it lacks that.
func (b Bound) Run(ctx context.Context, conn *pgx.Conn, build func() error) error {
	return b.Repeat(ctx, conn, build(), build)
}

// Repeat is Run for a build whose first attempt has ended with err.
func (b Bound) Repeat(ctx context.Context, conn *pgx.Conn, err error, build func() error) error {
	for memory := MiB(0); Lacks(err); {
		if memory, err = b.Next(memory, err); err == nil {
			err = attempt(ctx, conn, memory, build)
		}
	}
	return err
}

func attempt(ctx context.Context, conn *pgx.Conn, memory MiB, build func() error) error {
	end, err := AwaitTurn(ctx)
	if err != nil {
		return err
	}
	defer end()
	if _, err := conn.Exec(ctx, "SELECT pg_catalog.set_config($1, $2, false)", Setting, memory.String()); err != nil {
		return fmt.Errorf("set %s to %v: %w", Setting, memory, err)
	}
	failure := build()
	_, err = conn.Exec(ctx, "RESET "+Setting)
	return cmp.Or(failure, err)
}
