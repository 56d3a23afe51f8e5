package capture

import (
	"fmt"
	"sync/atomic"
	"time"

	"quorate/replication/xid"
)

// counterAgeMax is how long a stream goes on without a new reading of the server's counter. No server uses 2^31 ids in that time.
const counterAgeMax = 15 * time.Minute

// xidExtender turns the protocol's 32-bit transaction ids into full ones. The stream's own last id does not suffice for
// that: a database may get no write while the others of its server use up billions of ids.
type xidExtender struct {
	newest  uint64        // of the stream; only the read loop uses it
	counter atomic.Uint64 // the server's
}

func (x *xidExtender) extend(id uint32) uint64 {
	full := xid.Extend(id, max(x.newest, x.counter.Load()))
	x.newest = max(x.newest, full)
	return full
}

// follow takes a reading of the server's counter, unless it is from before the stream was opened: that may be of a
// server which has been replaced since. It fails if the counter has been unknown for too long.
func (x *xidExtender) follow(r xid.Reading, opened, now time.Time) error {
	known := opened
	if r.At.After(opened) {
		known = r.At
		x.counter.Store(r.Next)
	}
	if age := now.Sub(known); age > counterAgeMax {
		return fmt.Errorf("the server's counter of transaction ids has not been read for %s", age.Round(time.Second))
	}
	return nil
}
