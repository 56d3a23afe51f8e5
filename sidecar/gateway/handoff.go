package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"quorate/sidecar/gateway/localserver"
	"quorate/sidecar/gateway/readbuffer"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/script"
	"quorate/sidecar/gateway/state"
	"quorate/sidecar/postgres/pgwire"
)

// hearOutWithin bounds how long a client that listens waits for its old server.
const hearOutWithin = 5 * time.Second

// leaveServer asks the server of a session that is held for its state. From then on only
// notifications of the server reach the client. Without a complete answer the session ends.
func (s *session) leaveServer(ctx context.Context) (*state.State, error) {
	surveys, routines := &s.database.surveys, s.database.routines.Load() // before formerSetter, which is set before this changes
	s.mu.Lock()
	if err := s.holdLocked(ctx); err != nil {
		s.mu.Unlock()
		return nil, err
	}
	conn := s.askLocked(ctx)
	b, limits := s.backend, s.track.Limits()
	q := s.question()
	q.Survey, q.Unnamed = surveys.Last(b.Region), s.track.Unnamed()
	q.CanDefer = func(statement string) bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.track.CanDefer(statement)
	}
	s.mu.Unlock()
	was, err := state.Read(conn, q)
	if was == nil { // and the rest of the answer would come to the client
		s.end(unanswered(b.Region, err))
		conn.end(false)
		return nil, errors.Join(errEnded, err)
	}
	surveys.Keep(b.Region, q.Survey)
	_ = s.tell(was.Reported) // the client may be gone
	s.mu.Lock()
	s.track.Detach(true)
	if err == nil {
		s.track.Defer(was.Deferred)
	}
	s.transit.carried = state.CustomNames(s.transit.carried, was.CustomNames())
	lasting, setter := s.track.Usage().Lasting, cmp.Or(q.Survey.Setter(&s.track.Usage().Calls), s.transit.formerSetter)
	if setter == "" && routines != nil && s.replicated {
		setter = routines.ChangersBefore(q.Survey).Setter(&s.track.Usage().Calls)
	}
	s.mu.Unlock()
	conn.end(true)
	switch {
	case err != nil:
	case limits.Moves:
		err = &state.Immovable{Reason: "its server has failed a probe, so that its settings cannot be found"}
	case lasting:
		err = &state.Immovable{Reason: "it may have made settings whose names are not known"}
	case setter != "":
		err = &state.Immovable{Reason: setter + " may have made settings whose names are not known"}
	}
	return was, err
}

// question returns what the gateway knows of the session. The caller holds mu.
func (s *session) question() *state.Question {
	return &state.Question{User: s.request.Parameters["user"], Names: slices.Concat(s.track.Usage().Names, s.transit.carried, settingsOf(s.request)), Types: s.track.KnownTypes()}
}

// settingsOf lists the settings of the start-up packet.
func settingsOf(o routing.Request) []string {
	names := slices.Collect(maps.Keys(o.Parameters))
	for _, setting := range pgwire.ParseOptions(o.Parameters["options"]) {
		names = append(names, setting[0])
	}
	return names
}

// mayListen reports whether the client may have run LISTEN.
func (s *session) mayListen() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.track.Usage().NamesListen
}

// hearOut returns when the client has been notified of all that was committed on its old server.
func (s *session) hearOut(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, hearOutWithin)
	defer cancel()
	s.mu.Lock()
	err := s.holdLocked(ctx) // a notification may have begun to arrive
	if err != nil || s.silent == s.backend {
		s.mu.Unlock()
		return errNotHeardOut
	}
	conn := s.askLocked(ctx)
	s.mu.Unlock()
	_, reported, err := new(script.Script).Send(conn)
	defer conn.end(err == nil)
	if told := s.tell(reported); err == nil {
		return told
	}
	return errNotHeardOut
}

var errNotHeardOut = errors.New("it listens, and may have missed notifications of the region that led")

// otherDefaults is that of the session's tracker.
func (s *session) otherDefaults(greeting []byte) map[string]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.track.OtherDefaults(greeting)
}

// enterServer gives the session in the other region the state of this one.
func (s *session) enterServer(ctx context.Context, was *state.State) ([]byte, error) {
	s.mu.Lock()
	next, knows := s.transit.next, s.track.KnownTypes()
	s.mu.Unlock()
	if next == nil {
		return nil, errors.New("it was not opened there")
	}
	if err := s.checkDatabase(next); err != nil {
		return nil, &state.Immovable{Reason: err.Error()}
	}
	defer context.AfterFunc(ctx, func() { next.Conn.Close() })()
	reported, err := was.Restore(next, knows)
	return append(next.ClientGreeting(), reported...), err
}

// changeServer continues the session with the next server, and returns the old one.
func (s *session) changeServer(leader routing.Leadership) *routing.Backend {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.changeServerLocked(leader)
}

func (s *session) changeServerLocked(leader routing.Leadership) *routing.Backend {
	old := s.backend
	s.backend, s.transit.next, s.leader = s.transit.next, nil, leader
	s.reading.interrupt()
	s.alive.Greeted(s.backend.Greeting)
	s.track.Moved()
	s.track.SetLimits(localserver.LimitsIn(s.backend.Greeting))
	if s.keeping != nil {
		s.keeping.serverChanged(s.backend.Greeting)
	}
	s.backend.Greeting = nil
	if s.backend.Renumbered {
		s.transit.renumbered = time.Now()
		s.track.Renumbered()
	}
	s.releaseLocked()
	if s.flow.Ended() { // meanwhile, and the old one was closed
		s.backend.Conn.Close()
	}
	return old
}

// reprepare is upwards for a message that may need a deferred statement. The caller holds mu.
func (s *session) reprepare(in *readbuffer.Buffer, p []byte) (up []byte, rest bool) {
	own, short, err := s.track.Reprepare(p)
	if err != nil {
		why := refusal.New(refusal.CodeAdminShutdown, "terminating connection because the session cannot continue in region %s, which leads now", s.backend.Region)
		why.Detail, why.Hint = fmt.Sprintf("The session has moved, and %v.", err), comeBack
		s.endLocked(why)
		return nil, false
	}
	if in.Keep(p); !short {
		in.Again()
	}
	return own, !short
}
