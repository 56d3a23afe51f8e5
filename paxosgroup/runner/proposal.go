package runner

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"quorate/paxosgroup"
)

// Proposal is a data entry to be added to the log. It belongs to the engine from
// EngineGroup.Propose until it is answered. Meanwhile only Abandon may be called, from
// any goroutine.
type Proposal struct {
	Payload []byte            // must not be changed, now or later
	Only    paxosgroup.Ballot // the only term in which it may be proposed; zero: any
	// After is an earlier proposal that must precede this one: if the core has refused
	// that, this one is refused too.
	After *Proposal
	// Wait delays the answer until the entry is effective; otherwise it comes when the
	// core has accepted it.
	Wait bool
	// Answered is called once, unless the proposal was abandoned: when the core has
	// accepted or refused it or, with Wait, when the outcome is known.
	Answered func(*Proposal)

	// The answer.
	Term   paxosgroup.Ballot
	Number uint64
	Slot   paxosgroup.Slot // with Wait: the slot where it is effective
	Err    error

	state atomic.Uint32
}

// The states of a proposal.
const (
	proposalQueued uint32 = iota
	proposalOffered
	proposalTaken // accepted by the core, and waiting to become effective
	proposalAnswered
	proposalAbandoned
)

// Abandon gives the proposal up, and reports whether it could. If not, it has been
// answered, or is being answered. With Wait, it may have been accepted, and become
// effective nevertheless.
func (p *Proposal) Abandon() bool {
	gone, _ := p.abandon()
	return gone
}

func (p *Proposal) abandon() (gone, taken bool) {
	for {
		switch s := p.state.Load(); s {
		case proposalQueued, proposalTaken:
			if p.state.CompareAndSwap(s, proposalAbandoned) {
				return true, s == proposalTaken
			}
		case proposalOffered: // only while the core examines it
			runtime.Gosched()
		default:
			return false, false
		}
	}
}

func (p *Proposal) answer(term paxosgroup.Ballot, number uint64, err error) {
	p.Term, p.Number, p.Err = term, number, err
	p.state.Store(proposalAnswered)
	p.Answered(p)
}

// taken reports whether the core has accepted an earlier proposal. Called by the holder
// of the engine.
func (p *Proposal) taken() bool {
	state := p.state.Load()
	return state == proposalTaken || state == proposalAnswered && p.Err == nil
}

// reject answers a proposal that is waiting, or that no engine has.
func (p *Proposal) reject(err error) {
	if p.state.CompareAndSwap(proposalQueued, proposalOffered) {
		p.answer(paxosgroup.Ballot{}, 0, err)
	}
}

// ErrBusy: the maximum number of proposals is waiting for room.
var ErrBusy = errors.New("too many proposals wait already")

// errNotInOrder is the answer to a proposal whose predecessor was not made.
var errNotInOrder = errors.New("the entry before it was not proposed")

// ErrFull: the log has no room. This replica has given up leadership, so the error also
// contains a *NotLeaderError.
var ErrFull = errors.New("log disk is full: free some space, and it continues by itself")

// ErrUnknownOutcome: a proposal was made, and its outcome is unknown. It may become
// effective or not, or be effective already.
var ErrUnknownOutcome = errors.New("outcome of the proposal is unknown")

// UnknownOutcomeError is an ErrUnknownOutcome caused by the loss of leadership.
type UnknownOutcomeError struct {
	Term   paxosgroup.Ballot    // in which it was proposed
	Leader paxosgroup.ReplicaID // the current leader, as far as known; 0 if not
}

func (e *UnknownOutcomeError) Error() string {
	return fmt.Sprintf("leadership %v was lost while the proposal was in flight: %v (read the log to find out; the leader is replica %d)", e.Term, ErrUnknownOutcome, e.Leader)
}

func (e *UnknownOutcomeError) Unwrap() error { return ErrUnknownOutcome }

