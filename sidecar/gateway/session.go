package gateway

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"quorate/sidecar/socket"
)

const (
	// farewellWithin is how long a client may take to read why its session ends, if the
	// sidecar shuts down or there is no session yet.
	farewellWithin = 2 * time.Second
	// resultWithin is how long it may take otherwise: it may have much of a result to read first.
	resultWithin = 30 * time.Second
	// cancelledWait is how long a commit may take to be confirmed that the client has cancelled.
	cancelledWait = time.Second
)

// session is one client's, and the server session that belongs to it. Two goroutines
// copy its bytes, up to the server and down to the client. A third one moves it to
// another server (move.go); meanwhile the others wait.
type session struct {
	ctx     context.Context // ends when the sidecar shuts down
	client  net.Conn
	host    string    // the client's address
	key     cancelKey // that the client has
	opening opening
	proof   []byte // the ClientKey, with which the session is opened again elsewhere

	reading    *reading // nil: the session writes
	last       *moment  // when the client was last told something; nil: nobody asks
	replicates bool     // it may make and read logical replication slots where the leader is
	// inquire asks another region for the last transaction of its session, after the stream broke.
	inquire func(leadership, *backend) string

	// confirm waits as COMMIT would for all that a server has committed.
	confirm func(ctx context.Context, b *backend, applied bool) error

	moving sync.Mutex     // one step of a move at a time; taken before mu
	movers sync.WaitGroup // steps; none begins when the session has ended

	// poller copies what it can of polled, the connection to the client; nil: the client's or the
	// server's is no plain socket.
	poller *socket.Poller
	polled *socket.Polled

	mu      sync.Mutex
	turned  *sync.Cond // of mu: holding, asking, backend or ended has changed
	backend *backend
	traffic traffic
	leader  leadership  // for a session that writes
	place   place       // where that belongs
	unwatch func() bool // ends what waits for another leader; nil: nothing does
	why     *refusal    // why the gateway ends the session; nil: it does not
	ended   bool
	// giveUp ends the wait for a commit; nil: there is none.
	giveUp context.CancelFunc

	due      int  // moves that have been asked for and not begun
	holding  bool // nothing more goes to the server once the session is idle
	kept     bool // and the client has sent something since
	clearing bool // the client has left, and the server makes the session ready for another one
	// cancelling says that this is cancelled as soon as a server has it.
	cancelling bool
	idled      chan struct{}  // is sent a value when the session becomes idle while holding
	asking     *io.PipeWriter // takes what the server sends; nil: the client does
	silent     *backend       // the one that has ended last
	next       *backend       // the session in the region that will lead; nil: none
	stay       chan struct{}  // closed when the region does not hand over leadership after all
}

func newSession(ctx context.Context, client net.Conn, b *backend, o opening, proof []byte, leader leadership) *session {
	s := &session{ctx: ctx, client: client, backend: b, opening: o, proof: proof, leader: leader, place: b.place, idled: make(chan struct{}, 1)}
	s.turned = sync.NewCond(&s.mu)
	s.traffic.state = 'I'
	return s
}

func (s *session) server() *backend {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.backend
}

// belongs returns where the session belongs.
func (s *session) belongs() place {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.place
}

// end ends the session. The client is told why, if it is between two messages.
func (s *session) end(why *refusal) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.endLocked(why)
}

func (s *session) endLocked(why *refusal) {
	if s.ended {
		return
	}
	s.why = why
	if s.giveUp != nil {
		s.giveUp()
	}
	s.hurry()
	s.backend.conn.Close()
	if s.next != nil {
		s.next.conn.Close() // a transfer from there would wait for it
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
	s.ended = true
	s.turned.Broadcast()
	select {
	case s.idled <- struct{}{}:
	default:
	}
}

// run copies until the session has ended. end ends what moves it.
func (s *session) run(end func()) {
	var up sync.WaitGroup
	up.Go(s.up)
	s.down()
	s.mu.Lock()
	spare := s.backend.spare
	if !s.cleared() || !s.traffic.discarded || s.ended {
		spare = nil
	}
	s.finishLocked()
	s.mu.Unlock()
	s.client.Close() // ends up
	if spare == nil {
		s.server().conn.Close() // which may wait for the server, and that for down
	}
	up.Wait()
	end()
	s.movers.Wait()
	if s.unwatch != nil {
		s.unwatch()
	}
	if s.next != nil {
		s.next.close()
	}
	if spare != nil {
		spare.leave()
		return
	}
	s.backend.close()
}

// up carries what the client sends. PostgreSQL goes on with what it has received when a
// client goes away, so only this direction is closed then.
func (s *session) up() {
	var in buffer
	defer in.release()
	var behind bool
	carry := func() (again bool) {
		behind, again = s.carryUp(&in)
		return again
	}
	for {
		if behind = false; s.isCarried() {
			s.polled.Serve(carry)
			if !behind && s.isClearing() {
				return
			}
		}
		if behind {
			if _, err := s.server().conn.Write(nil); err != nil {
				return // down learns why
			}
			continue
		}
		p, err := in.read(s.client)
		if s.reading != nil {
			if stale := s.refresh(p); stale != nil {
				var why *refusal
				errors.As(stale, &why) // nil: the server is lost
				s.end(why)
				return
			}
		}
		if s.replicates && createsSlot(p) {
			s.end(slotStays())
			return
		}
		s.mu.Lock()
		for s.holding && !s.ended && s.traffic.idle() {
			s.kept = len(p) > 0
			s.turned.Wait()
		}
		kept := s.kept
		s.traffic.sent(p)
		if err != nil {
			s.traffic.gone = true
		}
		if s.traffic.misled() {
			s.endLocked(typesMoved(s.backend.region))
		}
		p = s.upwards(p)
		b, clearing := s.backend, s.clearing
		s.mu.Unlock()
		if len(p) > 0 {
			if _, err := b.conn.Write(p); err != nil {
				return // down learns why
			}
		}
		if clearing {
			return
		}
		if kept {
			s.mu.Lock()
			s.kept = false
			s.turned.Broadcast()
			s.mu.Unlock()
		}
		if err != nil {
			closeWrite(b.conn)
			return
		}
	}
}

// isClearing reports whether nothing more goes to the server.
func (s *session) isClearing() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.clearing
}

