package localserver

import (
	"bytes"
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/gateway/readbuffer"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/postgres/pgwire"
)

// relay copies the bytes of a session until the server ends it, or the other region
// gives it up.
type relay struct {
	stream sidecarpb.Gateway_ConnectServer
	conn   routing.Conn

	commits *commitWatch
	fresh   func(context.Context, time.Time) error // see Config.Fresh
	// superseded reports whether what arrives now may have been judged as lost; nil: the session has no tag.
	superseded func() bool
	left       atomic.Bool // the other gateway has ended the session
	overstayed atomic.Bool // its stream broke, and the server has not ended it within abandonedMax

	sending sync.Mutex // one message at a time

	mu        sync.Mutex
	done      map[routing.Step]func() // notices that were not answered yet
	queued    []*sidecarpb.FromServer // notices that were not sent yet
	ended     atomic.Bool             // nobody hears what the server says; set under mu
	notifying sync.WaitGroup          // none begins when ended
}

// send sends the queued notices and then m, unless that is nil. So what the server says after a notice was
// queued never overtakes the notice.
func (c *relay) send(m *sidecarpb.FromServer) error {
	c.sending.Lock()
	defer c.sending.Unlock()
	c.mu.Lock()
	queued := c.queued
	c.queued = nil
	c.mu.Unlock()
	for _, n := range queued {
		if err := c.stream.Send(n); err != nil {
			return err
		}
	}
	if m == nil {
		return nil
	}
	return c.stream.Send(m)
}

func (c *relay) hasNotices() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.queued) > 0
}

// notify gives the other gateway a notice.
func (c *relay) notify(n routing.Notice, done func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ended.Load() {
		done()
		return
	}
	m := &sidecarpb.MoveNotice{Step: n.Step, To: n.To, Shard: n.Shard, Schemas: n.Schemas}
	if n.Advisory() {
		c.queued = append(c.queued, &sidecarpb.FromServer{Part: &sidecarpb.FromServer_Advisory{Advisory: m}})
	} else {
		c.done[n.Step] = done
		c.queued = append(c.queued, &sidecarpb.FromServer{Part: &sidecarpb.FromServer_Move{Move: m}})
	}
	c.notifying.Go(func() { _ = c.send(nil) }) // a client that does not read holds the stream up; it may have ended
}

func (c *relay) answered(of routing.Step) {
	c.mu.Lock()
	done := c.done[of]
	delete(c.done, of)
	c.mu.Unlock()
	if done != nil {
		done()
	}
}

func (c *relay) run(ctx context.Context) error {
	defer context.AfterFunc(ctx, c.abandon)()
	defer c.finish()
	go c.up(ctx) // ends soon after the caller, whose return ends the stream
	var in readbuffer.Buffer
	defer in.Release()
	for {
		b, err := in.Read(c.conn)
		unconfirmed := c.commits.read(b)
		if len(b) > 0 && !c.ended.Load() {
			_ = c.send(&sidecarpb.FromServer{Part: &sidecarpb.FromServer_Data{Data: b}, Unconfirmed: unconfirmed}) // it fails when ctx has ended
		}
		if err != nil {
			return ctx.Err() // the server has said why, if it could
		}
	}
}

// abandon ends the session after its stream. If that broke, the server ends it as if the client
// had gone away: what it says until then tells which transaction was the last.
func (c *relay) abandon() {
	c.release()
	if c.left.Load() {
		c.conn.Close()
		return
	}
	routing.CloseWrite(c.conn)
	time.AfterFunc(abandonedMax, func() {
		c.overstayed.Store(true)
		c.conn.Close()
	})
}

func (c *relay) finish() {
	c.conn.Close()
	c.release()
	c.notifying.Wait()
}

// release ends what others wait for: nobody answers notices any more.
func (c *relay) release() {
	c.mu.Lock()
	c.ended.Store(true)
	left := c.done
	c.done = nil
	c.mu.Unlock()
	for _, done := range left {
		done()
	}
}

// up takes what the other gateway sends.
func (c *relay) up(ctx context.Context) {
	for {
		m, err := c.stream.Recv()
		if errors.Is(err, io.EOF) {
			routing.CloseWrite(c.conn)
			return
		}
		if answer := m.GetMove(); answer != nil {
			c.answered(answer.Step)
			continue
		}
		if err == nil && m.BehindNs != nil && c.fresh(ctx, time.Now().Add(-max(0, time.Duration(m.GetBehindNs())))) != nil {
			c.conn.Close() // this region is cut off, and the other gateway looks for the next leader
			return
		}
		if err == nil && c.superseded != nil && c.superseded() {
			c.conn.Close()
			return
		}
		if err == nil {
			routing.ReadUnconfirmed(c.conn, m.GetUnconfirmed())
			c.left.Store(bytes.Equal(m.GetData(), pgwire.Goodbye))
			_, err = c.conn.Write(m.GetData())
		}
		if err != nil {
			return // run ends it
		}
	}
}
