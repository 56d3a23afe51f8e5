package feed

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

const (
	// storedBytesMax bounds what JetStream stores of a message besides its subject and body.
	storedBytesMax = 256
	// A full stream loses one of so many parts of its messages.
	streamParts = 8
	// consumersWithin is how long a full stream waits for consumers that do not say where they are. It
	// outlasts an election.
	consumersWithin = 15 * time.Second
)

// reserve waits until the stream can take a message without deleting another one by itself.
func (r *run) reserve(ctx context.Context, m message) (err error) {
	size := int64(len(m.subject) + len(m.body) + storedBytesMax)
	if size > r.room {
		if err := r.window.drain(ctx); err != nil {
			return err
		}
		r.upkeep.Lock()
		defer r.upkeep.Unlock()
		if r.room, err = r.makeRoom(ctx, size); err != nil {
			return fmt.Errorf("make room in the stream: %w", err)
		}
	}
	r.room -= size
	return nil
}

// makeRoom deletes the oldest messages until some bytes are free, or only the last message is left,
// and returns how many are free. The caller holds r.upkeep.
func (r *run) makeRoom(ctx context.Context, size int64) (free int64, _ error) {
	for {
		once, cancel := r.publisher.call(ctx)
		info, err := r.stream.Info(once)
		cancel()
		if err != nil {
			return 0, fmt.Errorf("read its state: %w", err)
		}
		state, bytesMax := info.State, r.publisher.cfg.MaxBytes
		if info.Config.MaxBytes > 0 {
			bytesMax = min(bytesMax, info.Config.MaxBytes)
		}
		// Asking for each of the last few messages that fit would stall the window every time.
		if free = bytesMax - int64(state.Bytes); free >= max(size, bytesMax/64) || state.Msgs <= 1 {
			return free, nil
		}
		part := max(1, state.Msgs/streamParts)
		first := min(state.FirstSeq+part, state.LastSeq)
		// A consumer that is slower than the feed reads only what is about to be deleted. So that it
		// gets a gap message, the stream begins with that for a while.
		gap, err := r.nextOn(ctx, r.publisher.subjects.gap(), first)
		if err != nil {
			return 0, err
		}
		if gap != nil && gap.Sequence <= first+2*part {
			first = gap.Sequence
		}
		if err := r.deleteBefore(ctx, first, bySize); err != nil {
			return 0, err
		}
	}
}

// nextOn returns the first message from a sequence number on whose subject matches a filter; nil if there is none.
func (r *run) nextOn(ctx context.Context, filter string, from uint64) (*jetstream.RawStreamMsg, error) {
	ctx, cancel := r.publisher.call(ctx)
	defer cancel()
	msg, err := r.stream.GetMsg(ctx, from, jetstream.WithGetMsgSubject(filter))
	if errors.Is(err, jetstream.ErrMsgNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the next message on %s: %w", filter, err)
	}
	return msg, nil
}

// limit is why messages are deleted.
type limit uint8

const (
	bySize limit = iota
	// byAge applies every minute. So that not every election and every look at the stream's first
	// messages causes a gap, only durable consumers that answer count then.
	byAge
)

// deleteBefore deletes the messages before a sequence number, after it has recorded the consumers
// that lose some. The caller holds r.upkeep.
func (r *run) deleteBefore(ctx context.Context, first uint64, why limit) error {
	if err := r.noteOvertaken(ctx, first, why); err != nil {
		return err
	}
	ctx, cancel := r.publisher.call(ctx)
	defer cancel()
	if err := r.stream.Purge(ctx, jetstream.WithPurgeSequence(first)); err != nil {
		return fmt.Errorf("delete the messages before %d: %w", first, err)
	}
	return nil
}
