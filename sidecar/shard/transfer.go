package shard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/cluster/succession"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/fanout"
	"quorate/tick"
)

const (
	WritableWait  = 30 * time.Second     // how long the new leader may take until it accepts writes
	WritableEvery = 5 * time.Millisecond // the interval at which the new leader is asked
)

// A region that takes over first applies its backlog, and no client can write meanwhile: the schema change that it
// is applying may take as long as on the leader. So a planned transfer gives it nearWithin to get near, while this
// region goes on taking writes.
const (
	nearWithin = 30 * time.Second
	nearLag    = 500 * time.Millisecond // a region that keeps up is less behind
	nearLagMax = promoteWithin / 4      // a region that is further behind may not open its database in time
	nearEvery  = 50 * time.Millisecond
	askEvery   = 250 * time.Millisecond // the interval at which the successor is asked while clients get ready
)

// comingWithin is how long a planned transfer waits for a region that does not answer, is
// starting or is demoting: an operator may have restarted it a moment ago, or taken leadership from it.
const comingWithin = 2 * time.Second

// Transfers moves one shard's leadership away from this region: on request, to the preferred region, and when this
// region is drained, shuts down or has a full disk.
type Transfers struct {
	shard       *Shard
	turns       turns
	withdrawals int // slow promotions that were given up since one was completed; only RunRoles uses it

	// These fields concern a drain.
	standsIn     atomic.Bool                                   // the region was drained already when it took over
	draining     bool                                          // attemptDrain runs; the monitor guards it
	drainFailure atomic.Pointer[error]                         // the error of the last attempt to hand over
	drained      atomic.Pointer[sidecarpb.HandOverReply_Shard] // the hand-over, until it is reported
}

// Leader is Shard.Leader, for the callers that decide whether to step aside.
func (tr *Transfers) Leader() string { return tr.shard.Leader() }

// Transfer transfers leadership to a region, waits until that region takes writes, and returns how long no region
// did. The new leader reports since when it takes writes; the answer is assumed to take half of the round trip.
// All regions log the reason why. Transfer waits for open transactions until shortly before ctx ends, unless how
// says otherwise.
func (tr *Transfers) Transfer(ctx context.Context, to, why string, how admin.TransferOptions) (admin.Pause, error) {
	return tr.transferFor(ctx, succession.Request, to, why, how)
}

