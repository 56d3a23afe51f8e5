package gateway

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"quorate/sidecar/gateway/flow"
	"quorate/sidecar/gateway/readbuffer"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/tracker"
	"quorate/tracing/wait"
)

// run copies until the session has ended. end ends what moves it.
func (s *session) run(end func()) {
	var up sync.WaitGroup
	up.Go(s.up)
	s.down()
	s.mu.Lock()
	reusable := s.cleared() && s.track.Discarded() && !s.flow.Ended()
	s.finishLocked()
	s.mu.Unlock()
	s.client.Close() // ends up
	if !reusable {
		s.server().Conn.Close() // which may wait for the server, and that for down
	}
	up.Wait()
	end()
	s.movers.Wait()
	if s.unwatch != nil {
		s.unwatch()
	}
	if s.transit.next != nil {
		s.transit.next.Close()
	}
	if reusable {
		s.passOn()
		return
	}
	s.backend.Close()
}

// up carries what the client sends. PostgreSQL goes on with what it has received when a
// client goes away, so only this direction is closed then.
func (s *session) up() {
	var in readbuffer.Buffer
	defer in.Release()
	for {
		p, err := in.Read(s.client)
		read := time.Now()
		s.mu.Lock()
		verdict, waited := s.admit(p, err != nil)
		s.unwatchClient()
		if verdict == flow.Withdraw {
			s.mu.Unlock()
			s.withdraw(&in, p)
			continue // the next read has the error again
		}
		s.flow.Done()
		if verdict != flow.Forward {
			s.mu.Unlock()
			return
		}
		if waited && s.track.Runs(p) && hasLeft(s.socket) { // it has given up what no server has
			p, err = nil, errLeft
		}
		s.noteRequest(read)
		p, rest := s.upwards(&in, p)
		if rest {
			err = nil // the next read has it again
		}
		if err != nil {
			s.track.Left()
		}
		if s.giveUp != nil && s.track.Gone() {
			s.giveUpSoon()
		}
		b, clearing, invalid, backlogged := s.backend, s.flow.Clearing(), s.track.InvalidLength(), s.track.Backlogged()
		if backlogged {
			p = slices.Concat(p, s.track.Prompt())
		}
		s.mu.Unlock()
		if len(p) > 0 {
			if _, err := b.Conn.Write(p); err != nil && !s.outlasts(b) {
				return // down learns why
			}
		}
		if clearing {
			return
		}
		if err != nil || invalid { // the server answers the earlier requests, and ends
			routing.CloseWrite(b.Conn)
			return
		}
		if backlogged {
			s.awaitRoom()
		}
	}
}

// awaitRoom waits until the server has caught up with a long pipeline, as a client of a plain server would.
func (s *session) awaitRoom() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.await(func(flow.Position) bool { return s.flow.Ended() || !s.track.Backlogged() })
}

// admit waits until it is decided what becomes of p, which is the last that the client sends if closed is set. The caller
// holds mu, which is free meanwhile.
func (s *session) admit(p []byte, closed bool) (_ flow.Verdict, waited bool) {
	runs := s.track.Runs(p)
	if runs {
		s.flow.Arrive()
	}
	for refreshed := (*routing.Backend)(nil); ; { // whose database is new enough
		at := s.position()
		at.Interposed = s.track.Repreparing() || s.track.AwaitsTurn(p)
		switch verdict := s.flow.Admit(at); {
		case verdict == flow.Forward && s.reading != nil && refreshed != s.backend:
			b := s.backend
			fresh, long := s.refresh(p)
			if waited = waited || long; fresh {
				refreshed = b
			}
		case verdict == flow.Abort:
			s.endLocked(cancelledInPart())
		case verdict != flow.Wait:
			return verdict, waited
		case s.flow.Lost() && !runs && (closed || len(p) > 0): // nobody is left for whom a request could be sent again
			s.track.Left()
			s.endLocked(nil)
		default:
			if s.flow.Parked() && at.Idle {
				s.boundParking()
			}
			if runs {
				s.noteWaiting()
			}
			waited = true
			s.watchClient()
			s.changed.Wait()
		}
	}
}

