package gateway

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"quorate/sidecar/gateway/readbuffer"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/state"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

// findWithin is how long a transfer waits to learn the shard of a session that is in a transaction.
const findWithin = time.Second

// attach has the session follow the notices of its server's region, until life ends.
func (g *Gateway) attach(life context.Context, s *session, b *routing.Backend) {
	b.Attach(func(n routing.Notice, done func()) {
		if n.Advisory() {
			s.advise(b, n)
		} else {
			g.follow(life, s, n, done)
		}
	})
}

// advise obeys an advisory notice from the region of b, before more of that server's data is read.
func (s *session) advise(b *routing.Backend, n routing.Notice) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.backend != b || n.Shard != "" && !s.place.Within(n.Shard, n.Schemas) {
		return
	}
	if n.Step == routing.StepPark {
		s.park()
	}
	if n.Step == routing.StepFreeze {
		s.flow.Freeze()
	}
}

// follow begins what a notice asks for. It does not wait.
func (g *Gateway) follow(life context.Context, s *session, n routing.Notice, done func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.transit.stay != nil && n.Step != routing.StepPrepare { // of an earlier notice
		close(s.transit.stay)
		s.transit.stay = nil
	}
	if n.Step == routing.StepStay && !s.flow.Ended() {
		s.flow.Stay()
		s.unpark()
		s.movers.Go(s.dropNext)
	}
	if pgwire.IsReplication(s.request.Parameters) || !s.beginStep(n.Step) {
		done()
		return
	}
	stay := make(chan struct{})
	if n.Step == routing.StepHold {
		s.transit.stay, s.transit.wrote = stay, false
	}
	s.movers.Go(func() {
		s.transit.steps.Lock()
		defer s.transit.steps.Unlock()
		if n.Shard != "" && s.belongs() == (routing.Place{}) {
			idle, cancel := context.WithTimeout(life, findWithin)
			defer cancel()
			if n.Step == routing.StepHold { // it is in a long transaction, for which the others do not wait
				done()
				idle, done = life, func() {}
			}
			g.find(idle, life, s)
		}
		concerned := n.Shard == "" || s.belongs().Within(n.Shard, n.Schemas)
		if n.Step == routing.StepHold {
			s.mu.Lock()
			s.flow.BeginMove(concerned)
			s.changed.Broadcast()
			s.mu.Unlock()
		}
		switch away := n.To != s.server().Region; {
		case !concerned:
			done()
			g.watch(s)
		case n.Step == routing.StepHold && away:
			g.move(life, s, n.To, stay, done)
		case n.Step == routing.StepHold:
			g.pause(life, s, stay, done)
		default:
			if away {
				g.prepare(life, s, n.To)
			}
			done()
		}
	})
}

// beginStep reports whether a step of a transfer has work for the session. The caller holds mu.
func (s *session) beginStep(step routing.Step) bool {
	if step == routing.StepHold {
		return s.flow.AskMove()
	}
	return step != routing.StepStay && s.flow.MayMove()
}

// find finds out where a session belongs that began before there was a shard beside main.
// The server answers when the session is idle, for which idle is the time.
func (g *Gateway) find(idle, life context.Context, s *session) {
	ctx, cancel := context.WithTimeout(life, moveWithin)
	defer cancel()
	var was *state.State
	if s.hold(idle) == nil {
		was, _ = s.leaveServer(ctx) // a session that cannot move has a place too
	}
	if was != nil {
		s.mu.Lock()
		s.place = was.Place
		s.mu.Unlock()
	}
	g.resume(s)
}

