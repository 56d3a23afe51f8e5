package replicationslots

import (
	"context"
	"errors"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/feed"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/shardlog"
)

const (
	batchBytes = 1 << 20
	// learnPause is the pause while entries of a shard's own log are chosen and not learned yet, and movePause
	// the longest one otherwise.
	learnPause = time.Millisecond
	movePause  = 50 * time.Millisecond
	// learnWithin is how long a stream waits for a shard's log to reach the position at which it is to start.
	learnWithin = 10 * time.Second
)

// source reads the effective transactions of a database and a shard for one consumer, from whichever log has them. It numbers
// them as position does.
type source struct {
	journal   *journal
	database  entry.Database
	main, of  *shard.Shard
	mainLog   shardlog.Group
	ownLog    shardlog.Group
	start     position
	delivered func(number uint64) // is told the last transaction of each batch
}

func (s *Service) newSource(ctx context.Context, db entry.Database, shardName string, start position, delivered func(uint64)) (*source, error) {
	of, err := s.cfg.Shards.Find(shardName)
	if err != nil {
		return nil, err
	}
	if start.Main < s.journal.cached().Shards[shardName].Forgotten {
		return nil, refuse(codeWrongState, "Create the slot again.", "shard %s was folded and unfolded too often since the replication slot was read", shardName)
	}
	return &source{
		journal: &s.journal, database: db, main: s.main, of: of, start: start, delivered: delivered,
		mainLog: s.cfg.Remote.Behind(ctx, s.main.Name(), s.main.Group()), ownLog: s.cfg.Remote.Behind(ctx, shardName, of.Group()),
	}, nil
}

// history returns the shard's moves, and the slot of main's log up to which they are complete.
func (s *source) history() (history, paxosgroup.Slot) {
	if s.of == s.main {
		chosen, _ := s.mainLog.Chosen()
		return history{}, chosen
	}
	r, err := s.journal.current()
	if err != nil { // nothing more is read until the registry is known again
		r = s.journal.cached()
	}
	return r.Shards[s.of.Name()], r.Through
}

// known returns the slot up to which the moving log of a position is known to order the shard's commits, if no
// move follows that position. After a shard's log was closed, openings in it have no number.
func (s *source) known(p position, through paxosgroup.Slot) paxosgroup.Slot {
	if !p.Apart {
		return through
	}
	now := s.of.Snapshot()
	switch placed := now.Placement; {
	case placed.Opened != p.Main:
		return 0
	case placed.Closed:
		return min(now.Learned, placed.Gate)
	}
	return now.Learned
}

// end returns the number of the last entry that Read returns without waiting.
func (s *source) end() uint64 {
	h, through := s.history()
	p := h.latest(s.start)
	return p.at(s.known(p, through)).number()
}

// positionOf returns the position with a number that Read has reached.
func (s *source) positionOf(number uint64) position {
	p, _ := s.journal.cached().Shards[s.of.Name()].locate(s.start, number)
	return p
}

// Read implements feed.Source.
func (s *source) Read(ctx context.Context, from uint64) (feed.Batch, error) {
	for {
		_, mainMoved := s.mainLog.Chosen()
		chosen, ownMoved := s.ownLog.Chosen()
		h, through := s.history()
		p, last := h.locate(s.start, from-1)
		if p.number() >= from { // skipped by a fold
			return feed.Batch{Next: p.number() + 1}, nil
		}
		if last == unbounded {
			last = s.known(p, through)
		}
		slot, offset := p.moving()
		if slot < last {
			log := s.mainLog
			if p.Apart {
				log = s.ownLog
			}
			return s.read(ctx, log, slot+1, last, offset)
		}
		var pause <-chan time.Time
		if s.of != s.main {
			pause = time.After(movePause)
			if now := s.of.Snapshot(); p.Apart && now.Learned < chosen {
				pause = time.After(learnPause)
			}
		}
		select {
		case <-mainMoved:
		case <-ownMoved:
		case <-pause:
		case <-ctx.Done():
			return feed.Batch{}, ctx.Err()
		}
	}
}

// read reads a batch of one log, between two slots. It has the items that walsend.Config asks for.
func (s *source) read(ctx context.Context, log shardlog.Group, first, last, offset paxosgroup.Slot) (feed.Batch, error) {
	reader := shardlog.NewDatabaseReader(log, first, s.database)
	entries, err := reader.Next(ctx, batchBytes)
	if err != nil {
		return feed.Batch{}, explain(err, offset)
	}
	entries = entries[:min(paxosgroup.Slot(len(entries)), last-first+1)]
	b := feed.Batch{Next: uint64(first+offset) + uint64(len(entries)), Items: make([]feed.Item, 0, len(entries))}
	var lastTransaction uint64
	for i := range entries {
		e := &entries[i]
		item := feed.Item{Slot: uint64(e.Slot + offset), Region: e.Entry.Region, Incarnation: uint64(e.Entry.Incarnation), Payload: e.Payload}
		switch kind := e.Payload.Type; {
		case e.Verdict == paxosgroup.Effective && e.Entry.Kind == paxosgroup.KindOpening:
		case e.Foreign.IsCommit(): // like an opening, it says only that earlier fragments were given up
		case !e.IsData():
			continue
		case kind == entry.TypeFragment:
		case kind == entry.TypeTransaction:
			lastTransaction = item.Slot
		case kind == entry.TypeCommit:
			lastTransaction = item.Slot
			item.Fragments = func(yield func([]byte) error) error { return explain(reader.Fragments(*e, yield), offset) }
		default:
			continue
		}
		b.Items = append(b.Items, item)
	}
	if lastTransaction != 0 {
		s.delivered(lastTransaction)
	}
	return b, nil
}

// explain tells a consumer whether a part of the log is gone for good.
func explain(err error, offset paxosgroup.Slot) error {
	if cut, ok := errors.AsType[*shardlog.TruncatedError](err); ok {
		return &feed.CutError{Base: uint64(cut.Base + offset)}
	}
	if unreachable, ok := errors.AsType[*shardlog.UnreachableError](err); ok {
		return refuse(codeCannotConnectNow, "Try again when these regions are back.", "the replication slot cannot be read at the moment: %v", unreachable)
	}
	return err
}
