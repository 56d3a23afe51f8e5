package gateway

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"quorate/sidecar/gateway/flow"
	"quorate/sidecar/gateway/keepalive"
	"quorate/sidecar/gateway/localserver"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

const (
	// farewellWithin is how long a client may take to read why its session ends, if the
	// sidecar shuts down or there is no session yet.
	farewellWithin = 2 * time.Second
	// resultWithin is how long it may take otherwise: it may have much of a result to read first.
	resultWithin = 30 * time.Second
	// lookUpWithin is how long after a result a driver may look up the types in it, unless it keeps them.
	lookUpWithin = time.Minute
)

// session is one client's, and the server session that belongs to it. Two goroutines
// copy its bytes, up to the server and down to the client. A third one moves it to
// another server (see move); meanwhile the others wait.
type session struct {
	ctx     context.Context // ends when the sidecar shuts down
	client  net.Conn
	socket  net.Conn         // under client; only to be polled
	host    string           // the client's address
	key     pgwire.CancelKey // that the client has
	request routing.Request
	proof   *routing.Proof // with which the session is opened again elsewhere

	replicated bool // it is with a replicated database, as its server's region says
	database   *database

	reading *reading // nil: the session writes, and has nothing to do with shards
	// listening is nil if the session hears only its own server: its database is not replicated.
	listening *listening
	keeping   *keeping // nil: the session ends with its server
	last      *moment  // when the client was last told something; nil: nobody asks
	// inquire asks another region for the last transaction of its session, after the stream broke.
	inquire func(routing.Leadership, *routing.Backend) string

	// confirm waits as COMMIT would for all that a server has committed.
	confirm func(ctx context.Context, b *routing.Backend, applied bool) error

	movers sync.WaitGroup // goroutines beside the two that copy; none begins when the session has ended

	mu      sync.Mutex
	changed *sync.Cond // of mu: flow, asking or backend has changed
	flow    flow.State
	backend *routing.Backend
	alive   *keepalive.Socket // sets the options of socket
	track   *tracker.Tracker
	leader  routing.Leadership // for a session that writes
	place   routing.Place      // where that belongs
	unwatch func() bool        // ends what waits for another leader; nil: nothing does
	why     *refusal.Error     // why the gateway ends the session; nil: it does not
	// giveUp ends the wait for a commit; nil: there is none.
	giveUp context.CancelFunc
	// giveUpSoon bounds that wait, for a client that has cancelled or left.
	giveUpSoon   func()
	cancelled    bool           // the client has cancelled since it last had all its answers
	cancelledAt  time.Time      // when it has cancelled the request that waits in the gateway
	stopWatching func()         // ends watchClient; nil: nobody waits
	asking       *io.PipeWriter // takes what the server sends; nil: the client does
	// catchingUp says that catchUp waits for a server.
	catchingUp bool
	silent     *routing.Backend // the one that has ended last

	times   requestTimes
	transit transit
}

// transit is what a session needs to change its server. session.mu guards all but the first field.
type transit struct {
	steps sync.Mutex // one step of a move at a time; taken before session.mu

	idled  chan struct{}    // is sent a value when the session becomes idle while it is held
	waits  chan struct{}    // see whenWaiting; nil: it is closed, or nobody has asked
	next   *routing.Backend // the session in the region that will lead; nil: none
	stay   chan struct{}    // closed when the region does not hand over leadership after all
	parked *time.Timer      // runs from when a parked client first has to wait; nil: it has not
	wrote  bool             // a transaction that has written was frozen in this move

	carried      []string  // custom settings that the session has brought from another server
	formerSetter string    // a trigger that may have made others, and whose table has been renamed or dropped since
	renumbered   time.Time // when types that the client was told of got other numbers; zero: never
}

func newSession(ctx context.Context, client net.Conn, b *routing.Backend, o routing.Request, proof *routing.Proof, leader routing.Leadership) *session {
	s := &session{ctx: ctx, client: client, backend: b, request: o, proof: proof, leader: leader, place: b.Place}
	s.alive = keepalive.NewSocket(nil)
	s.transit.idled = make(chan struct{}, 1)
	s.changed = sync.NewCond(&s.mu)
	s.replicated = bytes.Contains(b.Greeting, localserver.WrappedMarker)
	s.track = tracker.New(tracker.Options{Writes: o.Writes})
	return s
}

func (s *session) server() *routing.Backend {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.backend
}

// position returns where the session stands. The caller holds mu.
func (s *session) position() flow.Position {
	t := s.track
	return flow.Position{
		Idle: t.Idle(), Quiet: t.Quiet(), Written: t.Transaction() != "", Failed: t.Status() == tracker.Failed,
		Due: t.Due(), Answering: t.Answering(), Partial: t.Partial(), MidMessage: t.MidMessage(),
		Asking: s.asking != nil, Detached: t.Detached(), Behind: t.Behind(),
	}
}

// await waits until a query of flow is true, and reports whether the session goes on. The caller holds mu, which is
// free meanwhile.
func (s *session) await(query func(flow.Position) bool) bool {
	for !query(s.position()) {
		s.changed.Wait()
	}
	return !s.flow.Ended()
}

// belongs returns where the session belongs.
func (s *session) belongs() routing.Place {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.place
}

// end ends the session. The client is told why, if it is between two messages.
func (s *session) end(why *refusal.Error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.endLocked(why)
}

func (s *session) endLocked(why *refusal.Error) {
	if s.flow.Ended() {
		return
	}
	s.why = why
	if s.giveUp != nil {
		s.giveUp()
	}
	if s.keeping != nil && s.keeping.stop != nil {
		s.keeping.stop()
	}
	s.hurry()
	s.backend.Conn.Close()
	if s.transit.next != nil {
		s.transit.next.Conn.Close() // a transfer from there would wait for it
	}
	s.finishLocked()
}

// hurry bounds how long the client may take to read the rest.
func (s *session) hurry() {
	_ = s.client.SetWriteDeadline(time.Now().Add(resultWithin))
	if s.ctx.Err() != nil { // if it ends later, serve sets the deadline
		_ = s.client.SetWriteDeadline(time.Now().Add(farewellWithin))
	}
}

// finishLocked wakes all that wait for the session.
func (s *session) finishLocked() {
	s.flow.End()
	s.reading.interrupt()
	if s.asking != nil {
		s.asking.CloseWithError(errEnded)
	}
	s.changed.Broadcast()
	select {
	case s.transit.idled <- struct{}{}:
	default:
	}
}

var (
	errEnded = errors.New("the session has ended")
	// errAnswered closes what takes the answers to the gateway's own question when it has all of
	// them. What follows is for the client.
	errAnswered = errors.New("the question is answered")
)