// transferFor is Transfer to a region that was chosen for a cause, by what it had answered earlier. The transfer
// fails if the region's new answer rules it out.
func (tr *Transfers) transferFor(ctx context.Context, cause succession.Cause, to, why string, how admin.TransferOptions) (admin.Pause, error) {
	if tr.shard.cfg.Record().Drained(to) {
		return admin.Pause{}, &admin.CannotLeadError{Region: to, Reason: "it is drained: run paxosctl member undrain " + to + " first"}
	}
	open := newOpenTransactions(ctx, tr.shard, how)
	defer open.close()
	h, err := tr.handInTurn(ctx, cause, to, paxosgroup.Reason(why), open, how != admin.TransferOptions{})
	if err != nil && open.wait.Paused {
		err = pausedError{err}
	}
	if err != nil {
		return admin.Pause{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, WritableWait)
	defer cancel()
	for {
		asked := time.Now()
		r := tr.shard.others.Ask(ctx, to, tr.shard.set.clusterID)
		if r.Reachable && r.Writable {
			opened := asked.Add(time.Since(asked) / 2).Add(-r.WritableFor)
			return admin.Pause{Total: opened.Sub(h.begun), Drain: h.drained.Sub(h.begun), Ended: open.ended(ctx)}, nil
		}
		tr.shard.mu.Lock()
		leads := tr.shard.view.term.region
		tr.shard.mu.Unlock()
		if leads == tr.shard.cfg.Region {
			return admin.Pause{},
				fmt.Errorf("%w, because region %s did not take writes: %s. Region %s leads again", admin.ErrNotTransferred, to, tr.whyGaveUp(to), leads)
		}
		if leads != to {
			return admin.Pause{}, fmt.Errorf("leadership was handed to region %s, which did not take writes, and region %s leads now: %s", to, leads, tr.whyGaveUp(to))
		}
		select {
		case <-time.After(WritableEvery):
		case <-ctx.Done():
			return admin.Pause{}, fmt.Errorf("leadership was handed to region %s, which does not take writes yet: %w", to, ctx.Err())
		}
	}
}

// whyGaveUp returns the reason with which a region has stepped down. Its HEALTH may have shown that for a moment only.
func (tr *Transfers) whyGaveUp(region string) string {
	st := tr.shard.group.Status()
	if e := st.Ended; e.Reason != "" && st.Membership.RegionOf(e.Ballot.Replica) == region {
		return tr.shard.movedBecause(st)
	}
	return "the log of " + region + " says why"
}

// pausedError is the failure of a transfer that has held new transactions. To repeat it would hold them again.
type pausedError struct{ error }

func (e pausedError) Unwrap() error { return e.error }

// handInTurn is handLeadership for a planned transfer. It starts over if another transfer goes first, or a transaction slips in.
func (tr *Transfers) handInTurn(ctx context.Context, cause succession.Cause, to string, why paxosgroup.Reason, open *openTransactions,
	urgent bool) (handedOver, error) {
	for ; ; urgent = false {
		turn, done, err := tr.turns.take(ctx, urgent)
		if err != nil {
			return handedOver{}, fmt.Errorf("%w, because another transfer of shard %s has not ended", admin.ErrNotTransferred, tr.shard.name)
		}
		h, err := tr.handLeadership(ctx, turn, cause, to, why, nearWithin, open)
		overtaken := errors.Is(context.Cause(turn), errOvertaken)
		done()
		switch slipped := open.slippedIn(err); {
		case err != nil && (overtaken || slipped) && open.mayRetry():
		case slipped:
			return h, open.named(ctx, err)
		default:
			return h, err
		}
	}
}

// handLeadership transfers leadership to a region, which may still have to open its database for writes. near is how long
// that region may take to catch up before writes stop. The end of turn interrupts only the waits that precede the
// hand-over.
func (tr *Transfers) handLeadership(ctx, turn context.Context, cause succession.Cause, to string, why paxosgroup.Reason, near time.Duration,
	open *openTransactions) (handedOver, error) {
	st := tr.shard.group.Status()
	if st.Role != paxosgroup.Leader {
		return handedOver{}, &admin.NotLeaderError{Leader: tr.shard.Leader()}
	}
	if !slices.ContainsFunc(st.Membership.Members, func(m paxosgroup.Member) bool { return m.Region == to && m.Kind == paxosgroup.Voter }) {
		return handedOver{}, &admin.CannotLeadError{Region: to, Reason: "it has no voter with a database"}
	}
	var answer admin.RegionStatus
	reason := awaitNear(turn, func() admin.RegionStatus {
		answer = askWhileHeard(turn, min(near, lateWithin), func() bool { return tr.hears(to) }, func() admin.RegionStatus {
			return tr.shard.others.Ask(turn, to, tr.shard.set.clusterID)
		})
		return answer
	}, near)
	if reason = cmp.Or(reason, voteless(answer, tr.shard.group.Status().Membership), tr.shard.set.objection(cause, answer)); reason != "" {
		return handedOver{}, tr.cannotLead(answer, reason)
	}
	latest := keepAsking(ctx, func(ctx context.Context) fanout.Answers[admin.RegionStatus] {
		return tr.shard.others.AskEach(ctx, []string{to}, tr.shard.set.clusterID)
	})
	since, ends, release, err := open.holdClients(turn, to)
	if err != nil {
		latest()
		return handedOver{}, err
	}
	if last := latest(); last != nil {
		if again := last.Again(ctx).All[0].Value; again.Reachable || near == 0 || !tr.hears(to) { // clients do not wait for an answer that is only late
			answer = again
		}
		if reason := cmp.Or(unfit(answer, near), voteless(answer, tr.shard.group.Status().Membership)); reason != "" {
			release(true)
			return handedOver{}, tr.cannotLead(answer, reason)
		}
	}
	h, err := tr.askHandOver(ctx, answer.ReplicaID, why, ends)
	release(tr.leadsOn(ctx))
	h.begun = Paused(h.begun, since)
	return h, err
}

// lateWithin is how long a planned transfer keeps asking a region whose answers are late, as on a busy machine.
const lateWithin = 10 * time.Second

// hears reports whether a region's replica takes part in the group.
func (tr *Transfers) hears(region string) bool {
	s := tr.shard
	st := s.group.Status()
	return slices.ContainsFunc(answering(st.Peers, s.set.now(), s.group.LeaseDuration()), func(p paxosgroup.PeerStatus) bool {
		m, _ := st.Membership.Member(p.ID)
		return m.Region == region
	})
}

// askWhileHeard repeats a question to which a region has not answered, while its replica is heard.
func askWhileHeard(ctx context.Context, within time.Duration, heard func() bool, ask func() admin.RegionStatus) admin.RegionStatus {
	for begun := time.Now(); ; {
		if r := ask(); r.Reachable || time.Since(begun) >= within || !heard() || tick.Sleep(ctx, nearEvery) != nil {
			return r
		}
	}
}

// voteless says why the sidecar that has answered cannot be elected; "" if it can. A region that has lost its disk
// follows as a learner for a moment, while the members still have its former replica as the voter.
func voteless(r admin.RegionStatus, among paxosgroup.Membership) string {
	if m, ok := among.Incoming().Member(r.ReplicaID); ok && m.Region == r.Name && m.Kind == paxosgroup.Voter {
		return ""
	}
	return "it has joined as a new replica, which has no vote yet: repeat the command when paxosctl member list shows it as a voter"
}

// cannotLead returns the refusal of a region, with the state of its database if that is the cause. A region that
// has taken over meanwhile, as after a hand-back, has no fault.
func (tr *Transfers) cannotLead(r admin.RegionStatus, reason string) error {
	if r.Reachable && r.Role == admin.RoleLeader && tr.shard.group.Status().Role != paxosgroup.Leader {
		return &admin.NotLeaderError{Leader: r.Name}
	}
	e := &admin.CannotLeadError{Region: r.Name, Reason: reason}
	if r.Reachable && (!r.Healthy || r.State != admin.StateFollowing) {
		e.State = r.State
	}
	return e
}

// leadsOn reports whether this region goes on leading after an attempt to hand over. It returns
// when the region takes writes again: the successor may have failed, and the fence be closed.
func (tr *Transfers) leadsOn(ctx context.Context) bool {
	leads := func() bool { return tr.shard.group.Status().Role == paxosgroup.Leader }
	if !leads() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, promoteWithin)
	defer cancel()
	_ = tr.shard.mu.Await(ctx, func() bool { return tr.shard.Writable() || tr.shard.view.term.region != tr.shard.cfg.Region })
	return leads()
}