// down carries what the server sends.
func (s *session) down() {
	b := s.server()
	var in buffer
	defer in.release()
	var behind bool
	var wrong error
	carry := func() (again bool) {
		behind, wrong, again = s.carryDown(b, &in)
		return again
	}
	for {
		if behind, wrong = false, nil; s.isCarried() && b.polled != nil {
			b.polled.Serve(carry)
			if s.isCleared() {
				return
			}
		}
		if behind && s.tell(nil) != nil || !s.pass(nil, wrong) {
			return
		}
		if behind {
			continue
		}
		p, err := in.read(b.conn)
		s.mu.Lock()
		asking := s.asking
		s.mu.Unlock()
		if asking != nil && len(p) > 0 {
			n, closed := asking.Write(p)
			if p = p[n:]; !errors.Is(closed, errAnswered) {
				p = nil // an answer that nobody reads any more
			}
		}
		s.mu.Lock()
		stale := s.backend != b
		if !stale && (asking == nil || len(p) > 0) {
			p, wrong = s.heard(b, &in, p)
			if s.holding && s.traffic.idle() {
				select {
				case s.idled <- struct{}{}:
				default:
				}
			}
		}
		if err != nil {
			s.silent, asking = b, s.asking
		}
		if s.clearing {
			p = nil
		}
		cleared := s.cleared()
		s.mu.Unlock()
		if cleared || !stale && !s.pass(p, wrong) {
			return
		}
		if err == nil || wrong != nil { // then the rest of what has come is still to be passed on
			continue
		}
		if asking != nil {
			asking.CloseWithError(err)
		}
		next := s.successor(b)
		if next == b {
			s.farewell(!errors.Is(err, io.EOF))
			return
		}
		b = next
		in.keep(nil)
	}
}

// heard takes note of what the server has sent, and returns what the client is to get of it. The
// next read begins with the rest. The caller holds mu.
func (s *session) heard(b *backend, in *buffer, p []byte) ([]byte, error) {
	s.traffic.process, s.traffic.known = b.key.process, s.key.process
	p, rest, wrong := s.traffic.received(p)
	in.keep(rest)
	if errors.Is(wrong, errToAwait) {
		in.again()
	}
	return p, wrong
}

// settle waits for a commit that the server has not waited for. It returns false when the session
// is over.
func (s *session) settle() bool {
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	s.mu.Lock()
	b, applied := s.backend, s.traffic.wait == "remote_apply"
	if s.traffic.mayBeCancelled() { // the client waits no longer
		applied = applied || s.traffic.wait == "" // it is not known for what the server waited
		defer time.AfterFunc(cancelledWait, cancel).Stop()
	}
	if s.giveUp = cancel; s.ended {
		cancel()
	}
	s.mu.Unlock()
	err := s.confirm(ctx, b, applied)
	s.mu.Lock()
	s.giveUp = nil
	if err != nil {
		s.endLocked(unconfirmed(b.region))
	}
	over := s.ended
	s.traffic.awaited = !over
	s.mu.Unlock()
	if over {
		s.farewell(false)
	}
	return !over
}

// pass gives the client what the server has sent. It returns false when the session is over, also
// for what was wrong in it.
func (s *session) pass(p []byte, wrong error) bool {
	switch {
	case errors.Is(wrong, errNotAwaited):
		s.end(cancelledCommit())
		if s.tell(p) == nil {
			s.farewell(false)
		}
		return false
	case errors.Is(wrong, errToAwait):
		return (len(p) == 0 || s.tell(p) == nil) && s.settle()
	case wrong != nil:
		return false
	case len(p) == 0:
		return true
	}
	return s.tell(p) == nil
}

