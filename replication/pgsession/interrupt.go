package pgsession

import "context"

// Name is an SQL expression for a row t of pg_stat_get_activity. No later session has the same name.
const Name = `t.pid || ' ' || extract(epoch FROM t.backend_start)`

// Interrupter is called before the sidecar terminates sessions whose transactions have written. A session that
// is terminated in COMMIT shows its rows at once, although no majority may have them. The sidecar then calls
// done with the Name of each session that it has terminated.
type Interrupter func() (done func(sessions []string))

type interrupterKey struct{}

// WithInterrupter returns a context in which Interrupt calls i.
func WithInterrupter(ctx context.Context, i Interrupter) context.Context {
	return context.WithValue(ctx, interrupterKey{}, i)
}

// Interrupt calls the Interrupter of ctx, if there is one.
func Interrupt(ctx context.Context) (done func(sessions []string)) {
	if i, ok := ctx.Value(interrupterKey{}).(Interrupter); ok {
		return i()
	}
	return func([]string) {}
}
