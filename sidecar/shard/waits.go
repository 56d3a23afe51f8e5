package shard

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/status/diagnosis"
	"quorate/tick"
	"quorate/tracing"
	"quorate/tracing/recent"
	"quorate/tracing/wait"
)

// Stamps are the times at which a commit passed its stages. The commit path records
// them, and spans are made from them afterwards.
type Stamps struct {
	wait.Commit
	term paxosgroup.Ballot // the term in which the commit was proposed; zero if this stream has not proposed it
}

// explainedFrom is the wait from which a commit's main cause is found although the commit is not traced.
const explainedFrom = 10 * time.Millisecond

// waits measures and explains how long clients wait for their commits. mu guards it.
type waits struct {
	recorder wait.Recorder
	parts    wait.Parts // a buffer for the parts of the commit that was explained last, to save allocations
	seconds  prometheus.Histogram
	sessions wait.Sessions // as the server has last shown them; nil without tracing

	open   map[uint64]*confirmedWait // by transaction id
	opened chan struct{}             // holds a token when open has got its first wait
}

func newWaits(reg prometheus.Registerer) waits {
	return waits{open: map[uint64]*confirmedWait{}, opened: make(chan struct{}, 1), seconds: promauto.With(reg).NewHistogram(prometheus.HistogramOpts{
		Name:    "quorate_commit_wait_seconds",
		Help:    "Time for which a COMMIT waited, counted where it committed, or by its gateway after a failover.",
		Buckets: prometheus.ExponentialBuckets(1.0/2048, 2, 18),
	})}
}

// Waits returns the recorder of the causes for which commits wait. The caller holds mu while it uses the recorder.
func (set *Set) Waits() *wait.Recorder { return &set.waits.recorder }

// Traces reports whether this region exports spans.
func (set *Set) Traces() bool { return set.tracer != nil }

// Released notes the times of a confirmed commit, and measures its wait unless that may go on. The caller holds mu.
func (cm *Commits) Released(p *Position, now time.Time) {
	c := p.Note
	slot, effective := cm.shard.account.Own.SlotAt(p.LSN)
	if c == nil || !effective || cm.recent.Predates(p.Header) {
		return
	}
	if c.Proposed.IsZero() {
		c.Proposed = c.Captured // It was learned before its proposer was told.
	}
	c.Confirmed = now
	chosen, first := cm.recent.Confirmed(slot, &c.Commit)
	if !first && c.term.IsZero() {
		return // The server has sent it again, and probably no client waits any more.
	}
	c.Chosen = cmp.Or(chosen, now)
	w := confirmedWait{shard: cm.shard, stamps: c, slot: slot}
	if cm.shard.set.tracer != nil {
		cm.shard.set.waits.recorder.Running(now)
		w.commit, w.outside.Begun = cm.traced(cm.shard.database.Incarnation(), slot, c.term, p.Header), cm.shard.set.waits.sessions.Begun(&c.Commit)
		if c.term.IsZero() {
			c.Traced = cm.shard.set.tracer.Sampled(w.commit)
		}
		c.Traced = c.Traced || cm.shard.set.tracer.AdmitSlow(w.commit, c.Wait(), now)
	}
	if c.Traced || c.Wait() >= explainedFrom {
		w.explain()
	}
	if !w.mayGoOn() || !cm.shard.set.keepOpen(w) {
		w.measure()
	}
}

// explain divides the wait up to the confirmation, while the evidence is new. The caller holds mu.
func (w *confirmedWait) explain() {
	s, c := w.shard, w.stamps
	if c.Wait() >= tracing.Slow { // no election is faster
		c.Reelected = s.group.Status().Ballot != c.term
	}
	waits := &s.set.waits
	waits.parts = waits.recorder.Explain(waits.parts[:0], &c.Commit)
	s.commits.recent.Explained(w.slot, recent.ExplanationOf(waits.parts, c.Traced))
	if c.Traced { // Few untraced commits need their parts again, and these are explained again.
		w.parts = slices.Clone(waits.parts)
	}
}

// watchStalls notes when the sidecar does not run, until ctx ends. Its timer is worth its cost only for traces.
func (set *Set) watchStalls(ctx context.Context) error {
	for set.tracer != nil && tick.Wait(ctx, wait.LookEvery) == nil {
		set.mu.Lock()
		set.waits.recorder.Running(time.Now())
		set.mu.Unlock()
	}
	return nil
}

// A client's wait may go on after the confirmation: in its gateway, or for remote_apply_regions. Such a wait stays
// open until its end is known, and is measured then.

const (
	// openMax bounds the open waits. Further ones are measured at their confirmation.
	openMax = 1 << 14
	// A wait whose end nobody reports is measured after one of these times. Without tracing that is the usual case,
	// because gateways report only slow requests.
	openTraced   = time.Minute
	openUntraced = 5 * time.Second
	// releasedWithin is how long the server may take to let a COMMIT return that the sidecar has confirmed.
	releasedWithin = 10 * time.Millisecond
)

