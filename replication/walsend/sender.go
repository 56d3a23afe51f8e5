package walsend

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"quorate/replication/entry"
	"quorate/replication/feed"
)

// checkEvery is how often a busy stream checks that its publications still fit its shard, and that its
// role still has the privileges. The log does not tell when a REVOKE becomes visible, and a shard's log lacks it.
const checkEvery = time.Second

// sender reads the log, and passes what the publications select to a writer.
type sender struct {
	cfg      Config
	options  Options
	start    uint64 // up to this slot only the facts count
	progress *progress
	reader   *entry.Reader
	router   *router
	writer   *writer
	checked  time.Time // when checkAgain last did
	large    arriving

	at        place
	unwanted  bool        // Options.WithoutOrigin leaves out this transaction
	changes   uint64      // read in this transaction
	truncated []tableName // partitioned tables that this transaction is truncating
}

func newSender(ctx context.Context, cfg Config, options Options, l *link, start uint64) (*sender, error) {
	server := &server{conn: cfg.Server, incarnation: cfg.Incarnation, role: cfg.Role}
	ahead, converter := &future{source: cfg.Source, end: cfg.End, server: server}, newConverter(server, cfg.Settings)
	s := &sender{
		cfg: cfg, options: options, start: start, progress: l.progress, checked: time.Now(),
		reader: entry.NewReader(entry.NewRelationCache()),
		router: &router{
			publications: options.Publications, facts: cfg.From.Facts.clone(), server: server, future: ahead,
			access: &access{server: server, future: ahead}, converter: converter, routes: make(map[routeKey]*route), vanished: make(map[tableName]uint32),
		},
		writer: &writer{link: l, server: server, converter: converter, sent: cfg.Sent, through: cfg.From.Slot, described: make(map[uint32]*description)},
	}
	if err := server.configure(ctx); err != nil {
		return nil, err
	}
	return s, s.checkPublications(ctx)
}

// run sends until an error occurs or ctx ends.
func (s *sender) run(ctx context.Context) error {
	for next := s.cfg.From.Slot + 1; ctx.Err() == nil; {
		batch, err := s.cfg.Source.Read(ctx, next)
		if err != nil {
			return fmt.Errorf("read the log from slot %d: %w", next, err)
		}
		if err := s.batch(ctx, &batch); err != nil {
			if ctx.Err() == nil {
				s.writer.salvage(ctx, s.at.tx)
			}
			return err
		}
		next = batch.Next
	}
	return ctx.Err()
}

func (s *sender) batch(ctx context.Context, batch *feed.Batch) error {
	s.writer.out.now = time.Now()
	if err := s.checkAgain(ctx); err != nil {
		return err
	}
	for i := range batch.Items {
		if err := s.item(ctx, &batch.Items[i]); err != nil {
			return err
		}
	}
	return s.writer.finish(ctx, s.large.whole(batch.Next-1))
}

// checkAgain does what is due after checkEvery. It goes by the time of the batch or of the last write.
func (s *sender) checkAgain(ctx context.Context) error {
	if s.writer.out.now.Sub(s.checked) <= checkEvery {
		return nil
	}
	s.checked = time.Now()
	holds, err := s.router.access.holds(ctx)
	if err != nil {
		return err
	}
	if !holds {
		s.router.forget()
	}
	return s.checkPublications(ctx)
}

func (s *sender) checkPublications(ctx context.Context) error {
	return s.router.server.checkPublications(ctx, s.options.Publications, s.router.facts, s.cfg.Shard)
}

func (s *sender) item(ctx context.Context, item *feed.Item) error {
	if committed, ok := s.large.pass(item); ok {
		s.progress.noteExtent(committed)
	}
	switch item.Payload.Type {
	case entry.TypeTransaction, entry.TypeCommit:
	case entry.TypePlacement:
		return s.checkPublications(ctx)
	default:
		return nil
	}
	tx := newTransaction(item)
	s.at, s.changes, s.truncated = place{tx: tx}, 0, nil
	s.unwanted = s.options.WithoutOrigin && item.Payload.Header.HasOrigin
	if tx.slot > s.start || mayHaveDelta(item) {
		err := readChanges(s.reader, item, func(c *entry.Change) error { return s.change(ctx, c) }, func() error {
			if err := ctx.Err(); err != nil {
				return err
			}
			return s.writer.drain(ctx)
		})
		if err != nil {
			return err
		}
	}
	return s.writer.add(ctx, &step{tx: tx})
}

func (s *sender) change(ctx context.Context, c *entry.Change) error {
	s.changes++
	if c.Op == entry.DDL || c.Op == entry.Message && strings.HasPrefix(c.Prefix, entry.ReservedPrefix) {
		return s.ownMessage(ctx, c)
	}
	if s.at.tx.slot <= s.start || s.unwanted || c.Relation != nil && c.Relation.IsOrigins() {
		return nil
	}
	next := step{tx: s.at.tx, lsn: changeLSN(s.at.tx.slot, s.at.tx.fragments, s.changes), change: *c}
	err := s.checkAgain(ctx)
	if err != nil {
		return err
	}
	switch c.Op {
	case entry.Message:
		if !s.options.Messages {
			return nil
		}
	case entry.Truncate:
		if next.routes, err = s.truncateRoutes(ctx, c.Truncate); err != nil || next.routes == nil {
			return err
		}
	default:
		if next.route, err = s.router.route(ctx, s.at, c.Relation, tableName{}); err != nil || !next.route.sends[c.Op] {
			return err
		}
	}
	return s.writer.add(ctx, &next)
}

// ownMessage takes note of one of Quorate's messages, which are never sent.
func (s *sender) ownMessage(ctx context.Context, c *entry.Change) error {
	switch c.Prefix {
	case entry.DDLPrefix, entry.GlobalsPrefix: // privileges or types may have changed
		if c.Prefix == entry.DDLPrefix {
			s.router.commands++
		}
		s.router.forget()
		if s.at.tx.slot > s.start { // or the server could answer with the old ones
			return s.router.server.awaitVisible(ctx, s.at.tx)
		}
	case entry.TruncatedPrefix:
		var mark struct{ Root tableName }
		if err := json.Unmarshal(c.Content, &mark); err != nil {
			return fmt.Errorf("decode the mark of a truncated table: %w", err)
		}
		s.truncated = append(s.truncated, mark.Root)
	case entry.PublishedPrefix:
		return s.revise(ctx, c.Content)
	}
	return nil
}

func (s *sender) revise(ctx context.Context, content []byte) error {
	d, err := decodeDelta(content)
	if err != nil {
		return err
	}
	s.at.deltas++
	s.router.facts.apply(d)
	s.router.forget()
	if err := s.progress.note(loggedDelta{at: s.at, delta: d, bytes: len(content)}); err != nil {
		return err
	}
	if s.at.tx.slot <= s.start {
		return nil
	}
	if err := s.router.server.awaitVisible(ctx, s.at.tx); err != nil {
		return err
	}
	return s.checkPublications(ctx)
}
