package rewind

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"

	"quorate/replication/capture"
	"quorate/replication/entry"
	"quorate/replication/replay"
)

// ErrStranger: the server sends a commit that differs from the one in the log, so it is
// not the same server any more.
var ErrStranger = errors.New("the server sends a commit that differs from the one in the log at that position")

// Commit is a divergent commit.
type Commit struct {
	Log    string // that it belongs to, see Collector.Judge
	Schema string // of its first change
	In     string // the name of a further database; empty: the first
	Header entry.Header
	Bodies [][]byte // of its entry, or of the fragments, in order
}

// Transaction returns the commit in the form that replay uses.
func (c *Commit) Transaction() replay.Transaction {
	if len(c.Bodies) == 1 {
		return replay.Transaction{Payload: entry.Payload{Type: entry.TypeTransaction, Header: c.Header, Body: c.Bodies[0]}}
	}
	return replay.Transaction{
		Payload: entry.Payload{Type: entry.TypeCommit, Header: c.Header, Fragment: uint32(len(c.Bodies))},
		Fragments: func(yield func(body []byte) error) error {
			for _, body := range c.Bodies {
				if err := yield(body); err != nil {
					return err
				}
			}
			return nil
		},
	}
}

// Collector is a capture.Handler that keeps the divergent commits. It is for one run of
// capture.Peek.
type Collector struct {
	// Judge names the log that a transaction belongs to, and reports whether its outcome is
	// known: then it is effective, or was undone earlier, and not divergent.
	Judge func(b capture.Begin) (log string, known bool)
	// LogOf names the log that the tables of a schema belong to; nil: there is one log.
	LogOf func(schema string) string
	// ShardOf names the shard of a schema, whether it is apart or folded; nil: there is one shard.
	ShardOf func(schema string) string
	// Known reports whether the latest commit whose outcome is known is the expected one.
	Known func(h entry.Header) bool
	// BytesMax limits the total size of the bodies that are kept.
	BytesMax int64

	// Commits are the divergent ones, in order.
	Commits []Commit
	// Ends are the ends of all commits received.
	Ends []entry.LSN
	// Followed: replay wrote something of a log after a divergent commit that belongs to it.
	Followed bool
	// Full: there was more than BytesMax, and the later commits are missing.
	Full bool

	bytes  int64
	open   *Commit // the one being received in fragments
	log    string  // of the one being received
	schema string  // of the one being received
	judged bool
}

// Begin implements capture.Handler.
func (c *Collector) Begin(b capture.Begin) capture.Disposition {
	c.schema = b.Schema
	if c.log, c.judged = c.Judge(b); c.judged || c.Full {
		return capture.Digest
	}
	return capture.Propose
}

// Entry implements capture.Handler.
func (c *Collector) Entry(_ context.Context, p entry.Payload) error {
	if c.open == nil {
		c.open = &Commit{Log: c.log, Schema: c.schema}
	}
	if p.Type != entry.TypeCommit && !c.Full {
		c.bytes += int64(len(p.Body))
		if c.Full = c.bytes > c.BytesMax; !c.Full {
			c.open.Bodies = append(c.open.Bodies, bytes.Clone(p.Body))
		}
	}
	if p.Type == entry.TypeFragment {
		return nil
	}
	c.open.Header = p.Header
	c.Ends = append(c.Ends, p.Header.EndLSN)
	if !c.Full {
		c.Commits = append(c.Commits, *c.open)
	}
	c.open = nil
	return nil
}

// Digest implements capture.Handler.
func (c *Collector) Digest(_ context.Context, h entry.Header) error {
	c.Ends = append(c.Ends, h.EndLSN)
	if c.judged && !c.Known(h) {
		return ErrStranger
	}
	return nil
}

// Merge adds what was collected in a further database.
func (c *Collector) Merge(other *Collector, database string) {
	for _, commit := range other.Commits {
		commit.In = database
		c.Commits = append(c.Commits, commit)
	}
	slices.SortFunc(c.Commits, func(a, b Commit) int { return cmp.Compare(a.Header.EndLSN, b.Header.EndLSN) })
	c.Ends = append(c.Ends, other.Ends...)
	slices.Sort(c.Ends)
	c.bytes += other.bytes
	c.Followed, c.Full = c.Followed || other.Followed, c.Full || other.Full || c.bytes > c.BytesMax
}

// Position implements capture.Handler.
func (c *Collector) Position(context.Context, entry.LSN) error { return nil }

// Drained implements capture.Handler.
func (c *Collector) Drained(context.Context) error { return nil }

// Replayed is capture.Peek's foreign.
func (c *Collector) Replayed(schema string, secondary bool) {
	beneath := func(d Commit) bool { return c.LogOf == nil || d.Log == c.LogOf(schema) }
	if secondary && c.ShardOf != nil {
		// The shard may have been folded since. Its own log has still written nothing of main.
		beneath = func(d Commit) bool { return c.ShardOf(d.Schema) == c.ShardOf(schema) }
	}
	if c.Full || slices.ContainsFunc(c.Commits, beneath) {
		c.Followed = true
	}
}