// confirmedWait is the wait of a commit that this region has confirmed.
type confirmedWait struct {
	shard   *Shard
	stamps  *Stamps
	slot    paxosgroup.Slot
	commit  tracing.Commit // zero without tracing
	parts   wait.Parts     // up to the confirmation; nil: the commit was not traced then
	outside wait.Outside
}

// throughGateway reports whether a gateway reports the end of the wait.
func (w *confirmedWait) throughGateway() bool { return w.stamps.Header.Tag != 0 }

// mayGoOn reports whether the wait may go on after the confirmation, and this region can learn how long.
func (w *confirmedWait) mayGoOn() bool {
	return w.throughGateway() || w.shard.set.tracer != nil && len(w.shard.cfg.Current().RemoteApplyRegions) > 0
}

// keepOpen adds a wait to the open ones, and reports false if there is no room for it. The caller holds mu.
func (set *Set) keepOpen(w confirmedWait) bool {
	open := set.waits.open
	if len(open) >= openMax {
		return false
	}
	if open[w.stamps.Header.Xid] = &w; len(open) == 1 {
		select {
		case set.waits.opened <- struct{}{}:
		default:
		}
	}
	return true
}

// closeWait measures an open wait. The caller holds mu.
func (set *Set) closeWait(w *confirmedWait) {
	delete(set.waits.open, w.stamps.Header.Xid)
	w.measure()
}

// Answered takes a gateway's report on commits of this region.
func (set *Set) Answered(answers []wait.Answer) {
	for some := range slices.Chunk(answers, 64) { // Commits wait for mu meanwhile.
		set.mu.Lock()
		for _, a := range some {
			if w := set.waits.open[a.Xid]; w != nil {
				w.outside.Answer = a
				set.closeWait(w)
			} else if took := a.Answered.Sub(a.Arrived); !a.Arrived.IsZero() && took >= openUntraced {
				set.waits.seconds.Observe(took.Seconds()) // It was counted as a short wait. Counting it twice is the smaller error.
			}
		}
		set.mu.Unlock()
	}
}

// SawSessions takes what the server has shown of its sessions after a time. The caller holds mu.
func (set *Set) SawSessions(sessions wait.Sessions, asked time.Time) {
	set.waits.sessions = sessions
	if len(set.cfg.Current().RemoteApplyRegions) == 0 {
		return
	}
	for _, w := range set.waits.open {
		switch c := &w.stamps.Commit; {
		case asked.Sub(c.Confirmed) < releasedWithin:
		case sessions.Of(c).Waiting:
			w.outside.Waiting = asked
		case !w.throughGateway():
			set.closeWait(w)
		}
	}
}

// expireWaits measures the waits that have been open for too long, until ctx ends.
func (set *Set) expireWaits(ctx context.Context) error {
	longest := openUntraced
	if set.tracer != nil {
		longest = openTraced
	}
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-set.waits.opened:
		}
		for left := true; left && tick.Wait(ctx, 2*tick.Idle) == nil; {
			set.mu.Lock()
			oldest := time.Now().Add(-longest)
			for _, w := range set.waits.open {
				if w.stamps.Confirmed.Before(oldest) && w.outside.Waiting.Before(oldest) {
					set.closeWait(w)
				}
			}
			left = len(set.waits.open) > 0
			set.mu.Unlock()
		}
	}
}

// measure counts a wait that has ended, and queues its spans. The caller holds mu.
func (w *confirmedWait) measure() {
	s, c := w.shard, &w.stamps.Commit
	waits, waited := &s.set.waits, c.Wait()
	if w.outside.Known() {
		if w.parts == nil {
			w.parts = waits.recorder.Explain(nil, c)
		}
		w.parts = waits.recorder.Surround(w.parts, c, w.outside)
		begun, ended := w.parts[0].From, w.parts[len(w.parts)-1].To
		waited = ended.Sub(begun)
		c.Traced = c.Traced || s.set.tracer.AdmitSlow(w.commit, waited, time.Now())
		s.commits.recent.Surrounded(w.slot, begun, ended, recent.ExplanationOf(w.parts, c.Traced))
	}
	waits.seconds.Observe(waited.Seconds())
	if c.Traced {
		s.commits.queueSpans(w.commit, tracing.Wait{Parts: w.parts, Pieces: c.Pieces, Deposed: w.mayBeAnsweredElsewhere()})
	}
}

