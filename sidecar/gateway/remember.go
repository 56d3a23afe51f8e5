package gateway

import (
	"context"
	"fmt"
	"time"

	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/script"
	"quorate/sidecar/gateway/state"
)

const (
	// readAfter is how long after a change the gateway reads a session's state. Drivers make several at once.
	readAfter = 200 * time.Millisecond
	// readEvery is the least time between two readings of one session.
	readEvery = 5 * time.Second
	// readWithin is how long a statement of a reading may keep the client waiting.
	readWithin = 5 * time.Second
)

// remember reads the session's state soon, if that may have changed in a way that the tracker cannot follow, or if
// the names that it may have called need pruning. The caller holds session.mu.
func (k *keeping) remember() {
	s := k.session
	if k.willRead || k.refusals >= state.AskTries || !s.track.Unread() && !s.track.Crowded() || s.flow.Ended() {
		return
	}
	k.willRead = true
	pause := max(readAfter, time.Until(k.readAt.Add(readEvery)))
	s.movers.Go(func() {
		select {
		case <-time.After(pause):
			k.read()
		case <-k.life.Done():
		}
	})
}

// read asks the server for the session's state at the end of the running transaction.
func (k *keeping) read() {
	s := k.session
	s.mu.Lock()
	defer s.mu.Unlock()
	defer func() {
		s.flow.EndReading()
		s.wake()
		k.willRead, k.readAt = false, time.Now()
		k.remember()
	}()
	s.flow.WantReading()
	for !s.flow.BeginReading(s.position()) {
		if s.flow.Ended() {
			return
		}
		s.changed.Wait()
	}
	ctx, cancel := context.WithTimeout(k.life, askWithin)
	defer cancel()
	conn, q, region := s.askLocked(ctx), s.question(), s.backend.Region
	q.Within, q.Prunes = readWithin, s.track.Crowded()
	s.mu.Unlock()
	was, err := state.Read(conn, q)
	if was == nil {
		s.end(unanswered(region, err))
	} else {
		_ = s.tell(was.Reported) // the client may be gone
	}
	conn.end(was != nil)
	s.mu.Lock()
	if was == nil || script.IsSQLState(err) { // a request to cancel may have hit it
		k.refusals++
		return
	}
	k.state, k.immovable, k.refusals = was, err, 0
	was.Remember(s.track, err != nil)
}

// unanswered ends a session whose server has not answered the gateway in full.
func unanswered(region string, err error) *refusal.Error {
	why := refusal.New(refusal.CodeAdminShutdown, "terminating connection because region %s did not say what the session has", region)
	why.Detail, why.Hint = fmt.Sprintf("Asking it failed: %v.", err), "Connect again."
	return why
}
