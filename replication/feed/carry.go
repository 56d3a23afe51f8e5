package feed

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"quorate/replication/durable"
)

const (
	carryEvery = 500 * time.Millisecond // interval between attempts
	// askTries requests outlast an election, during which a stream does not answer.
	askTries = 4
	// carrySubject is where a server answers while it carries.
	carrySubject = "quorate-carrying"
	// carryAnswerWithin passes only if a client subscribes to all subjects. Otherwise NATS knows that none answers.
	carryAnswerWithin = time.Second
)

// carrying is how far a server has come with the streams that it had alone.
type carrying struct {
	needed   bool // at its start
	done     chan struct{}
	advanced atomic.Pointer[time.Time]
	obstacle atomic.Pointer[error]
}

func newCarrying(cfg ServerConfig) *carrying {
	c := &carrying{needed: exists(filepath.Join(cfg.StoreDir, aloneDir, liveDir)), done: make(chan struct{})}
	c.advanced.Store(new(time.Now()))
	c.obstacle.Store(new(errors.New("that has just begun")))
	if !c.needed {
		close(c.done)
	}
	return c
}

func (c *carrying) pending() bool {
	select {
	case <-c.done:
		return false
	default:
		return true
	}
}

// Carrying reports whether Carry has work left on any server, and has advanced within a time. So it may
// be if this server has started within that time, and has not met the others yet.
func (s *Server) Carrying(ctx context.Context, within time.Duration) bool {
	if s.carrying.pending() || s.server.NumRemotes() == 0 {
		return time.Since(*s.carrying.advanced.Load()) < within
	}
	other := s.otherCarrier(ctx)
	return other != nil && other.Stalled < within
}

// Carried reports whether this server has carried streams within a time.
func (s *Server) Carried(within time.Duration) bool {
	return s.carrying.needed && time.Since(*s.carrying.advanced.Load()) < within
}

// NotCarried says why this server still has the streams from its time alone to itself; empty if it has not.
func (s *Server) NotCarried() string {
	if !s.carrying.pending() {
		return ""
	}
	return s.carryStatus().Obstacle
}

// carryStatus is the answer at carrySubject.
type carryStatus struct {
	Server   string
	Stalled  time.Duration
	Obstacle string
}

func (s *Server) carryStatus() *carryStatus {
	return &carryStatus{Server: s.cfg.ServerName, Stalled: time.Since(*s.carrying.advanced.Load()), Obstacle: (*s.carrying.obstacle.Load()).Error()}
}

// ToError makes it a response for request.
func (*carryStatus) ToError() error { return nil }

// otherCarrier returns nil if no server says that it carries.
func (s *Server) otherCarrier(ctx context.Context) *carryStatus {
	if !s.clustered {
		return nil
	}
	nc, err := s.connect()
	if err != nil {
		return nil
	}
	defer nc.Close()
	ctx, cancel := context.WithTimeout(ctx, carryAnswerWithin)
	defer cancel()
	var status carryStatus
	if request(ctx, nc, carrySubject, nil, &status) != nil {
		return nil
	}
	return &status
}

// checkCarried keeps publishers, in any region, from beginning a stream that is on its way. It waits for
// this server's own streams until ctx ends.
func (s *Server) checkCarried(ctx context.Context) error {
	var status *carryStatus
	select {
	case <-s.carrying.done:
		status = s.otherCarrier(ctx)
	case <-ctx.Done():
		status = s.carryStatus()
	}
	if status != nil {
		return fmt.Errorf("the streams of server %s are being copied to the others: %s", status.Server, status.Obstacle)
	}
	return nil
}

// Carry copies the streams that the server had alone into its cluster, with their consumers and sequence
// numbers. It tries until each is on two servers, or ctx ends. Call it once: publishers wait for it.
func (s *Server) Carry(ctx context.Context) error {
	if !s.carrying.pending() {
		return nil
	}
	c := carrier{server: s, dir: filepath.Join(s.cfg.StoreDir, aloneDir)}
	if err := c.run(ctx); ctx.Err() != nil {
		return nil
	} else if err != nil {
		return fmt.Errorf("copy the streams in %s to the other regions: %w", c.dir, err)
	}
	if err := discard(s.cfg.StoreDir, aloneDir); err != nil {
		return err
	}
	close(s.carrying.done)
	return nil
}

// carrier takes snapshots of the streams in dir, and restores them in the cluster of server.
type carrier struct {
	server   *Server
	dir      string
	from, to *nats.Conn
}

func (c *carrier) run(ctx context.Context) error {
	names, err := streamsIn(c.dir)
	if err != nil {
		return err
	}
	if c.to, err = c.server.connect(); err != nil {
		return err
	}
	defer c.to.Close()
	if _, err := c.to.Subscribe(carrySubject, func(m *nats.Msg) {
		text, _ := json.Marshal(c.server.carryStatus()) // of plain fields
		_ = m.Respond(text)                             // the connection is closed when all is carried
	}); err != nil {
		return err
	}
	// The former server deletes the consumers whose InactiveThreshold passes, although no client can reach it.
	for state := c.server.State(); state != "ready"; state = c.server.State() {
		if err := c.pause(ctx, errors.New(state)); err != nil {
			return err
		}
	}
	former, err := StartServer(ServerConfig{ListenAddr: "127.0.0.1:0", StoreDir: c.dir, ServerName: c.server.cfg.ServerName, Logger: c.server.cfg.Logger, inProcess: true})
	if err != nil {
		return err
	}
	defer former.Close()
	if c.from, err = former.connect(); err != nil {
		return err
	}
	defer c.from.Close()
	for len(names) > 0 {
		err := c.stream(ctx, names[0])
		if err == nil {
			names = names[1:]
			continue
		}
		if c.from.IsClosed() {
			return err
		}
		if err := c.pause(ctx, err); err != nil {
			return err
		}
	}
	return nil
}