// mayBeAnsweredElsewhere reports whether the gateway may have lost the answer, and found the commit in the log of the next leader.
func (w *confirmedWait) mayBeAnsweredElsewhere() bool {
	if !w.throughGateway() || w.outside.Answer.Xid != 0 {
		return false
	}
	st := w.shard.group.Status()
	return st.Ballot != w.stamps.term || st.LeaseUntil < w.shard.set.now()
}

const (
	// answersMax bounds the answers that are still to be reported, and the answers in one report. Further answers are dropped.
	answersMax = 4096
	// answersEvery is for how long answers are gathered for one report.
	answersEvery = 50 * time.Millisecond
)

// gatewayAnswer is an answer of this region's gateway, with the region where the commit was made.
type gatewayAnswer struct {
	region string
	answer *wait.Answer
}

// NoteAnswer reports to the region of a commit when this region's gateway has handled its request. Without tracing
// only slow requests are reported, so that the others cost no message. It never blocks.
func (set *Set) NoteAnswer(region string, a wait.Answer, took time.Duration) {
	if set.tracer == nil && (a.Answered.IsZero() || took < tracing.Slow) {
		return
	}
	reported := a // Only a copy goes to the heap, and only here.
	reported.Gateway = set.cfg.Region
	select {
	case set.answers <- gatewayAnswer{region, &reported}:
	default:
	}
}

// reportAnswers sends the answers of NoteAnswer, until ctx ends. A report that fails is not repeated.
func (set *Set) reportAnswers(ctx context.Context) error {
	senders := map[string]*diagnosis.AnswerSender{}
	for {
		gathered := map[string][]wait.Answer{}
		select {
		case <-ctx.Done():
			return nil
		case first := <-set.answers:
			gathered[first.region] = []wait.Answer{*first.answer}
		}
		if tick.Sleep(ctx, answersEvery) != nil {
			return nil
		}
		for range len(set.answers) {
			next := <-set.answers
			gathered[next.region] = append(gathered[next.region], *next.answer)
		}
		for region, answers := range gathered {
			if region == set.cfg.Region {
				set.Answered(answers)
				continue
			}
			if senders[region] == nil {
				senders[region] = new(diagnosis.AnswerSender)
			}
			conn, err := set.others.Conn(region)
			if err == nil {
				err = senders[region].Send(ctx, conn, set.cfg.Region, answers)
			}
			if err != nil && ctx.Err() == nil {
				set.log.Debug("cannot report when the gateway has answered commits", "peer_region", region, "err", err)
			}
		}
	}
}

// NoteFailover measures the wait of a commit whose leader was lost, and queues its spans. Only the gateway that has
// answered the client can tell how long that wait was: the lost leader never confirmed the commit, and the next
// leader does not know whether a client still waited. It never blocks.
func (set *Set) NoteFailover(f wait.Failover) {
	select {
	case set.failovers <- f:
	default:
	}
}

// measureFailovers looks the commits of NoteFailover up in their logs, until ctx ends.
func (set *Set) measureFailovers(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case f := <-set.failovers:
			s, err := set.FindForOperator(f.Shard)
			if err == nil {
				err = s.measureFailover(ctx, f)
			}
			if err != nil {
				set.log.Debug("cannot measure a commit that outlasted its leader", "transaction", f.Xid, "err", err)
			}
		}
	}
}

func (s *Shard) measureFailover(ctx context.Context, f wait.Failover) error {
	ctx, cancel := context.WithTimeout(ctx, diagnosis.TraceWithin)
	defer cancel()
	slot, _, err := s.commits.findCommit(ctx, &shardlog.Finder{Xid: f.Xid})
	if err != nil || slot == 0 {
		return err
	}
	batch, err := s.group.Read(slot, 1)
	if err != nil {
		return err
	}
	e, p, err := shardlog.Title(batch[0])
	if err != nil {
		return err
	}
	parts := f.Parts(p.Header.CommitTime)
	committed := parts[0].From
	waited := f.Answered.Sub(committed)
	s.set.waits.seconds.Observe(waited.Seconds())
	commit := s.commits.traced(e.Incarnation, slot, e.Term, p.Header)
	traced := s.set.tracer.Sampled(commit) || s.set.tracer.AdmitSlow(commit, waited, time.Now())
	s.commits.recent.Answered(slot, committed, f.Answered, recent.ExplanationOf(parts, traced))
	if traced {
		s.set.tracer.Waited(commit, tracing.Wait{Parts: parts})
	}
	return nil
}

// commitSpans is a confirmed commit whose spans are still to be made.
type commitSpans struct {
	shard  *Shard
	commit tracing.Commit
	wait   tracing.Wait
}

// These limits bound the queues of commits without spans. When a queue is full, further commits get no spans. A
// commit that finds the queue of slow quorums full gets its spans without the name of the slow region.
const (
	spansMax       = 4096
	failoversMax   = 1024
	slowQuorumsMax = 8
)

