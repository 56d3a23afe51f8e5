package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"quorate/replication/entry"
	"quorate/sidecar/gateway/localserver"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/results"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/state"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/gateway/turns"
	"quorate/sidecar/host/config"
	"quorate/sidecar/shard/verdict"
	"quorate/tracing/wait"
)

// keeping lets a session go on with the next leader when its own is lost.
// See docs/decisions/gateway.md#sessions-outlast-the-leader.
type keeping struct {
	gateway *Gateway
	session *session
	life    context.Context
	judge   *verdict.Judge

	// session.mu guards these.
	tagging  localserver.Tagging // of the session's server
	defaults string              // of the role and the database, when the client logged in
	mark     *verdict.Mark       // from before the open requests

	state     *state.State // as it was read last, or that of a new session
	immovable error        // why no other server can be given that state
	readAt    time.Time
	willRead  bool
	refusals  int // of the last readings; after too many the state stays unread

	formerChanger string        // a routine that the session has named, and that has changed sessions until it was replaced
	greeted       *state.Survey // the routines that changed sessions when the session came to its server

	why     *refusal.Error     // the client gets this if the session ends after all; nil: farewell decides
	outcome tracker.Plan       // of a recovery that has failed
	unkept  *unkeptError       // nil: the state is not why the session ends
	stop    context.CancelFunc // ends a recovery
}

// judge returns nil until all regions keep tags.
func (g *Gateway) judge() *verdict.Judge {
	if shards := g.leaders.Joined(); shards != nil {
		return shards.Verdicts()
	}
	return nil
}

// serverChanged takes the greeting of the session's server. The caller holds session.mu.
func (k *keeping) serverChanged(greeting []byte) {
	k.tagging = localserver.TaggingIn(greeting)
	k.session.track.Tagged(k.tagging.Reused)
	now := state.OfChangers(localserver.ChangersIn(greeting))
	if k.greeted != nil && k.formerChanger == "" {
		k.formerChanger = k.greeted.ChangersBefore(now).Changer(&k.session.track.Usage().Calls)
	}
	k.greeted = now
}

// obstacle says why the session cannot go on without its server; empty: it may. The caller holds session.mu.
func (k *keeping) obstacle() string {
	switch why := k.session.track.Obstacle(); {
	case why != "":
		return why
	case k.tagging.Tag == 0:
		return "its server has given it no tag"
	case !k.awaitsVerdict():
		return k.stateObstacle()
	}
	return ""
}

// loseLocked gives the session's server up. The session waits for the next leader if it can, and otherwise
// ends for a reason.
func (s *session) loseLocked(why *refusal.Error) {
	if !s.mayRecover() {
		s.endLocked(why)
		return
	}
	if s.keeping.why == nil {
		s.keeping.why = why
	}
	if s.giveUp != nil {
		s.giveUp()
	}
	s.backend.Conn.Close() // down recovers
}

// mayRecover reports whether a session whose server is gone waits for another one. The caller holds mu.
func (s *session) mayRecover() bool {
	may := s.keeping != nil && s.keeping.obstacle() == "" && s.flow.Lose(s.position())
	if may {
		s.reading.interrupt()
	}
	return may
}