// pause makes an obstacle known, and waits for the next attempt. It returns an error if there is to be none.
func (c *carrier) pause(ctx context.Context, obstacle error) error {
	if c.to.IsClosed() {
		return obstacle
	}
	c.server.carrying.obstacle.Store(&obstacle)
	select {
	case <-time.After(carryEvery):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// stream returns nil when the cluster has a stream on two servers.
func (c *carrier) stream(ctx context.Context, name string) error {
	if state := c.server.State(); state != "ready" {
		return errors.New(state)
	}
	own, err := streamInfo(ctx, c.from, name)
	if isMissing(err) { // the server has logged why it does not load it
		return nil
	}
	if err != nil {
		return err
	}
	begun := filepath.Join(c.dir, name+".begun")
	there, err := streamInfo(ctx, c.to, name)
	switch {
	case err == nil && !exists(begun):
		c.server.cfg.Logger.Error("another region has created a new stream for the change feed: the consumers must be created again", "stream", name)
		return nil
	case err == nil && there.State.LastSeq >= own.State.LastSeq:
		if err := c.checkSecondCopy(ctx, there); err != nil {
			return err
		}
		// A server without a replica takes the stream for one that is being restored, until any update. If such a
		// server later orders the stream to move, the server that restored it ignores the order.
		return request(ctx, c.to, fmt.Sprintf(server.JSApiStreamUpdateT, name), there.Config, &server.JSApiStreamUpdateResponse{})
	case exists(begun): // a restore that fails leaves a part, or only the name
		if err := request(ctx, c.to, fmt.Sprintf(server.JSApiStreamDeleteT, name), nil, &server.JSApiStreamDeleteResponse{}); err != nil && !isMissing(err) {
			return fmt.Errorf("delete the incomplete stream %s: %w", name, err)
		}
		if err := os.Remove(begun); err != nil {
			return err
		}
	case !isMissing(err):
		return err
	}
	if err := durable.WriteFile(begun, func(io.Writer) error { return nil }); err != nil {
		return err
	}
	if err := c.copy(ctx, own); err != nil {
		return fmt.Errorf("copy stream %s: %w", name, err)
	}
	return fmt.Errorf("stream %s was copied a moment ago", name)
}

// checkSecondCopy returns nil if another server has the messages and the consumers that the leader of a stream has.
func (c *carrier) checkSecondCopy(ctx context.Context, stream *server.StreamInfo) error {
	name := stream.Config.Name
	if stream.Cluster == nil || stream.Cluster.Leader == "" {
		return fmt.Errorf("stream %s has no leader", name)
	}
	holdings, err := c.server.holdingsOf(ctx, stream.Cluster.Leader)
	if err != nil {
		return err
	}
	if first := holdings[name]; stream.Config.Replicas > 1 && !c.server.heldBy(ctx, 1, first.partners, name, first) {
		return fmt.Errorf("stream %s is on one server only", name)
	}
	return nil
}

func (c *carrier) copy(ctx context.Context, stream *server.StreamInfo) error {
	name, restore := stream.Config.Name, server.JSApiStreamRestoreRequest{Config: stream.Config, State: stream.State}
	restore.Config.Replicas = 2 // the publisher adds the rest
	var target server.JSApiStreamRestoreResponse
	if err := request(ctx, c.to, fmt.Sprintf(server.JSApiStreamRestoreT, name), restore, &target); err != nil {
		return err
	}
	chunks, err := c.from.SubscribeSync(c.from.NewInbox())
	if err != nil {
		return err
	}
	defer func() { _ = chunks.Unsubscribe() }() // fails only if the connection is closed
	snapshot := server.JSApiStreamSnapshotRequest{DeliverSubject: chunks.Subject}
	if err := request(ctx, c.from, fmt.Sprintf(server.JSApiStreamSnapshotT, name), snapshot, &server.JSApiStreamSnapshotResponse{}); err != nil {
		return err
	}
	for last := false; !last; {
		if last, err = c.pass(ctx, chunks, target.DeliverSubject); err != nil {
			return err
		}
		c.server.carrying.advanced.Store(new(time.Now()))
	}
	return nil
}

// pass sends on the next chunk of a snapshot. The last one is empty, and its answer says whether the
// snapshot was whole.
func (c *carrier) pass(ctx context.Context, chunks *nats.Subscription, to string) (last bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, askTries*DefaultAckTimeout)
	defer cancel()
	chunk, err := chunks.NextMsgWithContext(ctx)
	if err != nil {
		return false, err
	}
	reply, err := c.to.RequestWithContext(ctx, to, chunk.Data)
	if err != nil {
		return false, err
	}
	if len(reply.Data) > 0 {
		var response server.JSApiStreamCreateResponse
		if err := json.Unmarshal(reply.Data, &response); err != nil {
			return false, err
		}
		return true, response.ToError()
	}
	if chunk.Reply != "" {
		return false, chunk.Respond(nil)
	}
	return false, nil
}

func streamInfo(ctx context.Context, nc *nats.Conn, name string) (_ *server.StreamInfo, err error) {
	for range askTries {
		var response server.JSApiStreamInfoResponse
		next := time.After(DefaultAckTimeout)
		if err = request(ctx, nc, fmt.Sprintf(server.JSApiStreamInfoT, name), nil, &response); err == nil || isMissing(err) {
			return response.StreamInfo, err
		}
		select {
		case <-next:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return nil, fmt.Errorf("look up stream %s: %w", name, err)
}

func isMissing(err error) bool { return server.IsNatsErr(err, server.JSStreamNotFoundErr) }