// tell writes to the client.
func (s *session) tell(p []byte) error {
	s.noteAnswer()
	_, err := s.client.Write(p)
	return err
}

// noteAnswer notes that the client learns of commits now.
func (s *session) noteAnswer() {
	if s.last != nil {
		s.last.set()
	}
}

// successor returns the server session that goes on after b has ended: b itself if there
// is none.
func (s *session) successor(b *backend) *backend {
	s.mu.Lock()
	defer s.mu.Unlock()
	for (s.asking != nil || s.traffic.away) && s.backend == b && !s.ended {
		s.turned.Wait()
	}
	return s.backend
}

// farewell tells the client why its session ends, where the server did not. broken says that the
// server may have said more than arrived here.
func (s *session) farewell(broken bool) {
	s.mu.Lock()
	why, t, b, leader := s.why, &s.traffic, s.backend, s.leader
	silent := t.gone || t.left > 0 || t.failed
	id := t.doubtful()
	if silent || why != nil || t.struck || !t.due() || id != "" || s.inquire == nil {
		broken = false
	}
	switch {
	case why != nil:
	case t.struck:
		why = struckDown(b.region)
	default:
		why = lostServer(b.region)
	}
	heard := t.heard
	s.mu.Unlock()
	if silent {
		return
	}
	if broken {
		if last := s.inquire(leader, b); last != heard {
			id = last
		}
	}
	if id != "" {
		why = why.inDoubt(id)
	}
	s.hurry()
	_ = s.tell(why.encode()) // the client may be gone
}

// ending is a refusal in the middle of a session.
func ending(code, format string, args ...any) *refusal {
	r := refuse(code, format, args...)
	r.detail = "A statement that had no answer yet may have been committed."
	return r
}

func lostServer(region string) *refusal {
	r := ending(codeConnectionFailure, "terminating connection because the server of region %s cannot be reached any more", region)
	r.hint = "Connect again, and repeat the transaction. If that is not safe, look for its rows first."
	return r
}

// cancelledCommit keeps the client from taking a commit for acknowledged that no majority of the
// regions may have.
func cancelledCommit() *refusal {
	return ending(codeConnectionFailure, "terminating connection because its wait in COMMIT was cancelled")
}

func unconfirmed(region string) *refusal {
	return ending(codeConnectionFailure, "terminating connection because region %s cannot tell whether a majority of the regions has a commit", region)
}

// struckDown is what the server says itself, unless the session waits in a COMMIT.
func struckDown(region string) *refusal {
	r := ending(codeAdminShutdown, "terminating connection due to administrator command")
	r.hint = "Region " + region + " ends sessions that call nextval for a sequence of a shard led elsewhere, and all sessions when it stops leading."
	return r
}

func leaderMoved(from leadership) *refusal {
	what := ""
	if from.shard != mainShard {
		what = " shard " + from.shard
	}
	r := ending(codeAdminShutdown, "terminating connection because region %s does not lead%s any more", from.region, what)
	r.hint = "Connect again: the new session reaches the region that leads."
	return r
}

func typesMoved(to string) *refusal {
	r := ending(codeAdminShutdown, "terminating connection because types have other numbers in region %s, which leads now", to)
	r.hint = "Connect again: the driver may be looking up a type of an earlier result."
	return r
}

// watch ends the session when another region leads its shard, unless it is being moved
// there.
func (g *Gateway) watch(s *session) {
	shard, _ := g.leaders.shardOf(s.belongs())
	now, _, _ := g.leaders.get(shard)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ended || s.holding { // what holds it calls this afterwards
		return
	}
	if s.leader.shard != shard && now.region != "" { // the shard was made after the session began
		if now.region != s.backend.region {
			s.endLocked(leaderMoved(s.leader))
			return
		}
		s.leader = now
	}
	if s.unwatch != nil {
		s.unwatch()
	}
	leader := s.leader
	s.unwatch = context.AfterFunc(leader.ctx, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.leader.ctx == leader.ctx && !s.holding && s.due == 0 {
			s.endLocked(leaderMoved(leader))
		}
	})
}

// adopt gives the sessions that belong to a new shard its leader to watch.
func (g *Gateway) adopt(shard string) {
	for _, s := range g.sessions.writing() {
		if of, _ := g.leaders.shardOf(s.belongs()); of == shard && shard != mainShard {
			g.watch(s)
		}
	}
}

var (
	errEnded = errors.New("the session has ended")
	// errAnswered closes what takes the answers to the gateway's own question when it has all of
	// them. What follows is for the client.
	errAnswered = errors.New("the question is answered")
)