// outlasts waits until a server that takes nothing more is replaced, and reports whether it was.
func (s *session) outlasts(b *routing.Backend) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.watchClient()
	defer s.unwatchClient()
	return s.keeping != nil && s.await(func(flow.Position) bool { return s.flow.HasOutlasted(s.backend != b) })
}

// upwards takes note of what the client has sent, and returns what the server is to get of it. rest says
// that the next read returns the remainder. The caller holds mu.
func (s *session) upwards(in *readbuffer.Buffer, p []byte) (up []byte, rest bool) {
	if s.reusable(p) && s.flow.Clear(s.position()) {
		s.track.Refreshed()
		s.track.Sent(discardAll)
		s.track.Left()
		return discardAll, false
	}
	if s.track.UsesDeferred(p) {
		return s.reprepare(in, p)
	}
	if k := s.keeping; k != nil && s.track.Quiet() {
		k.mark = k.judge.Mark()
	}
	n := s.track.Sent(p)
	rest = n < len(p)
	if rest {
		in.Keep(p[n:])
		in.Again()
	}
	if why := s.mustEnd(); why != nil {
		s.endLocked(why)
		return nil, rest
	}
	return s.track.Refuse(p[:n]), rest
}

// mustEnd says why the server must not get what the client has sent; nil: it may. The caller holds mu.
func (s *session) mustEnd() *refusal.Error {
	moved := s.transit.renumbered
	switch s.track.Ending(!moved.IsZero() && time.Since(moved) < lookUpWithin) {
	case tracker.TypesMoved:
		return typesMoved(s.backend.Region)
	case tracker.SlotStays:
		return slotStays()
	case tracker.CalledByNumber:
		return calledByNumber()
	case tracker.CancelledInPart:
		return cancelledInPart()
	case tracker.TransactionLost:
		return lostTransaction()
	case tracker.RolesRefused:
		return rolesRefused(s.backend.Region)
	}
	return nil
}

// down carries what the server sends.
func (s *session) down() {
	b := s.server()
	var in readbuffer.Buffer
	defer in.Release()
	for {
		p, err := in.Read(b.Conn)
		p, e, cleared := s.downwards(b, &in, p)
		if cleared || len(p) > 0 && s.deliver(p) != nil || !s.handle(e) {
			return
		}
		if err == nil || e != tracker.More { // then the rest of what has come is still to be passed on
			continue
		}
		next := s.successor(b, err)
		if next == b {
			next = s.recover(err)
		}
		if next == nil {
			s.farewell(!errors.Is(err, io.EOF))
			return
		}
		b = next
		in.Keep(nil)
	}
}

// downwards gives what a server has sent to the question of the gateway, if there is one, and returns
// what is for the client. The caller must deliver that, unless it is empty.
func (s *session) downwards(b *routing.Backend, in *readbuffer.Buffer, p []byte) (pass []byte, e tracker.Event, cleared bool) {
	unconfirmed := b.Unconfirmed(p)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.track.Unconfirmed(unconfirmed)
	for answered := (*io.PipeWriter)(nil); len(p) > 0 && s.backend == b && !s.flow.Lost(); {
		if !s.flow.MayHear() {
			s.changed.Wait()
			continue
		}
		asking := s.asking
		if asking == nil || asking == answered {
			hear := s.heard
			if s.flow.Frozen() {
				hear = s.heardFrozen
			}
			pass, e = hear(b, in, p)
			if s.flow.Clearing() {
				pass = nil
			}
			if len(pass) > 0 {
				s.flow.BeginDelivery()
			}
			s.wake()
			break
		}
		s.mu.Unlock()
		n, closed := asking.Write(p)
		s.mu.Lock()
		p, answered = p[n:], asking
		if !errors.Is(closed, errAnswered) {
			break // all was read, or it is an answer that nobody reads any more
		}
	}
	return pass, e, s.cleared()
}