// recover continues a session whose server has ended with the next leader, and returns its new server
// session; nil: it ends. The caller reads from servers, so nothing more of the old one reaches the client.
func (s *session) recover(why error) *routing.Backend {
	k := s.keeping
	s.mu.Lock()
	if k == nil || s.track.InvalidLength() {
		s.mu.Unlock()
		return nil
	}
	r := recovery{keeping: k, old: s.backend, leader: s.leader}
	r.findings.Crashed = !s.flow.Lost() && (errors.Is(why, io.EOF) || r.old.Region == k.gateway.cfg.Region.Region)
	may, obstacle, ending := s.mayRecover(), k.obstacle(), s.track.Gone() || s.track.ToldError() || s.ctx.Err() != nil
	// The next server session lives as long as this context.
	ctx, stop := context.WithCancel(k.life)
	k.stop = stop
	s.mu.Unlock()
	var err error = &unkeptError{reason: obstacle}
	if obstacle == "" {
		err = errEnded
	}
	if may {
		r.deadline = time.AfterFunc(moveWithin, stop)
		defer r.deadline.Stop()
		if err = r.run(ctx); err == nil {
			return s.server()
		}
	}
	stop()
	if !ending && (may || obstacle != "") && !errors.Is(err, routing.ErrStillLeads) {
		k.gateway.notKept(r.old.Region, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	k.unkept, _ = errors.AsType[*unkeptError](err)
	k.outcome = r.plan
	if may && k.why != nil {
		s.endLocked(k.why)
	}
	return nil
}

// notKept counts a session that ends with its server.
func (g *Gateway) notKept(region string, why error) {
	g.metrics.notKept.Inc()
	if !g.recent.Told("kept: " + why.Error()) {
		g.cfg.Logger.Info("a session ended with its server; others may have for the same reason", "peer_region", region, "reason", why)
	}
}

// recovery is one attempt to keep a session.
type recovery struct {
	*keeping
	old      *routing.Backend
	leader   routing.Leadership // that is lost
	findings tracker.Findings
	plan     tracker.Plan
	survey   *state.Survey // of the next leader's database
	deadline *time.Timer   // ends the recovery; it begins again at the session's turn

	transaction string      // the id of the one that was open; empty: it had not written
	keep        config.Keep // the session's choice; empty: it is not known

	concluded *conclusion // nil until a server was admitted
	refused   bool        // admitState has ended the session
	reported  []byte      // the settings that the next server has reported
}

func (r *recovery) run(ctx context.Context) error {
	g, s := r.gateway, r.session
	r.old.Detach()
	r.old.Conn.Close()
	s.transit.steps.Lock()
	defer s.transit.steps.Unlock()
	s.closeNext()
	o := s.request
	o.Shard, o.Place = r.leader.Shard, s.belongs()
	lost := time.Now()
	if err := r.decide(ctx, o); err != nil {
		return err
	}
	decided := time.Now()
	r.deadline.Stop()
	endTurn, err := r.awaitTurn(ctx)
	if err != nil {
		return err
	}
	defer endTurn()
	r.deadline.Reset(moveWithin)
	if shard, known := g.leaders.ShardOf(o.Place); known && r.plan.Action == tracker.Continue {
		o.Shard = shard // an idle session may have waited for minutes
	}
	next, leader, err := r.reach(ctx, o)
	if err != nil {
		r.giveUp(err)
		return err
	}
	if err := s.tell(slices.Concat(next.ClientGreeting(), r.reported, r.concluded.answer)); err != nil {
		return err
	}
	if err := r.resume(leader, r.concluded.state.Deferred); err != nil {
		return err
	}
	if r.plan.Committed && r.findings.Last != 0 {
		g.leaders.Joined().NoteFailover(wait.Failover{
			Shard: leader.Shard, Xid: r.findings.Last, NewLeader: next.Region, Lost: lost, Decided: decided, Answered: time.Now(),
		})
	}
	g.attach(r.life, s, next)
	g.watch(s)
	return nil
}

// decide waits for the next leader, and makes the plan.
func (r *recovery) decide(life context.Context, o routing.Request) error {
	s := r.session
	ctx, cancel := context.WithTimeout(life, r.gateway.router.LeaderWait)
	defer cancel()
	if err := r.gateway.router.AwaitSuccessor(ctx, r.leader, o); err != nil {
		return err
	}
	s.mu.Lock()
	due, mark, tag := s.track.Due(), r.mark, r.tagging.Tag
	s.mu.Unlock()
	if due {
		found, err := r.awaitVerdict(ctx, mark)
		if err != nil {
			return fmt.Errorf("the outcome is not known: %w", err)
		}
		r.findings.Last, _ = found.Last(tag)
		r.findings.Untagged = found.Untagged()
		result := found.Result(tag, r.findings.Last)
		r.findings.Partial = string(result) == entry.MayBePartial
		r.findings.Answer = results.Open(result, s.proof.Key, tag, r.findings.Last)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	r.plan, r.transaction = s.track.AfterLoss(r.findings), s.track.Transaction()
	if r.plan.Action == tracker.End {
		return errors.New(r.plan.Reason)
	}
	return nil
}

// verdictPause is the interval at which a session looks whether the lost region still leads a shard.
const verdictPause = 50 * time.Millisecond

// awaitVerdict also waits until the lost region leads no other shard either.
func (r *recovery) awaitVerdict(ctx context.Context, mark *verdict.Mark) (*verdict.Findings, error) {
	for {
		found, err := r.judge.Await(ctx, mark, r.old.Region)
		if !errors.Is(err, verdict.ErrStillLeads) {
			return found, err
		}
		select {
		case <-time.After(verdictPause):
		case <-ctx.Done():
			return nil, err
		}
	}
}

// admit returns why the session cannot go on with a server.
func (r *recovery) admit(ctx context.Context, next *routing.Backend, leader routing.Leadership) error {
	if err := r.session.checkDatabase(next); err != nil {
		return err
	}
	if localserver.TaggingIn(next.Greeting).Defaults != r.defaults {
		return errors.New("the defaults of its role or database have changed since it began")
	}
	if err := state.CheckCommits(next.Conn, r.plan.Committed); err != nil {
		return err
	}
	survey, err := r.session.database.surveys.OfLeader(ctx, leader, next.Conn)
	if err != nil {
		return err
	}
	r.survey = survey
	err = r.admitState(next, survey)
	r.refused = err != nil
	return err
}

// resume lets the client go on with the next server.
func (r *recovery) resume(leader routing.Leadership, deferred map[string][]byte) error {
	s, outcome := r.session, "idle"
	s.mu.Lock()
	defer s.mu.Unlock()
	s.track.Defer(deferred)
	var request, answer []byte
	if r.plan.Action == tracker.Resend {
		if hasLeft(s.socket) { // up does not read while it has more of a pipeline
			s.track.Left()
			return errLeft
		}
		var ok bool
		request, answer, ok = s.track.Resend()
		if !ok {
			return errors.New("its request can neither be sent again nor fail")
		}
	}
	if len(answer) > 0 { // otherwise mu stays held, or a cancel would come too late for Resend and too early for the server
		s.mu.Unlock()
		err := s.tell(answer)
		s.mu.Lock()
		if err != nil {
			return err
		}
	}
	switch {
	case request != nil:
		outcome = "resent"
	case r.plan.Committed:
		outcome = "committed"
	case r.plan.Action != tracker.Continue || r.plan.FailedBlock:
		outcome = "failed"
	}
	r.gateway.metrics.kept.WithLabelValues(outcome).Inc()
	s.changeServerLocked(leader)
	r.why, r.stop = nil, nil
	s.flow.Recover(request != nil)
	s.cancelled = s.cancelled && s.owesAnswer()
	r.remember()
	if next := s.backend; request != nil && !s.flow.Ended() {
		r.mark = r.judge.Mark()
		s.movers.Go(func() { // the caller reads the answers meanwhile
			_, _ = next.Conn.Write(request) // down learns why it fails
			s.mu.Lock()
			defer s.mu.Unlock()
			s.flow.Resent()
			s.changed.Broadcast()
		})
	}
	return nil
}

// conclusion is how the open request of a kept session ends. A verdict holds under every later leader, so a
// recovery concludes once, however many servers it tries.
type conclusion struct {
	answer []byte // the rest of it, which the client has not got yet
	state  *state.State
	knows  tracker.KnownTypes
	loses  bool // the client learns that it has lost its transaction
}

// reach returns a session with the next leader that has the client's state. If that leader is lost too before
// the client has heard of it, reach goes on with the one after it.
func (r *recovery) reach(ctx context.Context, o routing.Request) (next *routing.Backend, leader routing.Leadership, err error) {
	g, s := r.gateway, r.session
	for {
		next, err = state.Open(o, s.otherDefaults, func(o routing.Request) (b *routing.Backend, err error) {
			b, leader, err = g.router.Reconnect(ctx, o, s.proof)
			return b, err
		})
		if err != nil {
			return nil, leader, err
		}
		s.mu.Lock()
		s.transit.next = next // the session closes it
		s.mu.Unlock()
		if shard, _ := g.leaders.ShardOf(o.Place); shard != leader.Shard {
			return nil, leader, errors.New("its schema has changed shards")
		}
		if err = r.enterWhileLed(ctx, next, leader); err == nil || r.refused || !r.isSucceeded(ctx, leader, o) {
			return next, leader, err
		}
		s.closeNext()
	}
}

// isSucceeded reports whether another leadership follows one with which a session has failed.
func (r *recovery) isSucceeded(ctx context.Context, leader routing.Leadership, o routing.Request) bool {
	ctx, cancel := context.WithTimeout(ctx, r.gateway.router.LeaderWait)
	defer cancel()
	return r.gateway.router.AwaitSuccessor(ctx, leader, o) == nil && ctx.Err() == nil
}

// enterWhileLed is enter that waits for no answer of a region which has ceased to lead.
func (r *recovery) enterWhileLed(ctx context.Context, next *routing.Backend, leader routing.Leadership) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(leader.Ctx, cancel)()
	spare := context.AfterFunc(ctx, func() { next.Conn.Close() })
	err := r.enter(ctx, next, leader)
	if !spare() && err == nil {
		return ctx.Err()
	}
	return err
}

// enter gives a server the session's state.
func (r *recovery) enter(ctx context.Context, next *routing.Backend, leader routing.Leadership) (err error) {
	s := r.session
	if err := r.admit(ctx, next, leader); err != nil {
		return err
	}
	if r.plan.Action == tracker.Resend {
		if err := s.awaitFresh(ctx, next.Region); err != nil {
			return fmt.Errorf("the next leader cannot show data that is new enough for its request: %w", err)
		}
	}
	c := r.conclude()
	r.reported, err = c.state.Restore(next, c.knows)
	if err == nil {
		err = r.honourChoice(next, c.loses)
	}
	if err == nil && r.plan.FailedBlock {
		err = state.FailBlock(next.Conn)
	}
	if err == nil && s.listening != nil {
		err = s.listening.move(ctx, next.Region)
	}
	return err
}

func (r *recovery) conclude() *conclusion {
	s := r.session
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.concluded == nil {
		c := &conclusion{answer: s.track.Conclude(r.plan)} // which may confirm statements
		c.state, c.knows = r.state.After(s.track), s.track.KnownTypes()
		// A request is not sent again beside deferred statements.
		c.loses = r.plan.FailedBlock || r.plan.Unconfirmed || tracker.TellsLoss(c.answer) || r.plan.Action == tracker.Resend && len(c.state.Deferred) > 0
		r.concluded = c
	}
	return r.concluded
}

// giveUp tells the client of a session that ends what was concluded, if anything.
func (r *recovery) giveUp(why error) {
	s := r.session
	switch c := r.concluded; {
	case c == nil:
	case c.loses: // an error before the end would make the client believe that its session goes on
		s.mu.Lock()
		defer s.mu.Unlock()
		r.why = r.endsWithTransaction(why)
	default:
		_ = s.tell(c.answer) // it is true whatever becomes of the session
	}
}

// Sessions whose clients wait go to the next leader first. See "Who waits is served first" in the decisions on the gateway.

// movingMax is how many sessions of each lane tell and get their state at a time. That leaves processors to the regions
// that hand over.
const movingMax = 16

var (
	// movingOrder is that of a transfer. Idle sessions do not rest, because their old server may be about to stop.
	movingOrder = turns.Config{Waiting: movingMax, Idle: movingMax, Within: 2 * time.Minute}
	// recoveringOrder is that after a failover. The idle sessions of several gateways leave room in the leader's queue of
	// logins, and at 50 a second they leave it processors too.
	recoveringOrder = turns.Config{Idle: 4, Rest: 80 * time.Millisecond}
)

// whenWaiting returns a channel that is closed when the client has a request waiting in the gateway, or at once if
// urgent is set. The caller holds mu.
func (s *session) whenWaiting(urgent bool) <-chan struct{} {
	waits := make(chan struct{})
	if s.transit.waits = waits; urgent || s.flow.Waiting() {
		s.noteWaiting()
	}
	return waits
}

// noteWaiting closes that channel. The caller holds mu.
func (s *session) noteWaiting() {
	if s.transit.waits != nil {
		close(s.transit.waits)
		s.transit.waits = nil
	}
}

// awaitTurn returns when a session that is held may move; false: it stays. A listener waits for notifications, so it is not idle.
func (g *Gateway) awaitTurn(life context.Context, s *session, stay <-chan struct{}) (end func(), ok bool) {
	s.mu.Lock()
	waits := s.whenWaiting(s.track.Usage().NamesListen)
	s.mu.Unlock()
	return g.sessions.moving.Await(life, waits, stay)
}

// awaitTurn returns when a session that has its plan may log in at the next leader. One that may hold a lock is not idle,
// because its client may do nothing but watch the connection. If it is certain to end, it does so without a login.
func (r *recovery) awaitTurn(ctx context.Context) (end func(), err error) {
	s, none := r.session, &state.Survey{}
	routines := cmp.Or(s.database.routines.Load(), none)
	s.mu.Lock()
	idle, calls := r.plan.Action == tracker.Continue && !r.plan.FailedBlock, &s.track.Usage().Calls
	changer := cmp.Or(r.formerChanger, r.greeted.Changer(calls), routines.ChangersBefore(none).Changer(calls))
	waits := s.whenWaiting(!idle || len(routines.ChangersOfAll()) > 0)
	s.mu.Unlock()
	if idle && changer != "" {
		return nil, &unkeptError{reason: changedUnseen(changer), replaced: true}
	}
	end, ok := r.gateway.sessions.recovering.Await(ctx, waits, nil)
	if !ok {
		return nil, errEnded
	}
	return end, nil
}
