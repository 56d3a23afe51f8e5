package tracker

import "bytes"

// Commit is a transaction that has written, and whose request the server has answered. It may have failed.
type Commit struct {
	Xid uint64
	// Last says that the request ended with the commit, and Only that it was nothing but COMMIT.
	Last, Only bool
}

// commitsMax bounds the transactions of one request that are told.
const commitsMax = 64

// commits finds the transactions whose wait the gateway can time. A request here is all that the client has sent since
// the session was last quiet.
type commits struct {
	tags     int  // of the request's commands so far
	explicit bool // the last one was COMMIT
	mixed    bool // the server or the client may have done other work after a commit

	ended    []Commit
	answered int // so many of them have had their ReadyForQuery
}

// sent notes that the client sends something.
func (c *commits) sent(quiet bool) {
	if quiet {
		c.tags, c.mixed = 0, false
	}
	c.mixed = c.mixed || c.tags > 0
}

// end notes that the transaction with an announced id has ended.
func (c *commits) end(id string) {
	if len(c.ended) < commitsMax {
		c.ended = append(c.ended, Commit{Xid: XidOf(id)})
	}
}

// heard takes a message that the client gets. due says that the server owes further answers.
func (c *commits) heard(kind byte, body []byte, due bool) {
	switch kind {
	case commandComplete:
		c.tags, c.explicit = c.tags+1, isCommit(body)
		c.mixed = c.mixed || bytes.HasPrefix(body, []byte("CALL")) || bytes.HasPrefix(body, []byte("DO"))
	case errorResponse:
		c.mixed = true
	case readyForQuery:
		if len(c.ended) == c.answered+1 && c.tags == 1 && !c.mixed && !due {
			c.ended[c.answered].Last, c.ended[c.answered].Only = true, c.explicit
		}
		c.answered = len(c.ended)
	}
}

// NextCommit returns a transaction whose request was answered, each one once; false: there is no further one. Only
// sessions with Options.Keeps have any.
func (t *Tracker) NextCommit() (Commit, bool) {
	c := &t.commits
	if c.answered == 0 {
		return Commit{}, false
	}
	next := c.ended[0]
	c.ended, c.answered = append(c.ended[:0], c.ended[1:]...), c.answered-1
	return next, true
}