// proposals are those that wait: for room in the window, oldest first, and in
// flight, to become effective. Since numbers are dense in a term, those in
// flight are a queue, of which each entry that has its turn takes the first.
type proposals struct {
	max       int
	waiting   []*Proposal
	heldUntil paxosgroup.Instant // waiting proposals are gathered until then; 0 if they are not

	term     paxosgroup.Ballot // of those in flight
	inFlight ring              // nil for entries whose proposer does not wait
	first    uint64            // number of the first in flight
	arrived  []*Proposal       // to be answered
}

// ring is a queue that reuses its room.
type ring struct {
	slots   []*Proposal // a power of two
	head, n int
}

func (r *ring) push(p *Proposal) {
	if r.n == len(r.slots) {
		grown := make([]*Proposal, max(64, 2*len(r.slots)))
		for i := range r.n {
			grown[i] = r.slots[(r.head+i)&(len(r.slots)-1)]
		}
		r.slots, r.head = grown, 0
	}
	r.slots[(r.head+r.n)&(len(r.slots)-1)] = p
	r.n++
}

func (r *ring) pop() *Proposal {
	p := r.slots[r.head]
	r.slots[r.head] = nil
	r.head = (r.head + 1) & (len(r.slots) - 1)
	r.n--
	return p
}

// answersMax is how many proposers are answered at a time. What these propose next is then on
// its way while the others are answered. Else all propose together, and the processors have
// nothing to do until all are answered together.
const answersMax = 256

// tell answers the first of the proposals in arrived. It runs last, because each answer wakes a
// goroutine.
func (w *proposals) tell(most int) {
	n := min(len(w.arrived), most)
	for _, p := range w.arrived[:n] {
		p.Answered(p)
	}
	w.arrived = slices.Delete(w.arrived, 0, n)
}

// settled ends a wait; tell sends the answer.
func (w *proposals) settled(p *Proposal, s paxosgroup.Slot, err error) {
	if p == nil || !p.state.CompareAndSwap(proposalTaken, proposalOffered) {
		return // its proposer does not wait, or not any more
	}
	p.Slot, p.Err = s, err
	p.state.Store(proposalAnswered)
	w.arrived = append(w.arrived, p)
}

// arrived takes in a delivered data entry of the term whose proposals are in
// flight. Called with the guard held.
func (g *EngineGroup) arrived(d *paxosgroup.Delivered) {
	w := &g.proposals
	for w.inFlight.n > 0 && w.first <= d.Entry.Number {
		own := w.first == d.Entry.Number
		w.first++
		p := w.inFlight.pop()
		switch {
		case p == nil:
		case own && d.Verdict == paxosgroup.Effective:
			w.settled(p, d.Slot, nil)
		default: // void, because another leader's term is in force
			w.settled(p, 0, g.notLeader(paxosgroup.ErrNotLeader))
		}
	}
}

// giveUpWaiting answers the proposals in flight if their term has ended here.
func (g *EngineGroup) giveUpWaiting() {
	w := &g.proposals
	if w.inFlight.n == 0 {
		return
	}
	if ballot, leads := g.core.Leading(); leads && ballot == w.term {
		return
	}
	leader := g.core.Brief().Leader
	for w.inFlight.n > 0 {
		w.settled(w.inFlight.pop(), 0, &UnknownOutcomeError{Term: w.term, Leader: leader})
	}
	w.tell(len(w.arrived))
}

// Propose queues an entry, which is offered to the core in the next Step. It is
// answered then or, if the window is full, when there is room.
func (g *EngineGroup) Propose(p *Proposal) {
	if g.failure != nil {
		p.reject(g.failure)
		return
	}
	w := &g.proposals
	if len(w.waiting) >= w.max {
		p.reject(fmt.Errorf("%w: %d (make fewer, or try again later)", ErrBusy, len(w.waiting)))
		return
	}
	w.waiting = append(w.waiting, p)
	g.engine.touch(g)
}

// gatherTime is how long proposals are held back at most while earlier ones are being
// flushed.
const gatherTime = time.Millisecond

// gatherMax is how many are held back at most: sending them takes longer than a flush.
const gatherMax = 512