// keepAsking asks a region for its state until latest is called, which returns the last answer. Clients may take
// half a minute to get ready, and asking meanwhile does not delay them.
func keepAsking[T any](ctx context.Context, ask func(context.Context) T) (latest func() *T) {
	ctx, cancel := context.WithCancel(ctx)
	var last atomic.Pointer[T]
	go func() {
		for ctx.Err() == nil {
			if r := ask(ctx); ctx.Err() == nil {
				last.Store(&r)
			}
			select {
			case <-ctx.Done():
			case <-time.After(askEvery):
			}
		}
	}()
	return func() *T {
		cancel()
		return last.Load()
	}
}

// unfit says why a region that was near cannot take over after all; "" if it can.
func unfit(r admin.RegionStatus, near time.Duration) string {
	if reason := unready(r); reason != "" || near == 0 || r.Lag <= nearLagMax && !r.Decoding {
		return reason
	}
	return tooFarBehind(r)
}

func tooFarBehind(r admin.RegionStatus) string {
	if r.Lag <= nearLagMax {
		return "its server still decodes a large transaction, and no region would take writes until it has: repeat the command in a minute"
	}
	return fmt.Sprintf("its database is %v behind, and no region would take writes until it has caught up: see LAG in paxosctl status", r.Lag.Round(time.Second))
}

// awaitNear returns when a region that can take over is nearly up to date, or within has
// passed. It says why the region cannot take over; "" if it can.
func awaitNear(ctx context.Context, ask func() admin.RegionStatus, within time.Duration) string {
	for begun := time.Now(); ; {
		r := ask()
		waited := time.Since(begun) >= within
		coming := (!r.Reachable || r.State == admin.StateStarting || r.State == admin.StateDemoting) && time.Since(begun) < min(comingWithin, within)
		switch reason := unready(r); {
		case coming:
		case reason != "":
			return reason
		case within == 0 || !r.Decoding && (r.Lag <= nearLag || waited && r.Lag <= nearLagMax):
			return ""
		case waited:
			return tooFarBehind(r)
		}
		select {
		case <-time.After(nearEvery):
		case <-ctx.Done():
			return "it has not caught up: " + ctx.Err().Error()
		}
	}
}

// unready says why a region in this state cannot take over leadership; "" if it can.
func unready(r admin.RegionStatus) string {
	switch {
	case !r.Reachable:
		return r.Health
	case !r.Healthy:
		return fmt.Sprintf("it is %s: %s", r.State, r.Health)
	case r.State != admin.StateFollowing:
		return "it is " + r.State
	}
	return r.Unfit
}

