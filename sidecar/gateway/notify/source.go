package notify

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/sidecar/checks/doubt"
	"quorate/sidecar/gateway/earlycommit"
	"quorate/sidecar/gateway/notify/notifypb"
	"quorate/sidecar/gateway/routing"
)

// stateEvery is the interval of heartbeats on a stream.
const stateEvery = time.Second

// Register has server answer other regions.
func (h *Hub) Register(server *grpc.Server) {
	notifypb.RegisterNotificationsServer(server, &service{hub: h})
}

type service struct {
	notifypb.UnimplementedNotificationsServer
	hub *Hub
}

// Fresh implements notifypb.NotificationsServer.
func (s *service) Fresh(ctx context.Context, r *notifypb.FreshRequest) (_ *notifypb.FreshReply, err error) {
	if len(r.Logs) > 0 {
		err = s.hub.cfg.FreshIn(ctx, r.Logs, r.Placement)
	} else {
		err = s.hub.cfg.Fresh(ctx, time.Now())
	}
	if err != nil {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	return &notifypb.FreshReply{}, nil
}

// Listen implements notifypb.NotificationsServer.
func (s *service) Listen(stream notifypb.Notifications_ListenServer) error {
	return s.listen(stream, 0)
}

// ListenIn implements notifypb.NotificationsServer.
func (s *service) ListenIn(stream notifypb.Notifications_ListenInServer) error {
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	return s.listen(stream, entry.Database(first.Database))
}

func (s *service) listen(stream notifypb.Notifications_ListenServer, database entry.Database) error {
	ctx, cancel := context.WithCancel(stream.Context())
	defer cancel()
	changes := make(chan *notifypb.Change)
	go func() { // ends with the stream, soon after the return
		defer cancel()
		for {
			change, err := stream.Recv()
			if err != nil {
				return
			}
			select {
			case changes <- change:
			case <-ctx.Done():
				return
			}
		}
	}()
	return status.Error(codes.Unavailable, s.hub.serve(ctx, database, changes, stream.Send).Error())
}

// serve is the sending end of one stream. It returns why that ended.
func (h *Hub) serve(ctx context.Context, database entry.Database, changes <-chan *notifypb.Change, emit func(*notifypb.Event) error) error {
	conn, err := h.cfg.Connect(ctx, database)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	return (&source{hub: h, conn: conn, early: h.cfg.Early.Waiter(conn.PgConn().PID()), emit: emit}).run(ctx, changes)
}

// source sends what one session of this region's server hears. A stream that is slow leaves
// notifications in the server's queue, until the other region or the keepalive gives it up.
type source struct {
	hub     *Hub
	conn    *pgx.Conn
	early   *earlycommit.Waiter
	emit    func(*notifypb.Event) error
	version uint64
	readers bool
	terms   []routing.Term // as last sent

	held      []*pgconn.Notification // read, and not yet sent
	heldBytes int
}

const setUp = `SELECT set_config('client_encoding', current_setting('server_encoding'), false); LISTEN "` + CutChannel + `"`

// awaitNotifiers returns when no transaction that has notified is in COMMIT, because the server lets only one be there at a time.
// A client may have the success of such a commit from the next leader's log, while this server still hides it.
const awaitNotifiers = `;SET LOCAL synchronous_commit = off; NOTIFY "` + CutChannel + `"`

func (s *source) run(ctx context.Context, changes <-chan *notifypb.Change) error {
	for commands, listens := setUp, false; ; {
		state, changed := s.hub.state()
		ended := without(s.terms, s.hub.cfg.Leaders().Terms)
		if len(ended) > 0 {
			commands += awaitNotifiers
		}
		// The server delivers all that was committed before it answers.
		if err := s.ask(ctx, commands); err != nil {
			return fmt.Errorf("listen: %w", err)
		}
		// The server has notified of an early commit before that is effective. If that was before the LISTEN, the
		// listener must read its rows, and its home waits only for effective commits.
		if listens && s.early.Due() {
			if err := s.early.Await(ctx); err != nil {
				return fmt.Errorf("wait until the commits before a LISTEN are effective: %w", err)
			}
		}
		if s.early.Discarded() {
			return doubt.ErrDiscarded // the next stream has a new session
		}
		state.Version = s.version
		now := s.hub.cfg.Leaders()
		if err := s.emit(&notifypb.Event{Part: &notifypb.Event_State{State: state}, Sharded: now.Sharded, Terms: s.changeTerms(ended, now.Terms)}); err != nil {
			return err
		}
		change, err := s.forwardUntil(ctx, changes, changed)
		if err != nil {
			return err
		}
		commands, listens = s.take(change), len(change.GetListen()) > 0
	}
}

// forwardUntil sends notifications until there is a change, or the state is due.
func (s *source) forwardUntil(ctx context.Context, changes <-chan *notifypb.Change, changed <-chan struct{}) (change *notifypb.Change, err error) {
	quiet, end := context.WithTimeout(ctx, stateEvery)
	woken := make(chan struct{})
	go func() {
		defer close(woken)
		defer end()
		select {
		case change = <-changes:
		case <-changed:
		case <-quiet.Done():
		}
	}()
	err = s.forward(ctx, quiet)
	end()
	<-woken
	return change, err
}

// forward sends the notifications that have arrived, and those that do before until ends.
func (s *source) forward(ctx, until context.Context) error {
	for {
		n, err := s.conn.WaitForNotification(until)
		switch {
		case n != nil && s.early.Due():
			// Its commit may still be lost. One wait then serves the others that the server has by now.
			s.hold(n)
			if err := s.ask(ctx, ";"); err != nil {
				return fmt.Errorf("collect notifications: %w", err)
			}
		case n != nil:
			if err := s.send(n); err != nil {
				return err
			}
		case until.Err() != nil && !s.conn.IsClosed():
			return nil
		case err != nil:
			return fmt.Errorf("wait for notifications: %w", err)
		}
	}
}

func (s *source) send(n *pgconn.Notification) error {
	now := s.hub.cfg.Leaders()
	if !now.Sharded && !s.readers && n.Channel != CutChannel {
		return nil
	}
	return s.emit(&notifypb.Event{Sharded: now.Sharded, Terms: s.changeTerms(nil, now.Terms), Part: &notifypb.Event_Notification{
		Notification: &notifypb.Notification{Process: n.PID, Channel: []byte(n.Channel), Payload: []byte(n.Payload)}}})
}

// changeTerms removes the terms whose notifications have all been sent, and adds the current ones. It returns
// what the next event says of them; nil: they are the same.
func (s *source) changeTerms(ended, current []routing.Term) *notifypb.Terms {
	begun := without(current, s.terms)
	if len(ended)+len(begun) == 0 {
		return nil
	}
	s.terms = slices.SortedFunc(slices.Values(append(without(s.terms, ended), begun...)), routing.Term.Compare)
	return termsToProto(s.terms)
}

// take returns the commands for a change, which may be nil.
func (s *source) take(change *notifypb.Change) string {
	if change == nil {
		return ";"
	}
	s.version, s.readers = change.Version, change.Readers
	var commands strings.Builder
	for _, channel := range change.Unlisten {
		commands.WriteString("UNLISTEN " + pgx.Identifier{string(channel)}.Sanitize() + ";")
	}
	for _, channel := range change.Listen {
		commands.WriteString("LISTEN " + pgx.Identifier{string(channel)}.Sanitize() + ";")
	}
	return commands.String()
}
