package notify

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/status"

	"quorate/sidecar/gateway/notify/notifypb"
)

const (
	// queueBytesMax bounds what waits for one listener; overheadBytes is added for each notification.
	queueBytesMax = 16 << 20
	overheadBytes = 96
	// listenWithin bounds how long LISTEN waits for the leaders. It outlasts a failover.
	listenWithin = 15 * time.Second
	// shownWithin bounds how long a notification waits for replay in the listener's home.
	shownWithin = 30 * time.Second
)

// CutChannel carries the marks of Listener.Move.
const CutChannel = "quorate.cut"

// Notification is one of a region's server. Its texts are in the database's encoding.
type Notification struct {
	Region           string
	Process          uint32
	Channel, Payload string

	arrived time.Time
}

func (n Notification) bytes() int { return len(n.Channel) + len(n.Payload) + overheadBytes }

// Listener is what one session hears of the servers beside its own.
type Listener struct {
	hub   *Hub
	reads bool          // the session is on listen.postgres_read
	wake  chan struct{} // holds a token when Run has work

	// Hub.mu guards the rest.
	home      string
	channels  map[string]subscription
	version   uint64               // of Hub.channels, from which on that has all of them
	hears     bool                 // Listen has returned, so a gap counts
	began     time.Time            // when the home first showed all that was before Listen; zero: it has not yet
	deafSince map[string]time.Time // for the regions whose streams lack that version
	queue     []Notification
	bytes     int // of queue
	ready     int // the beginning of queue that the home shows
	err       error
}

type subscription struct {
	version uint64 // of Hub.channels that added it
	relayed bool   // the home's notifications come through the listener too
	cut     cut    // that has not arrived yet
}

// cut is the mark in a former home's notifications up to which the session has heard them itself.
type cut struct{ region, mark string }

// pass forgets the cuts that have arrived, or never will. The caller holds Hub.mu.
func (l *Listener) pass(passed func(cut) bool) {
	for channel, s := range l.channels {
		if passed(s.cut) {
			s.cut = cut{}
			l.channels[channel] = s
		}
	}
}

// NewListener returns a listener without channels, for a session whose server is in the region home.
// The caller runs and closes it.
func (h *Hub) NewListener(home string, reads bool) *Listener {
	l := &Listener{hub: h, reads: reads, home: home, wake: make(chan struct{}, 1),
		channels: map[string]subscription{}, deafSince: map[string]time.Time{}}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.listeners[l] = true
	return l
}

// Close ends all that the listener hears.
func (l *Listener) Close() {
	h := l.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.listeners, l)
	l.set(nil)
}

// set makes channels the listener's. The caller holds Hub.mu.
func (l *Listener) set(channels []string) {
	h := l.hub
	h.version++
	defer h.announce()
	wanted := make(map[string]bool, len(channels))
	for _, channel := range channels {
		wanted[channel] = true
		if _, has := l.channels[channel]; has || channel == CutChannel {
			continue
		}
		if h.channels[channel] == nil {
			h.channels[channel] = map[*Listener]bool{}
		}
		h.channels[channel][l] = true
		l.channels[channel], l.version = subscription{version: h.version}, h.version
	}
	for channel := range l.channels {
		if wanted[channel] {
			continue
		}
		delete(l.channels, channel)
		if delete(h.channels[channel], l); len(h.channels[channel]) == 0 {
			delete(h.channels, channel)
		}
	}
	unwanted := func(n Notification) bool { return !wanted[n.Channel] }
	for _, n := range l.queue[:l.ready] {
		if unwanted(n) {
			l.ready--
		}
	}
	l.queue, l.bytes = slices.DeleteFunc(l.queue, unwanted), 0
	for _, n := range l.queue {
		l.bytes += n.bytes()
	}
	if len(l.channels) == 0 {
		l.hears, l.began = false, time.Time{}
		clear(l.deafSince)
	}
}