// askHandOver has the session with PostgreSQL hand leadership over.
func (tr *Transfers) askHandOver(ctx context.Context, target paxosgroup.ReplicaID, why paxosgroup.Reason, ends time.Time) (handedOver, error) {
	var h handedOver
	err := tr.shard.askLeader(ctx, func(ctx context.Context, se *Session) (err error) {
		h, err = se.handOver(ctx, target, why, ends)
		return err
	})
	return h, err
}

// leaveWithin is how long a sidecar that shuts down has to hand leadership over, and to make its server show that.
const leaveWithin = 3 * time.Second

// Leave gives up leadership before the sidecar ends: to the first successor
// that takes it or, if none does, to the region that is elected. From then on this
// region's clients are refused instead of left waiting. Drivers that look for a
// read-write session go elsewhere, and the hint of a refused write names the new leader,
// while the sidecar is down.
func (set *Set) Leave(ctx context.Context) {
	var leaving sync.WaitGroup
	for _, s := range set.All() {
		leaving.Go(func() { s.transfers.leave(ctx) })
	}
	leaving.Wait()
}

func (tr *Transfers) leave(ctx context.Context) {
	st := tr.shard.group.Status()
	if st.Role != paxosgroup.Leader {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, leaveWithin)
	defer cancel()
	// A successor that does not campaign leaves the others waiting, and this region may be elected
	// again. Then they would wait for its lease, too.
	if !tr.transferToAny(ctx, succession.Stop, st.Membership, ShuttingDown) || tr.shard.group.Status().Role == paxosgroup.Leader {
		tr.shard.group.Resign(ShuttingDown)
		return
	}
	if tr.shard.mu.Await(ctx, func() bool {
		return tr.shard.role.state == admin.StateFollowing && tr.shard.set.published == tr.shard.set.leaders()
	}) != nil {
		tr.shard.log.Warn("the server may still call itself writable, although another region leads: writes are refused there")
	}
}

// transferToAny hands leadership to the first successor that takes it, and reports
// whether one did.
func (tr *Transfers) transferToAny(ctx context.Context, cause succession.Cause, among paxosgroup.Membership, why paxosgroup.Reason) bool {
	for _, region := range tr.decide(cause, among).Successors {
		if ctx.Err() != nil {
			return false
		}
		_, err := tr.handLeadership(ctx, ctx, cause, region.Name, why, 0, &openTransactions{shard: tr.shard, force: true})
		if err == nil {
			return true
		}
		tr.shard.log.Warn("region did not take over leadership, trying the next", "peer_region", region.Name, "err", err)
	}
	return false
}

// asideWithin is how long StepAside waits for a successor to catch up, and for open transactions.
const asideWithin = 15 * time.Second

// StepAside is transferToAny for a region that is in no hurry. It first tries a planned transfer, for
// which writes do not wait and no transaction ends.
func (tr *Transfers) StepAside(ctx context.Context, among paxosgroup.Membership, why paxosgroup.Reason) bool {
	within := asideWithin
	if end, ok := ctx.Deadline(); ok {
		within = min(within, time.Until(end)/2)
	}
	gently, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	for _, region := range tr.decide(succession.Departure, among).Successors {
		if !tr.shard.Snapshot().Writable || gently.Err() != nil {
			break
		}
		_, err := tr.transferFor(gently, succession.Departure, region.Name, string(why), admin.TransferOptions{})
		if err == nil || tr.shard.group.Status().Role != paxosgroup.Leader {
			return true
		}
		tr.shard.log.Warn("no planned transfer to this region", "peer_region", region.Name, "err", err)
	}
	return tr.transferToAny(ctx, succession.Departure, among, why)
}

// Leadership may have moved a moment before a transfer is asked for, or be moving, and this
// region not know where to.
const (
	noLeaderTries = 10
	movedTries    = 50 // a region that has just taken over cannot hand over before its database is open
	movedEvery    = 200 * time.Millisecond
)

// AskTransfer asks the leader's sidecar, which may be this one, to transfer leadership
// to a region.
func (tr *Transfers) AskTransfer(ctx context.Context, to string, how admin.TransferOptions) (admin.Pause, error) {
	for try := 1; ; try++ {
		pause, err := tr.askTransferOnce(ctx, to, how)
		if _, moved := errors.AsType[*admin.NotLeaderError](err); !(moved && try < movedTries || errors.Is(err, admin.ErrNoLeader) && try < noLeaderTries) {
			return pause, err
		}
		select {
		case <-time.After(movedEvery):
		case <-ctx.Done():
			return pause, err
		}
	}
}

