package feed

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// expireEvery is the interval between checks for messages past their age.
const expireEvery = time.Minute

// maintain looks after the stream while the session lasts, whether or not there is anything
// to publish: it notices that the stream no longer answers, adds replicas when there are
// servers for them, deletes old messages, and notices consumers that are owed a gap message.
// Only the first of these ends the session.
func (r *run) maintain(ctx context.Context, js jetstream.JetStream) error {
	expiry := min(expireEvery, r.publisher.cfg.MaxAge/4)
	tick := time.NewTicker(max(time.Millisecond, min(r.publisher.cfg.AckTimeout, expiry)))
	defer tick.Stop()
	var expired time.Time
	logged := ""
	for {
		r.upkeep.Lock()
		info, err := r.probe(ctx)
		if err != nil {
			r.upkeep.Unlock()
			return err
		}
		if int64(info.State.Bytes) > r.publisher.cfg.MaxBytes { // the limit was lowered
			_, err = r.makeRoom(ctx, 0)
		}
		_, refused := r.publisher.updateStream(ctx, js, r.stream)
		if time.Since(expired) >= expiry {
			expired = time.Now()
			err = errors.Join(err, r.expire(ctx, info.State))
		}
		err = errors.Join(err, refused, r.reviewDebts(ctx))
		r.upkeep.Unlock()
		if wake := r.wake.Load(); wake != nil && r.gapDue.Load() {
			(*wake)()
		}
		if err != nil && ctx.Err() == nil && err.Error() != logged {
			logged = err.Error()
			r.publisher.cfg.Logger.Warn("change feed cannot maintain its stream, retrying", "err", err)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		}
	}
}

// probe reads the stream's state, and records it in the status.
func (r *run) probe(ctx context.Context) (*jetstream.StreamInfo, error) {
	ctx, cancel := r.publisher.call(ctx)
	defer cancel()
	wasIdle := r.idle.Load()
	info, err := r.stream.Info(ctx)
	if err != nil {
		return nil, fmt.Errorf("read the stream's state: %w", err)
	}
	replicas := 1
	if c := info.Cluster; c != nil && info.Config.Replicas > 1 {
		if c.Leader == "" {
			return nil, fmt.Errorf("stream %s has no leader: it needs a majority of its %d replicas", info.Config.Name, info.Config.Replicas)
		}
		replicas = min(1+len(c.Replicas), info.Config.Replicas) // they differ while replicas move
	}
	r.publisher.update(func(s *Status) {
		s.Replicas = replicas
		if wasIdle && r.idle.Load() {
			s.caughtUp()
		}
	})
	return info, nil
}

// expire deletes messages past their age, but never the last one, which holds the
// position. JetStream's own age limit would delete that too. Each request has a deadline of
// its own, because the search takes a round trip for each doubling of the stream.
func (r *run) expire(ctx context.Context, state jetstream.StreamState) error {
	oldest := time.Now().Add(-r.publisher.cfg.MaxAge)
	if state.Msgs <= 1 || !state.FirstTime.Before(oldest) {
		return nil
	}
	// The first message that stays is in (low, high].
	low, high := state.FirstSeq, state.LastSeq
	for high-low > 1 {
		middle := low + (high-low)/2
		once, cancel := r.publisher.call(ctx)
		msg, err := r.stream.GetMsg(once, middle)
		cancel()
		switch {
		case errors.Is(err, jetstream.ErrMsgNotFound):
			low = middle // deleted in the meantime by the size limit, and so were all before it
		case err != nil:
			return fmt.Errorf("read the age of message %d: %w", middle, err)
		case msg.Time.Before(oldest):
			low = middle
		default:
			high = middle
		}
	}
	if err := r.deleteBefore(ctx, high, byAge); err != nil {
		return fmt.Errorf("expire what is older than %v: %w", r.publisher.cfg.MaxAge, err)
	}
	return nil
}
