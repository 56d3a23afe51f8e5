package walsend

import (
	"context"
	"errors"
	"slices"
	"time"

	"quorate/replication/entry"
	"quorate/replication/feed"
)

const (
	// bufferBytes is how much a stream gathers before it writes.
	bufferBytes = 128 << 10
	// queueMax is how many steps wait for one evaluation of row filters and conversions.
	queueMax = 2000
)

// transaction is the one that a step belongs to.
type transaction struct {
	slot        uint64
	fragments   uint64 // that precede the commit of a large one
	xid         uint64
	time        time.Time
	incarnation uint64 // of the database that committed it
	begun       bool   // Begin was written; a transaction of which nothing is sent has none
}

func newTransaction(item *feed.Item) *transaction {
	p := &item.Payload
	return &transaction{slot: item.Slot, fragments: uint64(p.Fragment), xid: p.Header.Xid, time: p.Header.CommitTime, incarnation: item.Incarnation}
}

// step is a change that the publications select or, without an Op, the end of a transaction.
type step struct {
	tx     *transaction
	lsn    LSN
	change entry.Change
	route  *route   // of a row
	routes []*route // of a truncate

	oldPasses, newPasses bool // the row filter, if there is one
}

func (s *step) filter() *filter {
	if s.route == nil {
		return nil
	}
	return s.route.filters[s.change.Op]
}

func (s *step) needsServer() bool {
	return s.filter() != nil || s.route != nil && s.route.conversions != nil
}

// writer renders steps in order. Row filters and conversions need the server, so a step that has one waits in a
// queue, with all steps after it, until many can be evaluated at once.
type writer struct {
	link      *link
	server    *server
	converter *converter
	sent      func(slot uint64)

	queue     []step
	out       output
	through   uint64                  // out completes everything up to this slot
	described map[uint32]*description // what the consumer knows about each OID
}

// add takes the next step. The data of its values must stay valid until drain returns.
func (w *writer) add(ctx context.Context, s *step) error {
	if len(w.queue) == 0 && !s.needsServer() {
		return w.render(s)
	}
	s.change.Old, s.change.New = slices.Clone(s.change.Old), slices.Clone(s.change.New)
	if w.queue = append(w.queue, *s); len(w.queue) >= queueMax {
		return w.drain(ctx)
	}
	return nil
}

// drain renders the steps that wait.
func (w *writer) drain(ctx context.Context) error {
	steps := w.queue
	w.queue = w.queue[:0]
	defer clear(steps)
	return w.renderFiltered(ctx, steps)
}

// renderFiltered renders the steps that pass their filters. If a filter or a conversion fails, it renders the
// transactions before the one with that row.
func (w *writer) renderFiltered(ctx context.Context, steps []step) error {
	if len(steps) == 0 {
		return nil
	}
	err := evaluateFilters(ctx, w.server, steps)
	if err == nil {
		err = w.converter.convert(ctx, steps)
	}
	if err != nil {
		if _, refused := errors.AsType[*Error](err); !refused || steps[0].tx == steps[len(steps)-1].tx {
			return err
		}
		half := len(steps) / 2
		if err := w.renderFiltered(ctx, steps[:half]); err != nil {
			return err
		}
		return w.renderFiltered(ctx, steps[half:])
	}
	for i := range steps {
		s := &steps[i]
		if s.filter() != nil && !s.applyFilter() {
			continue
		}
		if err := w.render(s); err != nil {
			return err
		}
	}
	return nil
}

func evaluateFilters(ctx context.Context, server *server, steps []step) error {
	rows := make(map[*filter][][]entry.Value)
	verdicts := make(map[*filter][]*bool)
	for i := range steps {
		s := &steps[i]
		f := s.filter()
		if f == nil {
			continue
		}
		if s.change.OldKind != 0 {
			rows[f], verdicts[f] = append(rows[f], s.change.Old), append(verdicts[f], &s.oldPasses)
		}
		if s.change.Op != entry.Delete {
			rows[f], verdicts[f] = append(rows[f], detoasted(s.change.Old, s.change.New)), append(verdicts[f], &s.newPasses)
		}
	}
	for f := range rows {
		passes, err := f.evaluate(ctx, server, rows[f])
		if err != nil {
			return err
		}
		for i, verdict := range verdicts[f] {
			*verdict = passes[i]
		}
	}
	return nil
}

// applyFilter reports whether the step is sent. An update that takes a row into the filter
// becomes an insert, and one that takes it out a delete.
func (s *step) applyFilter() bool {
	c := &s.change
	if c.Op == entry.Update && c.OldKind != 0 {
		switch {
		case s.newPasses && !s.oldPasses:
			c.Op, c.Old, c.New = entry.Insert, nil, detoasted(c.Old, c.New)
		case s.oldPasses && !s.newPasses:
			c.Op = entry.Delete
		}
	}
	return s.oldPasses || s.newPasses
}

func (w *writer) render(s *step) error {
	c := &s.change
	if c.Op != 0 && !s.tx.begun {
		s.tx.begun = true
		w.out.begin(s.lsn, s.tx)
	}
	switch c.Op {
	case entry.Insert, entry.Update, entry.Delete:
		w.describe(s.route.description)
		w.out.row(s.lsn, c.Op, s.route.description, s.route.indexes, c.Old, c.New)
	case entry.Truncate:
		for _, r := range s.routes {
			w.describe(r.description)
		}
		w.out.truncate(s.lsn, s.routes, c.Cascade, c.Restart)
	case entry.Message:
		w.out.message(s.lsn, c.Prefix, c.Content)
	default:
		if s.tx.begun {
			w.out.commit(s.tx)
		}
		w.through = s.tx.slot
	}
	if len(w.out.bytes) >= bufferBytes {
		return w.flush()
	}
	return nil
}

func (w *writer) describe(d *description) {
	known := w.described[d.oid]
	if known == d {
		return
	}
	if !d.equal(known) {
		w.out.describe(d)
	}
	if len(w.described) >= routesMax {
		clear(w.described)
	}
	w.described[d.oid] = d
}

// finish writes all that was added, which completes everything up to a slot.
func (w *writer) finish(ctx context.Context, through uint64) error {
	if err := w.drain(ctx); err != nil {
		return err
	}
	w.through = through
	return w.flush()
}

// salvage writes the transactions that precede one that cannot be sent, as far as it can.
func (w *writer) salvage(ctx context.Context, failed *transaction) {
	w.queue = slices.DeleteFunc(w.queue, func(s step) bool { return s.tx == failed })
	_ = w.drain(ctx) // the caller has an error to report
	_ = w.flush()
}

func (w *writer) flush() error {
	if err := w.link.write(w.out.bytes, w.through); err != nil {
		return err
	}
	if w.out.bytes = w.out.bytes[:0]; cap(w.out.bytes) > 4*bufferBytes {
		w.out.bytes = nil // it has held a large row
	}
	w.out.now = time.Now()
	if w.sent != nil {
		w.sent(w.through)
	}
	return nil
}