// quorumToldWithin bounds how long the spans of a commit wait for the times of the other regions.
const quorumToldWithin = 2 * time.Second

func (cm *Commits) traced(inc paxosgroup.Incarnation, slot paxosgroup.Slot, term paxosgroup.Ballot, h entry.Header) tracing.Commit {
	return tracing.Commit{
		Incarnation: uint64(inc), EndLSN: h.EndLSN, Client: h.Trace,
		Xid: h.Xid, Database: h.Database, Rows: h.Changes, Bytes: h.BodyBytes,
		Shard: cm.shard.name, Group: uint32(cm.shard.groupID), Slot: uint64(slot), BallotCounter: term.Counter, BallotReplica: uint32(term.Replica),
	}
}

// queueSpans has the spans of a confirmed commit made. It never blocks.
func (cm *Commits) queueSpans(commit tracing.Commit, w tracing.Wait) {
	spans := commitSpans{cm.shard, commit, w}
	if took := w.Parts.Took(wait.Quorum); took >= tracing.Slow || took >= tracing.Slow/2 && w.Parts.Main().Cause == wait.Quorum {
		select {
		case cm.shard.set.slowQuorums <- spans:
			return
		default:
		}
	}
	select {
	case cm.shard.set.spans <- spans:
	default:
	}
}

// explainQuorums makes the spans of commits that have waited long for their quorum, until ctx ends. It asks the other
// regions for their times, because the leader cannot tell a slow network from a slow disk.
func (set *Set) explainQuorums(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case c := <-set.slowQuorums:
			asking, cancel := context.WithTimeout(ctx, quorumToldWithin)
			passages := c.shard.commits.Passages(asking, c.shard.commits.passage(paxosgroup.Slot(c.commit.Slot)), c.commit.Slot)
			cancel()
			if last, found := diagnosis.LastOfQuorum(set.cfg.Region, passages, c.shard.group.Status().Membership); found {
				c.wait.Parts = c.wait.Parts.Blame(last)
			}
			set.tracer.Waited(c.commit, c.wait)
		}
	}
}

// acceptedEntry is an entry that this region accepted, with the time.
type acceptedEntry struct {
	shard                      *Shard
	entry                      paxosgroup.SlotEntry
	stepped, appended, flushed time.Time
}

// NoteAccepted notes the times of an entry that this region accepted and flushed, and
// queues its spans. The runner calls it on the log's goroutine.
func (set *Set) NoteAccepted(group paxosgroup.GroupID, e paxosgroup.SlotEntry, stepped, appended, flushed time.Time) {
	i := 0
	running := *set.forEngine.Load()
	for i < len(running) && running[i].groupID != group {
		i++
	}
	if e.Entry.Kind != paxosgroup.KindData || i == len(running) {
		return
	}
	s := running[i]
	s.commits.recent.Accepted(e, stepped, flushed)
	if s.set.tracer == nil {
		return
	}
	select {
	case s.set.accepted <- acceptedEntry{s, e, stepped, appended, flushed}:
	default:
	}
}

// makeSpans makes the spans of queued commits until ctx ends.
func (set *Set) makeSpans(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case a := <-set.accepted:
			p, err := entry.Decode(a.entry.Entry.Payload)
			if err != nil || p.Type != entry.TypeTransaction && p.Type != entry.TypeCommit {
				continue
			}
			c := a.shard.commits.traced(a.entry.Entry.Incarnation, a.entry.Slot, a.entry.Entry.Term, p.Header)
			c.Own = a.entry.Entry.Region == a.shard.cfg.Region
			set.tracer.Accepted(c, a.stepped, tracing.Interval{Start: a.appended, End: a.flushed})
		case c := <-set.spans:
			set.tracer.Waited(c.commit, c.wait)
		}
	}
}

// traceApply notes when a batch was committed by replay, and makes its spans.
func (cm *Commits) traceApply(work []replay.Transaction, incarnations []paxosgroup.Incarnation, begun, done time.Time) {
	for i, tx := range work {
		if tx.Payload.Type == entry.TypeMarks || tx.Payload.Type == entry.TypePlacement {
			continue
		}
		cm.recent.Applied(paxosgroup.Slot(tx.Slot), incarnations[i], tx.Payload.Header, done)
		cm.shard.set.tracer.Applied(cm.traced(incarnations[i], paxosgroup.Slot(tx.Slot), paxosgroup.Ballot{}, tx.Payload.Header),
			tracing.Interval{Start: begun, End: done})
	}
}

// TraceContext returns the trace context of an entry that is a commit, for consumers of the log.
func (cm *Commits) TraceContext(e *shardlog.Entry) entry.Trace {
	return cm.shard.set.tracer.Context(cm.traced(e.Entry.Incarnation, e.Slot, e.Entry.Term, e.Payload.Header))
}
