package notify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc/status"

	"quorate/sidecar/gateway/notify/notifypb"
	"quorate/sidecar/gateway/routing"
)

const (
	redialAfter = 200 * time.Millisecond
	// silentMax is how long a stream may be silent before it counts as broken.
	silentMax = 8 * stateEvery
)

var errSilent = fmt.Errorf("nothing arrived for %v", silentMax)

// stream is what is known of the one from a region. Hub.mu guards it.
type stream struct {
	region  string
	version uint64    // of Hub.channels that is in force there; 0: there is no stream
	leads   bool      // the region's last word
	heard   time.Time // when that arrived
	sharded bool      // the region knows of a shard beside main, and so sends to sessions that write

	terms []routing.Term // of the region, in which notifications that are yet to come may have been committed
	held  []*heldTerm    // oldest first

	stop context.CancelFunc // nil until it is kept
}

// keep has a stream from a region while there are listeners, until ctx ends.
func (h *Hub) keep(ctx context.Context, s *stream) {
	for ctx.Err() == nil {
		h.mu.Lock()
		wanted, changed := len(h.listeners) > 0, h.changed
		h.mu.Unlock()
		var again <-chan time.Time
		if wanted {
			err := h.receive(ctx, s)
			h.cfg.Logger.Debug("stream of notifications ended", "peer_region", s.region, "err", err)
			if h.broke(s, err); errors.Is(err, errUnused) {
				continue
			}
			changed, again = nil, time.After(redialAfter)
		}
		select {
		case <-changed:
		case <-again:
		case <-ctx.Done():
		}
	}
}

var errUnused = errors.New("no session listens")

// receive runs one stream, and returns why it ended.
func (h *Hub) receive(ctx context.Context, s *stream) error {
	var sending sync.WaitGroup
	defer sending.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	silent := time.AfterFunc(silentMax, func() { cancel(errSilent) })
	defer silent.Stop()
	changes := make(chan *notifypb.Change)
	sending.Go(func() { cancel(h.sendChanges(ctx, changes)) })
	take := func(event *notifypb.Event) error {
		silent.Reset(silentMax)
		h.take(s, event)
		return nil
	}
	var err error
	if s.region == h.cfg.Region {
		err = h.first.serve(ctx, h.database, changes, take)
	} else {
		err = h.call(ctx, s.region, changes, take)
	}
	return cmp.Or(context.Cause(ctx), err)
}

// call is serve in another region.
func (h *Hub) call(ctx context.Context, region string, changes <-chan *notifypb.Change, take func(*notifypb.Event) error) error {
	conn, err := h.cfg.Dial(region)
	if err != nil {
		return err
	}
	var sending sync.WaitGroup
	defer sending.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	call, err := h.open(ctx, notifypb.NewNotificationsClient(conn))
	if err != nil {
		return err
	}
	sending.Go(func() {
		for {
			select {
			case change := <-changes:
				_ = call.Send(change) // Recv tells why it failed
			case <-ctx.Done():
				return
			}
		}
	})
	for {
		event, err := call.Recv()
		if err == nil {
			err = take(event)
		}
		if err != nil {
			return err
		}
	}
}

// open begins a stream for the hub's database.
func (h *Hub) open(ctx context.Context, client notifypb.NotificationsClient) (notifypb.Notifications_ListenClient, error) {
	if h.database == 0 {
		return client.Listen(ctx)
	}
	call, err := client.ListenIn(ctx)
	if err == nil {
		_ = call.Send(&notifypb.Change{Database: uint64(h.database)}) // Recv tells why it failed
	}
	return call, err
}

