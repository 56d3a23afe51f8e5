package localserver

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"quorate/sidecar/gateway/routing"
)

const (
	// prepareAllWithin and holdAllWithin bound how long a transfer of leadership waits
	// for clients, which go on meanwhile in the first step, and wait in the second.
	prepareAllWithin = time.Minute
	holdAllWithin    = 3 * time.Second
	// preparingMax is how many sessions are opened in the next region at a time. Each begins a
	// process of the server, which needs a processor: hundreds at once would all take too long.
	preparingMax = 16
	// SilentMax ends the wait earlier, when no further client gets ready: one long
	// transaction must not hold up all others. It is frozen, and its session ends.
	// unpreparedMax is the same for the first step, where one client that does not read
	// its results must not; its session is opened in the next region when it does.
	SilentMax     = 2 * time.Second
	unpreparedMax = 5 * time.Second
)

// leaderClients are the sessions with this region's server that belong where the leader is.
type leaderClients struct {
	mu     sync.Mutex
	all    map[*leaderClient]bool
	moving map[string]*moving // the shards whose new ones have to wait for the next leader
	paused map[string]*moving // the shards whose new ones may connect, but begin no transaction
}

// moving is a transfer whose clients wait.
type moving struct {
	notice    routing.Notice
	concerned func(routing.Place) bool
	frozen    bool // the region waits for clients no longer
}

func (m *moving) freeze() routing.Notice {
	n := m.notice
	n.Step = routing.StepFreeze
	return n
}

type leaderClient struct {
	notify  routing.NoticeFunc
	place   routing.Place
	process uint32      // of the server
	pending atomic.Bool // it has not answered stepHold
}

func (t *leaderClients) add(one routing.NoticeFunc, at routing.Place, process uint32) (remove func()) {
	return t.addOrSendOn(one, at, process, nil)
}

// addOrSendOn is add, and gives the client the notice onward, which may be nil, unless a transfer has one for it.
func (t *leaderClients) addOrSendOn(one routing.NoticeFunc, at routing.Place, process uint32, onward *routing.Notice) (remove func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	is := &leaderClient{notify: one, place: at, process: process}
	t.all[is] = true
	for _, m := range t.paused {
		if m.concerned(at) {
			one(m.notice, func() {})
		}
	}
	for _, m := range t.moving { // it began while the others were told
		if m.concerned(at) {
			onward = nil
			one(m.notice, func() {})
			if m.frozen {
				one(m.freeze(), func() {})
			}
		}
	}
	if onward != nil {
		one(*onward, func() {})
	}
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.all, is)
	}
}

// setMoving notes the transfer of a shard; nil: there is none.
func (t *leaderClients) setMoving(shard string, is *moving) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if is == nil {
		delete(t.moving, shard)
		return
	}
	t.moving[shard] = is
}

// setPaused notes the pause of a shard; nil: there is none.
func (t *leaderClients) setPaused(shard string, is *moving) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if delete(t.paused, shard); is == nil {
		return
	}
	if t.paused == nil {
		t.paused = map[string]*moving{}
	}
	t.paused[shard] = is
}

// freeze stops serving the open transactions of a shard that is moving. When it returns, the notice is ahead of
// all that the server says from then on.
func (t *leaderClients) freeze(shard string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.moving[shard]
	if m == nil {
		return
	}
	m.frozen = true
	for one := range t.all {
		if m.concerned(one.place) {
			one.notify(m.freeze(), func() {})
		}
	}
}

// onward returns the notice for a session that another gateway takes for one of main, because it has not yet learned that the
// session's schema has joined a shard which is led elsewhere. It is nil for any other session.
func (h *Server) onward(o routing.Request, at routing.Place) *routing.Notice {
	shard, _ := h.leaders.ShardOf(at)
	if o.Shard != routing.MainShard || o.Early || at.Shard != "" || h.leaders.WithMain(shard) {
		return nil
	}
	leader, _, _ := h.leaders.Get(shard)
	if leader.Region == "" || leader.Region == h.region {
		return nil
	}
	return &routing.Notice{Step: routing.StepHold, To: leader.Region, Shard: shard, Schemas: []string{at.Schema}}
}

// areMoving reports whether new sessions of a shard have to wait for its next leader.
func (h *Server) areMoving(shard string) bool {
	h.clients.mu.Lock()
	itself, main := h.clients.moving[shard], h.clients.moving[routing.MainShard]
	h.clients.mu.Unlock()
	return itself != nil || main != nil && h.leaders.WithMain(shard)
}

// where lists the clients whose place is concerned.
func (t *leaderClients) where(concerned func(routing.Place) bool) (all []*leaderClient) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for one := range t.all {
		if concerned(one.place) {
			all = append(all, one)
		}
	}
	return all
}

// ask gives a notice to those whose place is concerned, and to the next when one of the first
// atOnce has answered. It returns when all have, when none has for the time silent, or when ctx
// ends.
func (t *leaderClients) ask(ctx context.Context, n routing.Notice, atOnce int, silent time.Duration, concerned func(routing.Place) bool) (answers, of int) {
	all := t.where(concerned)
	answered := make(chan struct{}, len(all))
	for told := 0; answers < len(all); {
		for ; told < min(len(all), answers+atOnce); told++ {
			one := all[told]
			holds := n.Step == routing.StepHold
			one.pending.Store(holds)
			one.notify(n, func() {
				if holds {
					one.pending.Store(false)
				}
				answered <- struct{}{}
			})
		}
		patience := time.NewTimer(silent)
		select {
		case <-answered:
			answers++
		case <-patience.C:
			return answers, len(all)
		case <-ctx.Done():
			patience.Stop()
			return answers, len(all)
		}
		patience.Stop()
	}
	return answers, len(all)
}
