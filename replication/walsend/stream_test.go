package walsend

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"quorate/replication/feed"
)

type sourceFunc func(ctx context.Context, from uint64) (feed.Batch, error)

func (f sourceFunc) Read(ctx context.Context, from uint64) (feed.Batch, error) { return f(ctx, from) }

func TestStream(t *testing.T) {
	p := newPublisher(t, "CREATE TABLE t (id int PRIMARY KEY, v text)", "CREATE PUBLICATION p FOR TABLE t")
	p.exec("INSERT INTO t VALUES (0)", "CREATE TABLE u ()", "INSERT INTO t SELECT i, 'some text' FROM generate_series(1, 70000) i")
	p.capture()
	first, ddl, large := p.log.items[0].Slot, p.log.items[1].Slot, p.log.items[2]
	beginning := func(item feed.Item) uint64 { return item.Slot - uint64(item.Payload.Fragment) } // the schema change may have fragments too
	all, firstFragment := start(0, false, "p"), beginning(large)

	t.Run("a large transaction is read as the consumer takes it, and no keepalive names it before", func(t *testing.T) {
		var read atomic.Int64
		counted := *p.log
		counted.items = append([]feed.Item(nil), p.log.items...)
		counted.items[2].Fragments = func(yield func([]byte) error) error {
			return large.Fragments(func(body []byte) error {
				read.Add(int64(len(body)))
				return yield(body)
			})
		}
		cfg := p.config()
		cfg.Source = &counted
		c := consume(t, all, cfg)
		rows, taken, before := 0, int64(0), LSN(0)
		for committed := false; !committed; {
			m, ok := c.next()
			switch taken += int64(len(m.data)); {
			case !ok:
				t.Fatal(c.ended())
			case read.Load() > taken+2*bufferBytes:
				t.Fatalf("%d bytes were read, and only %d taken", read.Load(), taken)
			case m.data == nil && Through(m.lsn) >= firstFragment:
				t.Fatalf("keepalive at %s within the transaction of slot %d", m.lsn, large.Slot)
			case m.data == nil:
			case m.data[0] == 'I':
				if rows++; rows%10000 == 0 {
					c.write('d', append(append([]byte{'r'}, make([]byte, 32)...), 1))
					time.Sleep(2 * announceEvery) // lets the keepalive that was asked for come first
				}
				if m.lsn&placeEnd >= placeCommit || m.lsn <= before {
					t.Fatalf("a change is at %s, after one at %s", m.lsn, before)
				}
				before = m.lsn
			case m.data[0] == 'C':
				committed = m.lsn == End(large.Slot)
			}
		}
		if rows != 70001 {
			t.Errorf("%d rows", rows)
		}
	})

	t.Run("only whole transactions that were sent are confirmed, with their facts", func(t *testing.T) {
		confirmed := make(chan Position, 10)
		cfg := p.config()
		cfg.Confirm = func(at Position) { confirmed <- at }
		c := consume(t, all, cfg)
		c.readThrough(p.log.last)
		c.report(commitLSN(ddl))
		c.report(End(ddl))
		c.report(End(first))
		c.report(End(p.log.last + 1000))
		if err := c.finish(); err != nil || len(confirmed) != 3 {
			t.Fatalf("%d confirmations, %v", len(confirmed), err)
		}
		before, after, last := <-confirmed, <-confirmed, <-confirmed
		if before.Slot != beginning(p.log.items[1])-1 || after.Slot != ddl || last.Slot != p.log.last {
			t.Errorf("confirmed slots %d, %d, %d", before.Slot, after.Slot, last.Slot)
		}
		if before.Facts != p.from.Facts || last.Facts != after.Facts || !bytes.Equal(after.Facts.Encode(), p.facts().Encode()) {
			t.Error("the facts must change with the slot that has the command, and only there")
		}
	})

	t.Run("no position divides a large transaction", func(t *testing.T) {
		var confirmed Position
		cfg := p.config()
		cfg.Confirm = func(at Position) { confirmed = at }
		c := consume(t, all, cfg)
		c.readThrough(p.log.last)
		c.report(End(large.Slot - 1))
		if err := c.finish(); err != nil || confirmed.Slot != firstFragment-1 {
			t.Errorf("confirmed slot %d, %v; the fragments begin at %d", confirmed.Slot, err, firstFragment)
		}
		if at, err := Advance(t.Context(), p.log, p.from, large.Slot-1); err != nil || at.Slot != firstFragment-1 {
			t.Errorf("advanced to slot %d, %v; the fragments begin at %d", at.Slot, err, firstFragment)
		}
	})

	t.Run("fragments that were given up hold nothing back", func(t *testing.T) {
		log := &memoryLog{pieces: p.log.pieces, items: []feed.Item{{Slot: large.Slot}}, last: large.Slot} // an opening
		if at, err := Advance(t.Context(), log, p.from, log.last); err != nil || at.Slot != log.last {
			t.Errorf("advanced to slot %d, %v; want %d", at.Slot, err, log.last)
		}
	})

	t.Run("a confirmation counts although the stream ends before it gets there", func(t *testing.T) {
		var confirmed Position
		var begun atomic.Bool
		cfg := p.config()
		cfg.Confirm = func(at Position) { confirmed = at }
		cfg.Source = sourceFunc(func(ctx context.Context, from uint64) (feed.Batch, error) {
			if !begun.Swap(true) {
				from = p.log.last + 1 // it waits until the stream ends
			}
			return p.log.Read(ctx, from)
		})
		c := consume(t, start(End(large.Slot), false, "p"), cfg)
		for c.next(); !begun.Load(); {
			time.Sleep(time.Millisecond)
		}
		c.report(End(large.Slot))
		if err := c.finish(); err != nil || confirmed.Slot != large.Slot || !bytes.Equal(confirmed.Facts.Encode(), p.facts().Encode()) {
			t.Errorf("confirmed slot %d, %v; want %d with its facts", confirmed.Slot, err, large.Slot)
		}
	})

	t.Run("a backlog that takes too long is let go in part", func(t *testing.T) {
		var confirmed Position
		pending := &progress{confirm: func(at Position) { confirmed = at }, confirmed: Position{Facts: p.from.Facts}, flushed: 3 * completeStep}
		err := pending.complete(t.Context(), sourceFunc(func(_ context.Context, from uint64) (feed.Batch, error) {
			if from > 2*completeStep {
				return feed.Batch{}, context.DeadlineExceeded
			}
			return feed.Batch{Next: from + 100}, nil
		}))
		if requireCode(t, err, codeLimitExceeded); confirmed.Slot != 2*completeStep {
			t.Errorf("confirmed slot %d; want %d", confirmed.Slot, 2*completeStep)
		}
	})

	t.Run("a start beyond the end is refused", func(t *testing.T) {
		_, err := p.stream(start(End(p.log.last+1), false, "p"), p.config())
		if requireCode(t, err, "55000"); Started(err) {
			t.Error("the stream began")
		}
	})

	t.Run("a start below the record begins there", func(t *testing.T) {
		cfg := p.config()
		cfg.From.Slot = large.Slot
		if got, err := p.stream(start(End(0), false, "p"), cfg); err != nil || len(got) != 0 {
			t.Errorf("%d messages, %v", len(got), err)
		}
	})

	t.Run("unknown publications and Quorate's own are refused", func(t *testing.T) {
		for _, name := range []string{"q", "quorate"} {
			_, err := p.stream(start(0, false, "p", name), p.config())
			requireCode(t, err, "42704")
		}
	})

	t.Run("a truncated log is an error", func(t *testing.T) {
		cfg := p.config()
		cfg.Source = sourceFunc(func(context.Context, uint64) (feed.Batch, error) { return feed.Batch{}, &feed.CutError{Base: 5} })
		_, err := p.stream(all, cfg)
		requireCode(t, err, "55000")
	})

	t.Run("a silent consumer is given up, also if it does not read", func(t *testing.T) {
		cfg := p.config()
		cfg.Timeout = 50 * time.Millisecond
		c := consume(t, all, cfg)
		c.next()
		requireCode(t, c.ended(), "08006")
	})

	t.Run("malformed feedback ends the stream", func(t *testing.T) {
		c := consume(t, start(End(p.log.last), false, "p"), p.config())
		c.readThrough(p.log.last)
		c.write('d', []byte("r"))
		requireCode(t, c.ended(), "08P01")
	})

	t.Run("the connection is usable after CopyDone", func(t *testing.T) {
		ours, theirs := net.Pipe()
		defer theirs.Close()
		go func() {
			_, _ = io.ReadFull(ours, make([]byte, 8)) // CopyBothResponse
			go io.Copy(io.Discard, ours)
			_, _ = ours.Write([]byte("c\x00\x00\x00\x04Q"))
		}()
		if err := Stream(t.Context(), theirs, all, p.config()); err != nil {
			t.Fatal(err)
		}
		var next [1]byte
		if _, err := theirs.Read(next[:]); err != nil || next[0] != 'Q' {
			t.Errorf("read %q, %v", next, err)
		}
	})

	t.Run("it ends with the cause of its context", func(t *testing.T) {
		ours, theirs := net.Pipe()
		defer theirs.Close()
		ctx, cancel := context.WithCancelCause(t.Context())
		cause := &Error{Code: "57P01", Message: "another region leads"}
		go func() {
			_, _ = io.ReadFull(ours, make([]byte, 8))
			cancel(cause)
			_, _ = io.Copy(io.Discard, ours)
		}()
		if err := Stream(ctx, theirs, all, p.config()); !errors.Is(err, cause) || !Started(err) {
			t.Errorf("got %v", err)
		}
	})
}