// heard takes note of what the server has sent, and returns what the client is to get of it. The
// next read begins with the rest. The caller holds mu.
func (s *session) heard(b *routing.Backend, in *readbuffer.Buffer, p []byte) ([]byte, tracker.Event) {
	s.track.Identify(b.Key.Process, s.key.Process)
	p, rest, e := s.track.Received(p)
	in.Keep(rest)
	if s.track.HasTurn() {
		s.listening.start()
	}
	if s.keeping != nil {
		s.keeping.remember()
		s.reportCommits(b.Region)
	}
	if e == tracker.Await {
		in.Again()
	}
	return p, e
}

// wake wakes those who wait for the server's answers. The caller holds mu.
func (s *session) wake() {
	s.changed.Broadcast()
	if s.flow.Holding() {
		select {
		case s.transit.idled <- struct{}{}:
		default:
		}
	}
}

// handle does what an event asks for. It returns false when the session is over.
func (s *session) handle(e tracker.Event) bool {
	switch e {
	case tracker.More:
		return true
	case tracker.Await:
		if s.awaitCommit() {
			return true
		}
	}
	s.farewell(false)
	return false
}

// deliver writes to the client, for the caller that has begun a delivery.
func (s *session) deliver(p []byte) error {
	s.noteAnswer()
	_, err := s.client.Write(p)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.flow.EndDelivery()
	s.cancelled = s.cancelled && s.owesAnswer()
	s.wake()
	return err
}

// tell gives the client whole messages from the gateway, between two of the server.
func (s *session) tell(p []byte) error {
	if len(p) == 0 {
		return nil
	}
	s.mu.Lock()
	s.await(s.flow.MayTell)
	if s.track.MidMessage() { // the message will never be whole
		s.mu.Unlock()
		return errEnded
	}
	p = s.unmuted(p)
	s.flow.BeginDelivery()
	s.mu.Unlock()
	return s.deliver(p)
}

// noteAnswer notes that the client learns of commits now.
func (s *session) noteAnswer() {
	if s.last != nil {
		s.last.set()
	}
}

// successor returns the server session that goes on after b has ended: b itself if there
// is none.
func (s *session) successor(b *routing.Backend, why error) *routing.Backend {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.silent = b
	s.changed.Broadcast()
	if s.asking != nil && s.backend == b {
		s.asking.CloseWithError(why)
	}
	s.await(func(at flow.Position) bool { return s.flow.FateIsKnown(at, s.backend != b) })
	return s.backend
}

// cancelledWait is how long the gateway still waits for a commit, or for the answer to its own question, when the client has given up.
const cancelledWait = time.Second

// awaitCommit waits for a commit that the server has not waited for. It returns false when the session
// is over.
func (s *session) awaitCommit() bool {
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	s.mu.Lock()
	b, wait := s.backend, s.track.Wait()
	var limit *time.Timer // nil: the client has neither cancelled nor left
	s.giveUp, s.giveUpSoon = cancel, sync.OnceFunc(func() { limit = time.AfterFunc(cancelledWait, cancel) })
	if wait.Cancelled || s.track.Gone() {
		s.giveUpSoon()
	}
	if s.flow.Ended() {
		cancel()
	}
	s.mu.Unlock()
	err := s.confirm(ctx, b, wait.Applied)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.giveUp, s.giveUpSoon = nil, nil
	switch expired := limit != nil && !limit.Stop(); {
	case err == nil:
	case expired && s.track.Transaction() != "":
		s.endLocked(cancelledCommit())
	case limit != nil:
		s.endLocked(unconfirmed(b.Region))
	default:
		s.loseLocked(unconfirmed(b.Region))
	}
	if !s.flow.Ended() && !s.flow.Lost() {
		s.track.Awaited()
	}
	return !s.flow.Ended()
}

// ownExchange is a question of the gateway to the server of a session. The client hears nothing of it.
type ownExchange struct {
	io.Reader // the server's answers
	io.Writer

	// end gives the server's messages to the client again if the answer was complete. Otherwise the
	// rest of it is dropped, and the caller ends the session.
	end func(complete bool)
}