// watch gives the session's server up when another region leads its shard, unless the session is being
// moved there.
func (g *Gateway) watch(s *session) {
	shard, _ := g.leaders.ShardOf(s.belongs())
	now, _, _ := g.leaders.Get(shard)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.flow.Ended() || s.flow.Holding() { // what holds it calls this afterwards
		return
	}
	if s.leader.Shard != shard && now.Region != "" { // its schema has changed shards
		if now.Region != s.backend.Region {
			s.endLocked(leaderMoved(s.leader))
			return
		}
		s.leader = now
	}
	if s.unwatch != nil {
		s.unwatch()
	}
	leader := s.leader
	s.unwatch = context.AfterFunc(leader.Ctx, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.leader.Ctx == leader.Ctx && !s.flow.Moving() {
			s.loseLocked(leaderMoved(leader))
		}
	})
}

// adopt gives the sessions that have come to belong to a shard, or have left it, their leader to watch.
func (g *Gateway) adopt(shard string) {
	for _, s := range g.sessions.writing() {
		of, _ := g.leaders.ShardOf(s.belongs())
		s.mu.Lock()
		watched := s.leader.Shard
		s.mu.Unlock()
		if (of == shard || watched == shard) && shard != routing.MainShard {
			g.watch(s)
		}
	}
}

// follows has the session watch a leadership, unless that is none.
func (s *session) follows(leader routing.Leadership) {
	if leader.Region == "" {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.leader = leader
}

// committedWithin is how long the answer to a COMMIT may take to arrive when another region leads.
const committedWithin = time.Second

var (
	errOverdue  = errors.New("its transaction did not end in time")
	errNoServer = errors.New("it has ended, or lost its server")
)

// hold keeps what the client sends from its server as soon as the session is idle, and returns
// then.
func (s *session) hold(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.holdLocked(ctx)
}

// holdLocked is hold for a caller that holds mu, which is free while it waits.
func (s *session) holdLocked(ctx context.Context) error {
	if !s.flow.Hold() {
		return errNoServer
	}
	for !s.flow.Ended() {
		if s.flow.AtRest(s.position()) {
			return nil
		}
		s.mu.Unlock()
		var err error
		select {
		case <-s.transit.idled:
		case <-ctx.Done():
			err = errOverdue
		}
		s.mu.Lock()
		if err != nil {
			return err
		}
	}
	return errEnded
}

// holdWhileLed is hold for a session whose region hands over. A transaction that is still open when
// another region leads has locks that exclude nobody, so its client hears nothing more of it.
func (s *session) holdWhileLed(ctx context.Context, leader routing.Leadership, stay <-chan struct{}) error {
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	watching.Go(func() {
		defer cancel()
		select {
		case <-leader.Ctx.Done():
			if s.freeze() {
				select {
				case <-time.After(committedWithin):
				case <-ctx.Done():
				}
			}
		case <-stay:
		case <-ctx.Done():
		}
	})
	return s.hold(ctx)
}

// freeze follows the start of another region's leadership. It keeps what the client sends from a transaction that has not
// written, and that transaction's answers from the client. It reports whether the transaction has written.
func (s *session) freeze() (written bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.flow.Freeze()
	written = s.track.Transaction() != ""
	if !written && !s.track.Idle() {
		s.endLocked(s.overdue())
	}
	return written
}

// overdue says why a session ends whose transaction was open when its region handed over. The caller holds mu.
func (s *session) overdue() *refusal.Error {
	why := notMoved(s.leader, errOverdue)
	if s.track.Due() {
		why.Detail += " " + mayHaveCommitted
	}
	return why
}

// sessionLocks are the functions whose answer says that the client holds a lock beyond its transaction.
var sessionLocks = []string{"pg_advisory_lock", "pg_advisory_lock_shared", "pg_try_advisory_lock", "pg_try_advisory_lock_shared"}

// heardFrozen is heard for a session whose region may have handed over. Locks there exclude nobody, so an
// answer leaves only if its transaction has written, or has ended without leaving a lock before another region
// is known to lead. The region ends transactions that have written before it hands over. Any other answer ends
// the session. The caller holds mu.
func (s *session) heardFrozen(b *routing.Backend, in *readbuffer.Buffer, p []byte) ([]byte, tracker.Event) {
	t := s.track
	due, wrote, last, midMessage := t.Due(), t.Transaction() != "", t.LastTransaction(), t.MidMessage()
	pass, e := s.heard(b, in, p)
	s.transit.wrote = s.transit.wrote || wrote // the end of a COMMIT's answer may arrive by itself
	over := (s.leader.Ctx.Err() == nil || s.transit.wrote) && t.Idle() && !slices.ContainsFunc(sessionLocks, t.Usage().Calls.Has)
	if len(pass) == 0 || !due || wrote || t.LastTransaction() != last || over {
		return pass, e
	}
	s.endLocked(s.overdue())
	if midMessage {
		s.client.Close() // an error would arrive within that message
	}
	return nil, e
}

// isFrozen reports whether the session's region has stopped waiting for it, and has not said since that it stays.
func (s *session) isFrozen() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.flow.Frozen()
}

