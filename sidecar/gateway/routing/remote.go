package routing

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/postgres/pgwire"
)

type sessionStream = grpc.BidiStreamingClient[sidecarpb.ToServer, sidecarpb.FromServer]

// beginRemoteLogin is BeginLogin for another region.
func (r *Router) beginRemoteLogin(ctx, life context.Context, region string, o Request) (Attempt, error) {
	conn, err := r.Dial(region)
	if err != nil {
		return nil, err
	}
	life, cancel := context.WithCancel(life)
	stop := context.AfterFunc(ctx, cancel)
	a := &remoteAttempt{region: region, cancel: cancel}
	if a.stream, err = sidecarpb.NewGatewayClient(conn).Connect(life); err == nil {
		parameters := make(map[string][]byte, len(o.Parameters))
		for name, value := range o.Parameters {
			parameters[name] = []byte(value)
		}
		err = a.stream.Send(&sidecarpb.ToServer{Part: &sidecarpb.ToServer_Open{Open: &sidecarpb.OpenSession{Parameters: parameters, Writes: o.Writes, Early: o.Early, Shard: o.Shard, Place: o.Place.Encode(), Client: o.Client.encode()}}})
	}
	var answer *sidecarpb.FromServer
	if err == nil || errors.Is(err, io.EOF) { // the reason is for Recv to tell
		answer, err = a.stream.Recv()
	}
	if err == nil && answer.GetRefused() != nil {
		err = &refusal.Error{Raw: answer.GetRefused()}
	}
	v := answer.GetVerifier()
	if err == nil && v == nil {
		err = pgwire.ErrMalformed
	}
	if !stop() && err == nil {
		err = ctx.Err()
	}
	if err != nil {
		cancel()
		return nil, err
	}
	a.demand = v.Demand
	a.password = pgwire.Verifier{Salt: v.Salt, Iterations: int(v.Iterations), StoredKey: v.StoredKey, ServerKey: v.ServerKey}
	return a, nil
}

type remoteAttempt struct {
	region   string
	stream   sessionStream
	cancel   context.CancelFunc
	demand   Demand
	password pgwire.Verifier
}

func (a *remoteAttempt) Demand() Demand            { return a.demand }
func (a *remoteAttempt) Verifier() pgwire.Verifier { return a.password }
func (a *remoteAttempt) Close()                    { a.cancel() }

func (a *remoteAttempt) Login(ctx context.Context, proof *Proof) (*Backend, error) {
	stop := context.AfterFunc(ctx, a.cancel)
	defer stop()
	login := &sidecarpb.Login{ClientKey: proof.Key, Accepted: proof.Accepted}
	if a.demand == DemandPassword {
		login.Password = proof.Password
		if proof.Accepted {
			login.AgeMicros = new(time.Since(proof.AcceptedAt).Microseconds())
		}
	}
	_ = a.stream.Send(&sidecarpb.ToServer{Part: &sidecarpb.ToServer_Login{Login: login}}) // Recv tells why it failed
	answer, err := a.stream.Recv()
	switch {
	case err != nil:
		a.cancel()
		return nil, err
	case answer.GetRefused() != nil:
		a.cancel()
		return nil, &refusal.Error{Raw: answer.GetRefused()}
	case answer.GetOpened() == nil:
		a.cancel()
		return nil, pgwire.ErrMalformed
	}
	opened := answer.GetOpened()
	conn := &remoteConn{stream: a.stream, cancel: a.cancel}
	if opened.Noticed { // a transfer does not wait for a session that began so late
		if err := conn.receive(); err != nil {
			a.cancel()
			return nil, err
		}
	}
	return &Backend{
		Conn: conn, Region: a.region, Greeting: opened.Greeting,
		Key: pgwire.CancelKey{Process: opened.Process, Secret: string(opened.Secret)}, Place: DecodePlace(opened.Place),
		Notices: conn.notify, Commits: func([]byte) bool { return conn.unconfirmed },
	}, nil
}

// remoteConn is a session with another region's server. One goroutine may read while
// another writes.
type remoteConn struct {
	stream  sessionStream
	cancel  context.CancelFunc
	rest    []byte // received and not read yet
	notices notices

	unconfirmed bool // of the last data; see Backend.Unconfirmed

	since            atomic.Pointer[time.Time] // for the next Write, see Backend.Demand; nil: nothing is demanded
	readsUnconfirmed atomic.Bool

	mu sync.Mutex // one message is sent at a time
}

// Read implements io.Reader.
func (c *remoteConn) Read(b []byte) (int, error) {
	for len(c.rest) == 0 {
		c.rest = nil // or an idle session would keep its last message in memory
		if err := c.receive(); err != nil {
			return 0, err
		}
	}
	n := copy(b, c.rest)
	c.rest = c.rest[n:]
	return n, nil
}

// receive takes one message: data, or a notice.
func (c *remoteConn) receive() error {
	m, err := c.stream.Recv()
	if err != nil {
		return err
	}
	c.rest, c.unconfirmed = m.GetData(), m.GetUnconfirmed()
	if n := m.GetAdvisory(); n != nil {
		c.notices.take(Notice{Step: n.Step, To: n.To, Shard: n.Shard, Schemas: n.Schemas}, func() {})
	}
	if n := m.GetMove(); n != nil {
		c.notices.take(Notice{Step: n.Step, To: n.To, Shard: n.Shard, Schemas: n.Schemas}, func() {
			_ = c.send(&sidecarpb.ToServer{Part: &sidecarpb.ToServer_Move{Move: &sidecarpb.MoveAnswer{Step: n.Step}}}) // it may have ended
		})
	}
	return nil
}

// notify has notices go to follow, those too that came while the client was still on its way here.
func (c *remoteConn) notify(follow NoticeFunc) (detach func()) {
	c.notices.mu.Lock()
	defer c.notices.mu.Unlock()
	c.notices.follow = follow
	for _, late := range c.notices.late {
		late()
	}
	c.notices.late = nil
	return func() {} // they end with the stream
}

// notices go to a session in their order.
type notices struct {
	mu     sync.Mutex
	follow NoticeFunc // nil: not yet
	late   []func()
}

func (s *notices) take(n Notice, done func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.follow == nil {
		s.late = append(s.late, func() { s.follow(n, done) })
		return
	}
	s.follow(n, done)
}

// Write implements io.Writer.
func (c *remoteConn) Write(b []byte) (int, error) {
	m := &sidecarpb.ToServer{Part: &sidecarpb.ToServer_Data{Data: b}, Unconfirmed: c.readsUnconfirmed.Load()}
	if since := c.since.Swap(nil); since != nil {
		m.BehindNs = new(int64(time.Since(*since))) // the time on the way makes the demand stricter
	}
	if err := c.send(m); err != nil {
		return 0, err
	}
	return len(b), nil
}

// ReadUnconfirmed applies from the next Write on.
func (c *remoteConn) ReadUnconfirmed(may bool) { c.readsUnconfirmed.Store(may) }

func (c *remoteConn) send(m *sidecarpb.ToServer) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.stream.Send(m)
}

// CloseWrite says that nothing more will be written.
func (c *remoteConn) CloseWrite() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.stream.CloseSend()
}

// Close implements io.Closer.
func (c *remoteConn) Close() error {
	c.cancel()
	return nil
}