// Listen makes channels those of the listener. It returns when all leaders send them, and the home shows
// the commits whose notifications were sent before that.
func (l *Listener) Listen(ctx context.Context, channels []string) error {
	defer l.begin()
	added, err := l.subscribe(ctx, channels)
	if err != nil || !added || !l.Relays() {
		return err
	}
	l.hub.mu.Lock()
	home := l.home
	l.hub.mu.Unlock()
	return l.hub.awaitShown(ctx, home, time.Now())
}

// begin notes the end of the first Listen. The terms that this region has learned until then are none of the listener's concern.
func (l *Listener) begin() {
	l.hub.mu.Lock()
	defer l.hub.mu.Unlock()
	if l.hears && l.began.IsZero() {
		l.began = time.Now()
	}
}

// subscribe is Listen without the wait for the home. added says that there is a new channel.
func (l *Listener) subscribe(ctx context.Context, channels []string) (added bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, listenWithin)
	defer cancel()
	h := l.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	before := l.version
	if l.set(channels); l.version == before {
		return false, nil
	}
	for {
		leaders, changed := h.leaders(), h.changed
		awaited := l.awaited(leaders.Regions)
		if len(awaited) == 0 {
			break
		}
		h.mu.Unlock()
		select {
		case <-changed:
		case <-leaders.Changed:
		case <-ctx.Done():
			err = fmt.Errorf("region %s has not begun to send its notifications within %v", awaited[0], listenWithin)
		}
		h.mu.Lock()
		if err != nil {
			return false, err
		}
	}
	l.relayNew(before)
	l.hears = true
	for region, s := range h.streams {
		if _, deaf := l.deafSince[region]; !deaf && s.version < l.version {
			l.deafSince[region] = time.Now()
		}
	}
	return true, nil
}

// relayNew decides how the home's notifications arrive on the channels that are newer than a version.
// Notifications keep their order only if all take one way. So that is the way of the older channels, or
// else the listener, if anything else comes through it. The caller holds Hub.mu.
func (l *Listener) relayNew(version uint64) {
	home := l.hub.streams[l.home]
	relayed := home != nil && (l.reads || home.sharded)
	for _, s := range l.channels {
		if s.version <= version {
			relayed = s.relayed
		}
	}
	for channel, s := range l.channels {
		s.relayed = relayed
		l.channels[channel] = s
	}
}

// awaited returns the regions that do not send the listener's channels yet. The caller holds Hub.mu.
func (l *Listener) awaited(leaders []string) (late []string) {
	for _, region := range leaders {
		if s := l.hub.streams[region]; s != nil && l.needs(region) && s.version < l.version {
			late = append(late, region)
		}
	}
	if s := l.hub.streams[l.home]; s != nil && s.version < l.version && (l.reads || l.hub.sharded) {
		late = append(late, l.home) // see relayNew
	}
	return late
}

// needs reports whether the session depends on the stream from a region. The caller holds Hub.mu.
func (l *Listener) needs(region string) bool {
	if region != l.home {
		return l.reads || l.hub.sharded
	}
	for _, s := range l.channels {
		if s.relayed {
			return true
		}
	}
	return false
}

// Relays reports whether the session depends on any stream.
func (l *Listener) Relays() bool {
	l.hub.mu.Lock()
	defer l.hub.mu.Unlock()
	l.hub.leaders()
	return l.reads || l.hub.sharded
}

// missed fails the listener if it needs a region. The caller holds Hub.mu.
func (l *Listener) missed(region string, err error) {
	if l.needs(region) {
		l.fail(err)
	}
}

func (l *Listener) fail(err error) {
	if l.err == nil {
		l.err, l.queue, l.bytes, l.ready = err, nil, 0, 0
	}
	l.nudge()
}