// pause holds the client until its server takes writes again.
func (g *Gateway) pause(life context.Context, s *session, stay <-chan struct{}, done func()) {
	ctx, cancel := context.WithTimeout(life, moveWithin)
	defer cancel()
	_ = s.hold(ctx) // only the place of a session can move
	done()
	select {
	case <-stay:
	case <-ctx.Done():
	}
	g.resume(s)
}

// resume continues the session with the server that it has, unless another region leads all
// the same.
func (g *Gateway) resume(s *session) {
	s.mu.Lock()
	s.releaseLocked()
	s.mu.Unlock()
	g.watch(s)
}

func (s *session) releaseLocked() {
	s.flow.Release()
	if s.reading == nil || !s.reading.asks { // that question is not the move's
		s.asking = nil
	}
	s.track.Detach(false)
	s.unpark()
}

// A planned transfer of leadership moves sessions instead of ending them. The region that
// leads asks the gateways for two steps (see Hold). First they open a session in the
// other region for each client, while the client goes on. Then they hold the client when
// it is between two transactions, give the other session the state of this one, and wait
// until the other region takes writes. It is the same when a shard beside main gets a log
// of its own, or loses it. If one region leads both logs, clients are only held.

const (
	prepareWithin = 10 * time.Second // of one session
	// moveWithin bounds how long a client is held, from its turn on.
	moveWithin = 30 * time.Second
	idleWithin = 10 * time.Second // for the end of a transaction
	// moveSoon is how long a region waits for a session that is idle to be ready in the next one.
	// Then it hands over: the session follows when it has its turn.
	moveSoon = 250 * time.Millisecond
)

// dropNext ends the session in a region that will not lead after all.
func (s *session) dropNext() {
	s.transit.steps.Lock()
	defer s.transit.steps.Unlock()
	s.closeNext()
}

// closeNext is dropNext for a caller that holds transit.steps.
func (s *session) closeNext() {
	s.mu.Lock()
	next := s.transit.next
	s.transit.next = nil
	s.mu.Unlock()
	if next != nil {
		next.Close()
	}
}

// prepare opens the session in the other region, if that was not done yet.
func (g *Gateway) prepare(life context.Context, s *session, to string) {
	s.mu.Lock()
	next := s.transit.next
	s.mu.Unlock()
	if next != nil && next.Region == to {
		return
	}
	ctx, cancel := context.WithTimeout(life, prepareWithin)
	defer cancel()
	o := s.request
	o.Early, o.Place = true, s.belongs()
	b, err := state.Open(o, s.otherDefaults, func(o routing.Request) (*routing.Backend, error) {
		a, err := g.router.BeginLogin(ctx, life, to, o)
		if err != nil {
			return nil, err
		}
		return a.Login(ctx, s.proof)
	})
	if err != nil && life.Err() == nil {
		g.cfg.Logger.Warn("session cannot move to the next leader", "peer_region", to, "err", err)
	}
	s.mu.Lock()
	s.transit.next = b
	s.mu.Unlock()
	if next != nil {
		next.Close()
	}
}

