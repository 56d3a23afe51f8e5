package gateway

import (
	"context"
	"fmt"
	"slices"
	"time"

	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/script"
	"quorate/sidecar/gateway/tracker"
)

const (
	// readAfter is how long after a change the gateway reads a session's state. Drivers make several at once.
	readAfter = 200 * time.Millisecond
	// readEvery is the least time between two readings of one session.
	readEvery = 5 * time.Second
	// readWithin is how long a statement of a reading may keep the client waiting.
	readWithin = 5 * time.Second
)

// remember reads the session's state soon, if that may have changed. The caller holds session.mu.
func (k *keeping) remember() {
	s := k.session
	if k.willRead || k.refusals >= askTries || !s.track.Unread() || s.flow.Ended() {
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
	for s.asking != nil || s.track.Detached() || !s.flow.BeginReading(s.position()) {
		if s.flow.Ended() {
			return
		}
		s.changed.Wait()
	}
	ctx, cancel := context.WithTimeout(k.life, askWithin)
	defer cancel()
	conn, q, region := s.askLocked(ctx), s.question(), s.backend.Region
	s.mu.Unlock()
	q.within = readWithin
	was := &state{}
	rows, _, err := was.ask(conn, q, customNames(q.names))
	refused := script.IsSQLState(err) // a request to cancel may have hit it
	if err != nil && !refused {
		s.end(unanswered(region, err))
	} else {
		_ = s.tell(was.reported) // the client may be gone
	}
	conn.end(err == nil || refused)
	s.mu.Lock()
	if k.refusals++; err == nil {
		k.refusals = 0
		k.immovable = was.take(rows)
		k.state = was
		s.track.Read(was.takeStatements())
	}
}

// takeStatements returns those of Parse messages, which the tracker follows from now on. The state keeps
// those that take types of the database.
func (s *state) takeStatements() (statements []tracker.Statement) {
	s.prepared = slices.DeleteFunc(s.prepared, func(p prepared) bool {
		if p.sql {
			return false
		}
		one := tracker.Statement{Name: p.name, Text: p.statement, Types: p.types}
		statements = append(statements, one)
		return !one.OwnTypes()
	})
	return statements
}

// unanswered ends a session whose server has not answered the gateway in full.
func unanswered(region string, err error) *refusal.Error {
	why := refusal.New(refusal.CodeAdminShutdown, "terminating connection because region %s did not say what the session has", region)
	why.Detail, why.Hint = fmt.Sprintf("Asking it failed: %v.", err), "Connect again."
	return why
}