// sendChanges keeps the channels of a stream those of the hub, while that has listeners.
func (h *Hub) sendChanges(ctx context.Context, changes chan<- *notifypb.Change) error {
	sent := map[string]bool{}
	for version := uint64(0); ctx.Err() == nil; {
		h.mu.Lock()
		unused, changed := len(h.listeners) == 0, h.changed
		var change *notifypb.Change
		var out chan<- *notifypb.Change
		if h.version != version {
			change, version, out, changed = h.changeFrom(sent), h.version, changes, nil
		}
		h.mu.Unlock()
		if unused {
			return errUnused
		}
		select {
		case out <- change:
		case <-changed:
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}

// changeFrom returns the change from the channels in sent, and makes it there. The caller holds mu.
func (h *Hub) changeFrom(sent map[string]bool) *notifypb.Change {
	change := &notifypb.Change{Version: h.version}
	for channel := range sent {
		if h.channels[channel] == nil {
			delete(sent, channel)
			change.Unlisten = append(change.Unlisten, []byte(channel))
		}
	}
	for channel := range h.channels {
		if !sent[channel] {
			sent[channel] = true
			change.Listen = append(change.Listen, []byte(channel))
		}
	}
	for l := range h.listeners {
		change.Readers = change.Readers || l.reads
	}
	return change
}

func (h *Hub) take(s *stream, event *notifypb.Event) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.sharded, s.sharded = h.sharded || event.Sharded, event.Sharded
	if event.Terms != nil {
		h.takeTerms(s, termsFromProto(event.Terms))
	}
	switch state := event.GetState(); {
	case state != nil:
		h.takeState(s, state)
		h.releaseHeld()
	case len(s.held) > 0:
		h.hold(s, event)
	default:
		h.deliver(s, event, s.version)
	}
}

// notification returns the notification in an event of the stream, as one that arrives now.
func (s *stream) notification(event *notifypb.Event) Notification {
	m := event.GetNotification()
	return Notification{Region: s.region, Process: m.GetProcess(), Channel: string(m.GetChannel()), Payload: string(m.GetPayload()), arrived: time.Now()}
}

// deliver offers a notification to the listeners. Its stream had a version when it arrived. The caller holds mu.
func (h *Hub) deliver(s *stream, event *notifypb.Event, version uint64) {
	n := s.notification(event)
	if n.Channel == CutChannel {
		for l := range h.listeners {
			l.pass(func(c cut) bool { return c == cut{s.region, n.Payload} })
		}
		return
	}
	for l := range h.channels[n.Channel] {
		if l.reads || event.Sharded {
			l.offer(n, version)
		}
	}
}

// takeState fails the listeners for which a stream has come too late. The caller holds mu.
func (h *Hub) takeState(s *stream, state *notifypb.State) {
	now := time.Now()
	if s.version != state.Version {
		defer h.announce()
	}
	s.version, s.leads, s.heard = state.Version, state.Leads, now
	for l := range h.listeners {
		since, deaf := l.deafSince[s.region]
		if !deaf || s.version < l.version {
			continue
		}
		l.failSkipped() // a sidecar that has restarted does not remember its terms
		delete(l.deafSince, s.region)
		if state.Leads || state.IdleForMicros >= 0 && state.IdleForMicros < now.Sub(since).Microseconds() {
			l.missed(s.region, fmt.Errorf("region %s took writes before its notifications arrived here", s.region))
		}
	}
}

// broke takes note that a stream has ended.
func (h *Hub) broke(s *stream, why error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.dropHeld(s, fmt.Errorf("the stream of notifications from region %s broke just after a change of leader: %s", s.region, status.Convert(why).Message()))
	for l := range h.listeners {
		l.pass(func(c cut) bool { return c.region == s.region })
		if s.version == 0 || !l.hears {
			continue
		}
		if _, deaf := l.deafSince[s.region]; !deaf {
			l.deafSince[s.region] = s.heard
		}
		if s.leads {
			l.missed(s.region, fmt.Errorf("the stream of notifications from region %s broke while that region led: %s", s.region, status.Convert(why).Message()))
		}
	}
	s.version, s.leads, s.terms = 0, false, nil
	h.releaseHeld()
	h.announce()
}
