package replay

import (
	"runtime"
	"slices"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/entry"
)

// All followers read the same entries, so a transaction that exhausts the memory of one exhausts that of all. A run
// copies its values twice before they are sent. So a row that would fill a run is sent by itself, and is then in memory
// only as it was read and as a message to the server. A confined statement has it once more, in its text.

// collectBytes is the size of a row whose copies are freed at once, so that the next row can use their memory.
const collectBytes = 16 << 20

// changeLargeRow applies a row of some size with a statement of its own.
func (a *applier) changeLargeRow(p *plan, c *entry.Change, size int) error {
	if err := a.sendRun(p.target); err != nil {
		return err
	}
	a.large = true
	err := a.changeRow(p, c)
	a.large = false
	clear(a.params[:cap(a.params)])
	clear(a.row[:cap(a.row)])
	if size >= collectBytes {
		runtime.GC()
	}
	return err
}

// room is no message, but enlarges the connection's buffer by so many bytes. The driver would enlarge it
// for one parameter after the other, and copy a large value each time.
type room int

var _ pgproto3.FrontendMessage = room(0)

func (n room) Encode(dst []byte) ([]byte, error) { return slices.Grow(dst, int(n)), nil }
func (room) Decode([]byte) error                 { return nil }
func (room) Frontend()                           {}

// reserve precedes a statement that is put into the connection's buffer.
func (pl *pipeline) reserve(params [][]byte) {
	const overhead = 8 // of a parameter: its length and its format
	size := 0
	for _, p := range params {
		size += len(p) + overhead
	}
	if pl.buffered += size; size >= flushBytes {
		pl.conn.Frontend().Send(room(size + flushBytes)) // the rest is for the statement's text
	}
}
