package walsend

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"quorate/replication/entry"
	"quorate/replication/feed"
)

// Position is how far a consumer is: it needs nothing up to and including Slot, and Facts hold
// after that slot.
type Position struct {
	Slot  uint64
	Facts *Facts
}

// Advance moves a position to a slot that the source has, without sending anything. It stops before a large
// transaction that the slot divides. The facts stay the same pointer unless they change.
func Advance(ctx context.Context, source feed.Source, from Position, to uint64) (Position, error) {
	result := from
	var large arriving
	err := scanDeltas(ctx, source, from.Slot+1, to, &large, func(d loggedDelta) error {
		if result.Facts == from.Facts {
			result.Facts = from.Facts.clone()
		}
		result.Facts.apply(d.delta)
		return nil
	})
	if err != nil {
		return from, explainCut(err)
	}
	result.Slot = max(from.Slot, large.whole(to))
	return result, nil
}

// place is a place in the log.
type place struct {
	tx     *transaction
	deltas int // how many changes of facts precede it in the transaction
}

func (p place) before(q place) bool {
	return p.tx.slot < q.tx.slot || p.tx.slot == q.tx.slot && p.deltas < q.deltas
}

// deltasBytesMax bounds the changes of facts that a stream keeps, both behind and ahead of it.
const deltasBytesMax = 256 << 20

type loggedDelta struct {
	at    place // just after it
	delta *delta
	bytes int
}

// scanDeltas yields the changes of facts in the slots from first to last, and passes their items to large.
func scanDeltas(ctx context.Context, source feed.Source, first, last uint64, large *arriving, yield func(loggedDelta) error) error {
	reader := entry.NewReader(entry.NewRelationCache())
	for next := first; next <= last; {
		batch, err := source.Read(ctx, next)
		if err != nil {
			return err
		}
		for i := range batch.Items {
			item := &batch.Items[i]
			if item.Slot > last {
				break
			}
			if large.pass(item); !mayHaveDelta(item) {
				continue
			}
			at := place{tx: newTransaction(item)}
			err := readChanges(reader, item, func(c *entry.Change) error {
				if c.Prefix != entry.PublishedPrefix {
					return nil
				}
				d, err := decodeDelta(c.Content)
				if err != nil {
					return err
				}
				at.deltas++
				return yield(loggedDelta{at: at, delta: d, bytes: len(c.Content)})
			}, ctx.Err)
			if err != nil {
				return err
			}
		}
		if next = batch.Next; ctx.Err() != nil {
			return context.Cause(ctx)
		}
	}
	return nil
}

// mayHaveDelta is a quick test that saves decoding most transactions.
func mayHaveDelta(item *feed.Item) bool {
	return item.Payload.Type == entry.TypeCommit ||
		item.Payload.Type == entry.TypeTransaction && bytes.Contains(item.Payload.Body, []byte(entry.PublishedPrefix))
}

// readChanges yields the changes of a transaction. Their values are valid as long as the batch
// is or, in a large transaction, until the next call of endOfFragment has returned.
func readChanges(reader *entry.Reader, item *feed.Item, yield func(*entry.Change) error, endOfFragment func() error) error {
	var c entry.Change
	readBody := func(body []byte) (err error) {
		for reader.Feed(body); ; {
			var ok bool
			if c, ok, err = reader.Next(); !ok {
				return err
			}
			if err := yield(&c); err != nil {
				return err
			}
		}
	}
	reader.Reset()
	var err error
	if item.Payload.Type == entry.TypeCommit {
		err = item.Fragments(func(body []byte) error {
			if err := readBody(body); err != nil {
				return err
			}
			return endOfFragment()
		})
	} else {
		err = readBody(item.Payload.Body)
	}
	if err == nil {
		err = reader.Finish()
	}
	if err != nil {
		return fmt.Errorf("slot %d: %w", item.Slot, err)
	}
	return nil
}

// explainCut turns the loss of entries into the error that PostgreSQL has for it.
func explainCut(err error) error {
	if cut, ok := errors.AsType[*feed.CutError](err); ok {
		return errorf(codeWrongState, "can no longer get changes from the replication slot: the log was truncated up to %s", End(cut.Base)).
			hint("Drop the replication slot, and copy the tables again.")
	}
	return err
}