// gathers reports whether proposals are held back, so that those that arrive during a
// flush share one message to each follower and one further flush. An idle group holds
// nothing back. This disk may be slower than those of a quorum, so the wait is short,
// unless too much is queued for the disk already.
func (g *EngineGroup) gathers(now paxosgroup.Instant) bool {
	w := &g.proposals
	if len(w.waiting) > 0 && g.crowded() {
		w.heldUntil = now.Add(crowdedRetry)
		return true
	}
	if g.unflushed == 0 || len(w.waiting) == 0 || len(w.waiting) >= gatherMax {
		w.heldUntil = 0
		return false
	}
	if w.heldUntil == 0 {
		w.heldUntil = now.Add(gatherTime)
	}
	return now < w.heldUntil
}

// offer proposes as much as the window has room for.
func (g *EngineGroup) offer(now paxosgroup.Instant) {
	if g.gathers(now) {
		return
	}
	w := &g.proposals
	n, last := 0, len(w.waiting) // those that callbacks add come later
	for ; n < last; n++ {
		p := w.waiting[n]
		if !p.state.CompareAndSwap(proposalQueued, proposalOffered) {
			continue // abandoned
		}
		term, number, err := g.take(now, p)
		if errors.Is(err, paxosgroup.ErrWindowFull) {
			p.state.Store(proposalQueued)
			break
		}
		if err == nil {
			if w.inFlight.n == 0 {
				w.term, w.first = term, number
			}
			if p.Wait {
				p.Term, p.Number = term, number
				w.inFlight.push(p)
				p.state.Store(proposalTaken)
				continue
			}
			if w.inFlight.n > 0 {
				w.inFlight.push(nil)
			}
		}
		p.answer(term, number, err)
	}
	if n == 0 {
		return
	}
	rest := copy(w.waiting, w.waiting[n:])
	clear(w.waiting[rest:])
	w.waiting = w.waiting[:rest]
	if rest == 0 {
		w.heldUntil = 0
	}
}

// take offers one proposal to the core.
func (g *EngineGroup) take(now paxosgroup.Instant, p *Proposal) (paxosgroup.Ballot, uint64, error) {
	if p.After != nil && !p.After.taken() {
		return paxosgroup.Ballot{}, 0, errNotInOrder
	}
	if !p.Only.IsZero() {
		if ballot, leads := g.core.Leading(); !leads || ballot != p.Only {
			return ballot, 0, g.notLeader(paxosgroup.ErrNotLeader)
		}
	}
	if g.full {
		b := g.core.Brief()
		return b.Ballot, 0, fmt.Errorf("%w: %w", ErrFull, &NotLeaderError{Leader: b.Leader, Ballot: b.Ballot})
	}
	term, number, err := g.core.Propose(now, p.Payload)
	return term, number, g.notLeader(err)
}

// failProposals answers all waiting proposals after a final failure.
func (g *EngineGroup) failProposals(err error) {
	for _, p := range g.proposals.waiting {
		p.reject(err)
	}
	g.proposals.waiting = nil
	w := &g.proposals
	for w.inFlight.n > 0 {
		w.settled(w.inFlight.pop(), 0, fmt.Errorf("%w: %w", ErrUnknownOutcome, err))
	}
	w.tell(len(w.arrived))
}

// proposal is a Proposal for which a goroutine waits.
type proposal struct {
	Proposal
	done chan struct{} // gets a token when it is answered
}

// newProposal returns a recycled proposal, or a new one.
func (r *Runner) newProposal() *proposal {
	if p, ok := r.proposals.Get().(*proposal); ok {
		return p
	}
	p := &proposal{done: make(chan struct{}, 1)}
	p.Answered = func(*Proposal) { p.done <- struct{}{} }
	return p
}

// Propose passes an entry to the leader's core, and returns its number in the leader's
// term. It waits for room in the window, in order of arrival. The entry is proposed
// then, but not necessarily chosen: read the log to find out. After an error it was not
// proposed: a *NotLeaderError, ErrBusy, ErrFull, a *FailedError, ErrStopped or the end
// of ctx. The payload must not be changed afterwards.
func (g *Group) Propose(ctx context.Context, payload []byte) (term paxosgroup.Ballot, number uint64, err error) {
	p := g.runner.newProposal()
	p.Payload, p.Only = payload, paxosgroup.Ballot{}
	if err := g.await(ctx, p); err != nil {
		return paxosgroup.Ballot{}, 0, err
	}
	term, number = p.Term, p.Number
	g.runner.recycle(p)
	return term, number, nil
}