// move holds the client and continues the session where the leader will be. done is called
// when the session has nothing left to do here, or soon after it became idle.
func (g *Gateway) move(life context.Context, s *session, to string, stay <-chan struct{}, done func()) {
	ctx, cancel := context.WithTimeout(life, idleWithin)
	defer cancel()
	s.mu.Lock()
	leader := s.leader
	s.mu.Unlock()
	var was *state.State
	var reported []byte
	restored := false
	var unwaited atomic.Bool // the region may have handed over
	done = sync.OnceFunc(done)
	listened := false // the next server has notified the session from before it could take writes
	err := s.holdWhileLed(ctx, leader, stay)
	if err == nil {
		if !s.mayListen() {
			defer time.AfterFunc(moveSoon, func() { unwaited.Store(true); done() }).Stop()
		}
		endTurn, ok := g.awaitTurn(life, s, stay)
		if !ok {
			done()
			g.resume(s)
			return
		}
		var cancelMove context.CancelFunc
		ctx, cancelMove = context.WithTimeout(life, moveWithin)
		defer cancelMove()
		g.prepare(life, s, to)
		if was, err = s.leaveServer(ctx); err == nil {
			// This may fail where replay is behind, and is then tried again.
			reported, err = s.enterServer(ctx, was)
			restored = err == nil
			listened = restored && !unwaited.Load() && leader.Ctx.Err() == nil
		}
		endTurn()
	}
	done()
	immovable := (*state.Immovable)(nil)
	var next routing.Leadership
	for {
		var stays bool
		next, stays = g.router.AwaitLeader(ctx, s.belongs(), to, leader, stay)
		stays = stays && (next.Region == "" || s.keeping == nil) // a session with a tag cannot return to its server
		if stays && was == nil && ctx.Err() != nil && s.isFrozen() {
			break // another region may lead without this one knowing
		}
		if stays {
			s.follows(next)
			s.closeNext() // it may have a state that is out of date next time
			g.resume(s)
			return
		}
		if was == nil || next.Region == "" || next.Region == to || errors.As(err, &immovable) {
			break
		}
		to, restored, listened, err = next.Region, false, false, nil // leadership has moved once more
		g.prepare(life, s, to)
	}
	switch {
	case was == nil: // err says why
	case next.Region == "":
		err = errors.New("no region took over in time")
	case !restored && !errors.As(err, &immovable):
		reported, err = s.enterServer(ctx, was)
	}
	if err == nil && was.Listens() {
		if err = s.hearOut(ctx); err == nil && !listened {
			err = errors.New("it listens, and may have missed notifications of that region")
		}
	}
	if err == nil && s.listening != nil {
		err = s.listening.move(ctx, next.Region)
	}
	if err == nil {
		err = s.tell(reported)
	}
	if err != nil {
		if life.Err() == nil && !g.recent.Told("moved: "+err.Error()) {
			g.cfg.Logger.Info("a session ended because it could not continue with the next leader; others may have for the same reason", "peer_region", next.Region, "reason", err)
		}
		s.end(notMoved(leader, err))
		return
	}
	old := s.changeServer(next)
	old.Close()
	g.attach(life, s, s.server())
	g.watch(s)
	g.metrics.moved.Inc()
}

// parkedMax bounds how long a client waits for the long transactions of others, after the leader's last notice.
const parkedMax = 10 * time.Second

// park keeps the client from beginning another transaction. The caller holds mu.
func (s *session) park() {
	if s.flow.Park(); s.transit.parked != nil {
		s.transit.parked.Reset(parkedMax)
	}
}

// boundParking lets a parked client continue after a limited time. The caller holds mu.
func (s *session) boundParking() {
	if s.transit.parked == nil {
		s.transit.parked = time.AfterFunc(parkedMax, func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.unpark()
		})
	}
}

// unpark lets the client continue. The caller holds mu.
func (s *session) unpark() {
	if s.transit.parked != nil {
		s.transit.parked.Stop()
	}
	s.transit.parked = nil
	s.flow.Unpark()
	s.changed.Broadcast()
}