// askLocked begins an exchange with the server of a session that is quiet. Reading fails when ctx ends.
// The caller holds mu.
func (s *session) askLocked(ctx context.Context) ownExchange {
	answers, w := io.Pipe()
	s.asking = w
	if s.silent == s.backend || s.flow.Ended() {
		w.CloseWithError(errEnded)
	}
	stop := context.AfterFunc(ctx, func() { answers.CloseWithError(ctx.Err()) })
	return ownExchange{answers, s.backend.Conn, func(complete bool) {
		if stop(); !complete {
			answers.Close()
			return
		}
		s.mu.Lock()
		s.asking = nil
		s.changed.Broadcast()
		s.mu.Unlock()
		answers.CloseWithError(errAnswered)
	}}
}

// requestTimes says when the gateway read the beginning of a session's newest request, and when it passed that on.
type requestTimes struct{ read, forwarded time.Time }

// noteRequest is called before the server gets something that the gateway has read at a time. The caller holds mu.
func (s *session) noteRequest(read time.Time) {
	if s.keeping != nil && s.track.Quiet() {
		s.times = requestTimes{read, time.Now()}
	}
}

// reportCommits tells the server's region when the clients of its commits get their answers. The caller holds mu, and
// delivers these answers next.
func (s *session) reportCommits(region string) {
	for commit, found := s.track.NextCommit(); found; commit, found = s.track.NextCommit() {
		a := wait.Answer{Xid: commit.Xid}
		if commit.Last {
			a.Answered = time.Now()
		}
		if commit.Only {
			a.Arrived, a.Forwarded = s.times.read, s.times.forwarded
			// While the gateway does not run, a request lies in the socket, and only the kernel knows since when.
			if arrived := a.Answered.Add(-silentFor(s.socket)); a.Arrived.Sub(arrived) > kernelTickMax {
				a.Arrived = arrived
			}
		}
		s.keeping.gateway.leaders.Joined().NoteAnswer(region, a, a.Answered.Sub(cmp.Or(a.Arrived, s.times.read)))
	}
}

// kernelTickMax is the largest error of silentFor.
const kernelTickMax = 10 * time.Millisecond

// silentFor returns how long ago data last arrived on a TCP connection; 0 for any other connection.
func silentFor(conn net.Conn) (silent time.Duration) {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return 0
	}
	if raw, err := socket.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // It fails only if the connection is closed.
			if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
				silent = time.Duration(info.Last_data_recv) * time.Millisecond
			}
		})
	}
	return silent
}

// leftEvery is how often the gateway looks whether a client that waits is still there.
const leftEvery = 500 * time.Millisecond

// errLeft: the client has gone away while it waited for its session, or for a server.
var errLeft = errors.New("the client has left")

// whileHere calls left if the client goes away before the caller calls stop. Nobody reads from
// the connection meanwhile.
func whileHere(conn net.Conn, left func()) (stop func()) {
	var mu sync.Mutex
	left = sync.OnceFunc(left)
	mu.Lock()
	defer mu.Unlock()
	stopPolling := poll(&mu, func() {
		if hasLeft(conn) {
			left()
		}
	})
	return func() {
		mu.Lock()
		defer mu.Unlock()
		stopPolling()
	}
}

// poll calls look under mu, once in each leftEvery. The callers of poll and of stop hold mu.
func poll(mu *sync.Mutex, look func()) (stop func()) {
	var timer *time.Timer
	stopped := false
	timer = time.AfterFunc(leftEvery, func() {
		mu.Lock()
		defer mu.Unlock()
		if !stopped {
			timer.Reset(leftEvery)
			look()
		}
	})
	return func() {
		stopped = true
		timer.Stop()
	}
}

// hasLeft reports whether the other end has closed the connection, even if it has sent
// something before.
func hasLeft(conn net.Conn) bool { return polled(conn, unix.POLLRDHUP) }

// hasSent reports whether a read would return at once.
func hasSent(conn net.Conn) bool { return polled(conn, unix.POLLIN) }

// polled reports whether a socket has one of some events, or is closed. What is no socket has none.
func polled(conn net.Conn, events int16) (has bool) {
	s, ok := conn.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := s.SyscallConn()
	if err == nil {
		err = raw.Control(func(fd uintptr) {
			n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: events}}, 0)
			has = err == nil && n > 0
		})
	}
	return has || err != nil
}