// ProposeIn is Propose for one term only: if this replica leads in another term by the
// time there is room, it returns a *NotLeaderError.
func (g *Group) ProposeIn(ctx context.Context, term paxosgroup.Ballot, payload []byte) (number uint64, err error) {
	_, number, err = g.ProposeAll(ctx, term, [][]byte{payload})
	return number, err
}

// ProposeAll is ProposeIn for several entries, which are proposed in this order and
// together as far as there is room: one message to each follower, one flush. It
// returns how many were proposed, the first ones, and the number of the last of them.
// That there are fewer than payloads comes with the reason.
func (g *Group) ProposeAll(ctx context.Context, term paxosgroup.Ballot, payloads [][]byte) (proposed int, number uint64, err error) {
	if term.IsZero() {
		return 0, 0, fmt.Errorf("propose to group %d: %w", g.id, &NotLeaderError{})
	}
	all := make([]*proposal, len(payloads))
	calls := make([]call, len(payloads))
	for i, payload := range payloads {
		p := g.runner.newProposal()
		p.Payload, p.Only = payload, term
		if i > 0 {
			p.After = &all[i-1].Proposal
		}
		p.state.Store(proposalQueued)
		all[i], calls[i] = p, call{group: g.engine, proposal: &p.Proposal}
	}
	g.runner.propose(calls...)
	ended := ctx.Done()
	for _, p := range slices.Backward(all) { // answered in order: the last one means all
		select {
		case <-p.done:
		case <-ended:
			if p.Abandon() {
				p.Err = context.Cause(ctx)
			} else {
				<-p.done
			}
		}
	}
	for ; proposed < len(all) && all[proposed].Err == nil; proposed++ {
		number = all[proposed].Number
	}
	if proposed < len(all) {
		return proposed, number, fmt.Errorf("propose to group %d: %w", g.id, all[proposed].Err)
	}
	for _, p := range all {
		g.runner.recycle(p)
	}
	return proposed, number, err
}

// ProposeAndWait proposes an entry, and returns its slot when it is effective. It waits
// for room in the window, in order of arrival. With ErrUnknownOutcome the entry was
// proposed, but leadership was lost or ctx ended before its outcome was known. With any
// other error it is not and will not be effective. The payload must not be changed
// afterwards.
func (g *Group) ProposeAndWait(ctx context.Context, payload []byte) (paxosgroup.Slot, error) {
	p := g.runner.newProposal()
	p.Payload, p.Wait = payload, true
	if err := g.await(ctx, p); err != nil {
		return 0, err
	}
	slot := p.Slot
	g.runner.recycle(p)
	return slot, nil
}

// await queues p and waits for its answer. After an error, p must not be reused.
func (g *Group) await(ctx context.Context, p *proposal) error {
	p.state.Store(proposalQueued)
	g.runner.propose(call{group: g.engine, proposal: &p.Proposal})
	select {
	case <-p.done:
	case <-ctx.Done():
		switch gone, taken := p.abandon(); {
		case taken:
			return fmt.Errorf("propose to group %d: %w: %w", g.id, ErrUnknownOutcome, context.Cause(ctx))
		case gone:
			return fmt.Errorf("propose to group %d: %w", g.id, context.Cause(ctx))
		}
		<-p.done
	}
	if p.Err == nil {
		return nil
	}
	err := fmt.Errorf("propose to group %d: %w", g.id, p.Err)
	g.runner.recycle(p)
	return err
}

// recycle resets an answered proposal for reuse.
func (r *Runner) recycle(p *proposal) {
	p.Payload, p.Only, p.After, p.Wait = nil, paxosgroup.Ballot{}, nil, false
	p.Slot, p.Err = 0, nil
	r.proposals.Put(p)
}