func (l *Listener) nudge() {
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// offer takes a notification from a stream that has a version. The caller holds Hub.mu.
func (l *Listener) offer(n Notification, version uint64) {
	s := l.channels[n.Channel]
	if s.cut.region == n.Region || l.err != nil || version < s.version || n.Region == l.home && !s.relayed {
		return
	}
	if l.bytes += n.bytes(); l.bytes > queueBytesMax {
		l.fail(fmt.Errorf("more than %d MiB of notifications wait for it: its transaction is long, or its client or region is slow", queueBytesMax>>20))
		return
	}
	l.queue = append(l.queue, n)
	l.nudge()
}

// Run calls ready whenever Take has something new. It returns nil when ctx ends, and otherwise why
// the session may miss notifications and must end.
func (l *Listener) Run(ctx context.Context, ready func()) error {
	h := l.hub
	for {
		select {
		case <-l.wake:
		case <-ctx.Done():
			return nil
		}
		h.mu.Lock()
		err, home, waiting := l.err, l.home, l.queue[l.ready:]
		var since time.Time
		foreign := slices.ContainsFunc(waiting, func(n Notification) bool { return n.Region != home })
		if len(waiting) > 0 {
			since = waiting[len(waiting)-1].arrived
		}
		h.mu.Unlock()
		if err == nil && foreign {
			err = h.awaitShown(ctx, home, since)
		}
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		if l.release(home, since) {
			ready()
		}
	}
}

// release makes ready what arrived up to a time, unless the session has moved. It reports whether any is.
func (l *Listener) release(home string, since time.Time) bool {
	l.hub.mu.Lock()
	defer l.hub.mu.Unlock()
	l.failSkipped()
	for l.home == home && l.ready < len(l.queue) && !l.queue[l.ready].arrived.After(since) {
		l.ready++
	}
	return l.ready > 0
}

// awaitShown returns when a region shows every commit that was acknowledged before a time.
func (h *Hub) awaitShown(ctx context.Context, region string, since time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, shownWithin)
	defer cancel()
	for {
		err := h.fresh(ctx, region, since)
		if err == nil {
			return nil
		}
		select {
		case <-time.After(redialAfter):
		case <-ctx.Done():
			return fmt.Errorf("region %s does not show the transactions that have notified after %v: %s", region, shownWithin, status.Convert(err).Message())
		}
	}
}

func (h *Hub) fresh(ctx context.Context, region string, since time.Time) error {
	if region == h.cfg.Region {
		return h.cfg.Fresh(ctx, since)
	}
	conn, err := h.cfg.Dial(region)
	if err == nil {
		_, err = notifypb.NewNotificationsClient(conn).Fresh(ctx, &notifypb.FreshRequest{})
	}
	return err
}

// Take returns the notifications that are ready, in their order.
func (l *Listener) Take() []Notification {
	l.hub.mu.Lock()
	defer l.hub.mu.Unlock()
	taken := slices.Clone(l.queue[:l.ready])
	for _, n := range taken {
		l.bytes -= n.bytes()
	}
	l.queue, l.ready = slices.Delete(l.queue, 0, l.ready), 0
	return taken
}

// Relayed reports whether a channel's notifications of the home come through the listener. The session
// drops those that its server delivers then.
func (l *Listener) Relayed(channel string) bool {
	l.hub.mu.Lock()
	defer l.hub.mu.Unlock()
	return l.channels[channel].relayed
}

// Move gives the session another home, where it listens already.
//
// Beside other shards both regions may go on notifying. The listener has heard the new home so far, and
// keeps doing so for its present channels. It takes over the old home at a mark, unless that is empty: the
// caller sends it there as the payload of CutChannel, and passes on what its old session hears before it.
func (l *Listener) Move(to string) (mark string) {
	h := l.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	h.leaders()
	from, relayed := h.streams[l.home], false
	if s := h.streams[to]; s != nil {
		relayed = h.sharded
	}
	if _, deaf := l.deafSince[l.home]; h.sharded && from != nil && !deaf {
		mark = rand.Text()
	}
	for channel, s := range l.channels {
		if !s.relayed && mark != "" {
			s.cut = cut{l.home, mark}
		}
		s.relayed = relayed
		l.channels[channel] = s
	}
	l.home, l.ready = to, 0
	l.nudge()
	return mark
}
