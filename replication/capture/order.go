package capture

import (
	"math"

	"quorate/replication/entry"
)

// Order decides in which order the commits of several databases' streams are passed on: that of the server's WAL.
// It does no I/O and takes no lock. The zero value has no stream.
type Order struct {
	streams map[entry.Database]*progress
	told    entry.LSN // everything up to here was passed on
}

// progress is how far one stream is.
type progress struct {
	passed entry.LSN // it has no further commit that ends at or below this
	held   entry.LSN // the beginning of the commit that it has next; 0: not known
}

// Join adds the stream of a database that has no commit up to a position.
func (o *Order) Join(db entry.Database, since entry.LSN) {
	if o.streams == nil {
		o.streams = make(map[entry.Database]*progress)
	}
	o.streams[db] = &progress{passed: since}
}

// Leave removes the stream of a database in which nothing commits any more.
func (o *Order) Leave(db entry.Database) { delete(o.streams, db) }

// Reach notes that a stream has passed on all its commits that end at or below a position.
func (o *Order) Reach(db entry.Database, lsn entry.LSN) {
	p := o.streams[db]
	p.passed = max(p.passed, lsn)
}

// Hold notes that the next commit of a stream begins at a position. It reports false if the order is past that,
// which a stream can find that has joined late.
func (o *Order) Hold(db entry.Database, begin entry.LSN) bool {
	o.streams[db].held = begin
	return begin >= o.told
}

// MayPass reports whether no other stream can have a commit before the one that a stream holds.
func (o *Order) MayPass(db entry.Database) bool {
	begin := o.streams[db].held
	for other, p := range o.streams {
		if other != db && p.passed < begin && p.held <= begin {
			return false
		}
	}
	return true
}

// Pass notes that the commit which a stream held was passed on. No stream has another one within its record.
func (o *Order) Pass(db entry.Database, end entry.LSN) {
	o.streams[db].held, o.told = 0, max(o.told, end)
	for _, p := range o.streams {
		p.passed = max(p.passed, end)
	}
}

// Advance returns the position up to which all streams have passed everything on; 0 if that is no news.
func (o *Order) Advance() entry.LSN {
	lowest := entry.LSN(math.MaxUint64)
	for _, p := range o.streams {
		lowest = min(lowest, p.passed)
	}
	if len(o.streams) == 0 || lowest <= o.told {
		return 0
	}
	o.told = lowest
	return lowest
}