// ToLeader is cluster.Regions.ToLeader for this shard.
func (s *Shard) ToLeader() (region string, conn *grpc.ClientConn, err error) {
	return s.others.ToLeader(s.group.Status())
}

func (tr *Transfers) askTransferOnce(ctx context.Context, to string, how admin.TransferOptions) (admin.Pause, error) {
	leader, conn, err := tr.shard.ToLeader()
	switch {
	case err != nil || leader == to:
		return admin.Pause{}, err
	case conn == nil:
		return tr.Transfer(ctx, to, requested(ctx, tr.shard.cfg.Region), how)
	}
	r, err := sidecarpb.NewShardsClient(conn).Transfer(ctx, &sidecarpb.ShardTransferRequest{ClusterId: tr.shard.set.clusterID, Shard: tr.shard.name, To: to,
		Reason: requested(ctx, tr.shard.cfg.Region), Force: how.Force, MaxPauseNs: int64(how.PauseMax)})
	if err != nil {
		return admin.Pause{}, refusedTransfer(to, err)
	}
	return admin.Pause{Total: time.Duration(r.PauseNs), Drain: time.Duration(r.DrainNs), Ended: int(r.Ended)}, nil
}

// refusedTransfer returns the error that another region's sidecar answered.
func refusedTransfer(to string, err error) error {
	reason, message := admin.ReasonOf(err), status.Convert(err).Message()
	switch reason.GetCode() {
	case admin.ReasonNotLeader:
		return &admin.NotLeaderError{Leader: reason.GetRegion()}
	case admin.ReasonNotTransferred:
		return fmt.Errorf("%w%s", admin.ErrNotTransferred, strings.TrimPrefix(message, admin.ErrNotTransferred.Error()))
	}
	return &admin.CannotLeadError{Region: to, Reason: strings.TrimPrefix(message, (&admin.CannotLeadError{Region: to}).Error()), State: reason.GetState()}
}

// Relieve hands the shards that this region leads to others, because its database is about
// to be replaced.
func (set *Set) Relieve(ctx context.Context) error {
	set.mu.Lock()
	led := set.Directory().Tenures()
	set.mu.Unlock()
	var g errgroup.Group
	for _, t := range led {
		g.Go(func() error {
			if !t.Log.transfers.transferToAny(ctx, succession.Departure, t.Log.group.Status().Membership,
				"its database is about to be replaced by a copy of another region's") {
				return fmt.Errorf("no other region takes over shard %s", t.Log.name)
			}
			return nil
		})
	}
	return g.Wait()
}

// Paused returns when writes began to pause: the earlier of the times when the region refused them and when
// clients began to wait. waiting is zero if no client waited.
func Paused(refused, waiting time.Time) time.Time {
	if !waiting.IsZero() && waiting.Before(refused) {
		return waiting
	}
	return refused
}

// errOvertaken ends the wait of a transfer for its clients, because an operator has asked for another one.
var errOvertaken = errors.New("another transfer goes first")

// turns lets one planned transfer of a shard at a time wait for the clients. Otherwise one would release those that
// another holds. The zero value is ready.
type turns struct {
	mu     sync.Mutex
	cancel context.CancelCauseFunc // cancels the transfer that has the turn; nil if none has it
	freed  chan struct{}           // closed when the waiting transfers are to check again
	urgent int                     // urgent transfers that wait
}

// take waits for the turn. An urgent transfer goes before the others, and ends the context of the transfer that has the turn.
func (q *turns) take(ctx context.Context, urgent bool) (turn context.Context, done func(), err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if urgent {
		q.urgent++
		defer func() { q.urgent--; q.wake() }()
	}
	for q.cancel != nil || !urgent && q.urgent > 0 {
		if urgent {
			q.cancel(errOvertaken)
		}
		if q.freed == nil {
			q.freed = make(chan struct{})
		}
		freed := q.freed
		q.mu.Unlock()
		select {
		case <-freed:
		case <-ctx.Done():
		}
		if q.mu.Lock(); ctx.Err() != nil {
			return nil, nil, ctx.Err()
		}
	}
	turn, q.cancel = context.WithCancelCause(ctx)
	return turn, func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.cancel(nil)
		q.cancel = nil
		q.wake()
	}, nil
}

// wake has all waiting transfers look again. The caller holds mu.
func (q *turns) wake() {
	if q.freed != nil {
		close(q.freed)
		q.freed = nil
	}
}
