package verdict

import (
	"context"
	"slices"
	"sync"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/replication/entry"
)

// modelLog is a log as one region sees it: that may lag behind what is chosen, and be truncated.
type modelLog struct {
	mu      sync.Mutex
	entries []paxosgroup.Delivered // all that are chosen, from slot 1
	leaders []string               // after each of them
	judge   paxosgroup.Judge
	known   paxosgroup.Slot // chosen here
	base    paxosgroup.Slot
	vacant  bool // no leader can be confirmed
	moved   chan struct{}
	asked   int // read indexes
	reads   int
	stalls  func(from paxosgroup.Slot) // called by each Read; may be nil
}

func newModelLog(leader string) *modelLog {
	l := &modelLog{moved: make(chan struct{})}
	l.open(leader)
	l.learn()
	return l
}

func (l *modelLog) choose(e paxosgroup.Entry) paxosgroup.Slot {
	l.mu.Lock()
	defer l.mu.Unlock()
	slot := paxosgroup.Slot(len(l.entries) + 1)
	l.entries = append(l.entries, paxosgroup.Delivered{Slot: slot, Entry: e, Verdict: l.judge.Judge(e)})
	l.leaders = append(l.leaders, l.judge.Region)
	return slot
}

// open begins a term.
func (l *modelLog) open(region string) {
	l.choose(paxosgroup.Entry{Kind: paxosgroup.KindOpening, Term: paxosgroup.Ballot{Counter: l.judge.Term.Counter + 1, Replica: 1}, Region: region})
	l.change(func() { l.vacant = false })
}

// write adds an effective entry of the leader.
func (l *modelLog) write(p entry.Payload) paxosgroup.Slot {
	return l.choose(paxosgroup.Entry{Kind: paxosgroup.KindData, Term: l.judge.Term, Number: l.judge.Next, Region: l.judge.Region, Payload: p.Append(nil)})
}

// void adds an entry of a region that is out of its turn.
func (l *modelLog) void(region string, p entry.Payload) {
	l.choose(paxosgroup.Entry{Kind: paxosgroup.KindData, Term: l.judge.Term, Number: l.judge.Next + 1, Region: region, Payload: p.Append(nil)})
}

func (l *modelLog) learn() { l.change(func() { l.known = paxosgroup.Slot(len(l.entries)) }) }

func (l *modelLog) change(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f()
	close(l.moved)
	l.moved = make(chan struct{})
}

func (l *modelLog) ReadIndex(ctx context.Context) (paxosgroup.Slot, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.asked++; l.vacant; {
		moved := l.moved
		l.mu.Unlock()
		select {
		case <-moved:
		case <-ctx.Done():
		}
		if l.mu.Lock(); ctx.Err() != nil {
			return 0, runner.ErrUnconfirmed
		}
	}
	return paxosgroup.Slot(len(l.entries)), nil
}

func (l *modelLog) Chosen() (paxosgroup.Slot, <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.known, l.moved
}

func (l *modelLog) Status() paxosgroup.Status {
	l.mu.Lock()
	defer l.mu.Unlock()
	return paxosgroup.Status{Base: l.base, Chosen: l.known}
}

func (l *modelLog) BaseAt(slot paxosgroup.Slot) (paxosgroup.Base, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if slot < l.base {
		return paxosgroup.Base{}, runner.ErrCompacted
	}
	return paxosgroup.Base{Slot: slot, Judge: paxosgroup.Judge{Region: l.leaders[:l.known][slot-1]}}, nil
}

func (l *modelLog) Read(from paxosgroup.Slot, _ int) ([]paxosgroup.Delivered, error) {
	if l.stalls != nil {
		l.stalls(from)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.reads++
	if from <= l.base {
		return nil, runner.ErrCompacted
	}
	return slices.Clone(l.entries[min(from-1, l.known):min(from+22, l.known)]), nil
}

// markOf returns a mark at what is known of some logs.
func markOf(j *Judge, logs ...*modelLog) *Mark {
	var at []Position
	for _, l := range logs {
		at = append(at, Position{l, l.known})
	}
	j.Advance(at)
	return j.Mark()
}

func commit(tag entry.Tag, xid uint64, body string) entry.Payload {
	return entry.Payload{Type: entry.TypeTransaction, Header: entry.Header{Tag: tag, Xid: xid}, Body: []byte(body)}
}

func fragment(body string) entry.Payload {
	return entry.Payload{Type: entry.TypeFragment, Fragment: 1, Body: []byte(body)}
}
