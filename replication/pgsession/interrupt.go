package pgsession

import "sync/atomic"

// Name is an SQL expression for a row t of pg_stat_get_activity. No later session has the same name.
const Name = `t.pid || ' ' || extract(epoch FROM t.backend_start)`

// Interrupter is called before the sidecar terminates sessions whose transactions have written. A session that
// is terminated in COMMIT shows its rows at once, although no majority may have them. The sidecar then calls
// done with the Name of each session that it has terminated.
type Interrupter func() (done func(sessions []string))

// The Interrupter belongs to the process, like the record of signals, so that no caller of Terminate can leave it out.
var interrupter atomic.Pointer[Interrupter]

// SetInterrupter names the Interrupter of the process: that of its region. A process without a region, such as a tool,
// passes nothing on to clients, and so has nothing to hold back.
func SetInterrupter(i Interrupter) { interrupter.Store(&i) }

func interrupt() (done func(sessions []string)) {
	if i := interrupter.Load(); i != nil && *i != nil {
		return (*i)()
	}
	return func([]string) {}
}
