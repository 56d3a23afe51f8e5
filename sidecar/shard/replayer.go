package shard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/ahead"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/sidecar/cluster"
	"quorate/sidecar/shard/monitor"
	"quorate/sidecar/shard/pacing"
	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/replaystop"
)

// RunReplay applies the entries of other regions in log order. Entries that need no applying are only counted:
// this incarnation's own, which the database has already, and no-ops, void entries, openings, configurations and
// fragments, which write nothing.
func (se *Session) RunReplay(ctx context.Context) error {
	r := replayer{session: se, shard: se.shard, mu: se.mu, cpus: se.set.cpus, pacer: pacing.New(se.set.pacing), runs: make(map[uint64]*runAhead)}
	defer r.useAllCPUs(false)
	defer func() { r.takeAhead() }()
	se.mu.Lock()
	r.next = se.role.applied + 1
	se.mu.Unlock()
	for {
		err := r.batch(ctx)
		if errors.Is(err, errMoved) {
			r.work, r.incarnations = nil, nil
			clear(r.runs)
			se.mu.Lock()
			r.next = se.role.applied + 1
			se.mu.Unlock()
			continue
		}
		if err != nil {
			return endOf(ctx, err)
		}
	}
}

// fullBatchesMax is how many shards apply batches of the full size at a time, and read their next ones meanwhile.
// More shards share that memory.
const fullBatchesMax = 2

// replayer is replay's position in the log.
type replayer struct {
	session      *Session
	shard        *Shard
	mu           *monitor.Monitor
	next         paxosgroup.Slot // the first slot not read yet
	cpus         CPUs
	pacer        *pacing.Pacer
	release      func()    // ends the use of all CPUs; nil without a backlog
	ahead        chan part // delivers the next batch, which is read ahead; nil without a backlog
	work         []replay.Transaction
	incarnations []paxosgroup.Incarnation // the incarnation of each transaction in work
	runs         map[uint64]*runAhead     // by attempt
}

// batch waits for entries and applies as many as fit into one batch.
func (r *replayer) batch(ctx context.Context) error {
	if err := r.mu.Await(ctx, func() bool { return r.shard.view.learned >= r.next }); err != nil {
		return err
	}
	if err := r.rest(ctx, r.pacer.Rest(time.Now())); err != nil {
		return err
	}
	r.mu.Lock()
	learned := r.shard.view.learned // what is chosen above it has not been judged yet
	r.mu.Unlock()
	batches := &r.session.set.batches
	batches.Add(1)
	defer batches.Add(-1)
	begun := time.Now()
	batch := r.takeAhead()
	if batch.from != r.next {
		batch = r.read(r.next, learned, r.pacer.Entries())
	}
	if batch.err != nil {
		return fmt.Errorf("replay: read slot %d: %w", r.next, batch.err)
	}
	r.mu.Lock()
	r.shard.role.catchUp.Begin(begun, uint64(len(batch.steps)))
	r.mu.Unlock()
	// Pieces are no backlog. The server must decode them as they are applied, or a promotion would wait for that.
	if until := r.pacer.Begin(begun, batch.bytes-batch.pieceBytes); !until.IsZero() {
		r.postponeCapture(until)
	}
	r.useAllCPUs(r.pacer.Backlog())
	next := r.next + paxosgroup.Slot(len(batch.steps))
	if r.pacer.Backlog() && next <= learned && batches.Load() <= fullBatchesMax {
		r.readAhead(next, learned)
	}
	r.work = slices.Grow(r.work, len(batch.steps))
	r.incarnations = slices.Grow(r.incarnations, len(batch.steps))
	for _, s := range batch.steps {
		if err := r.add(ctx, s); err != nil {
			return err
		}
	}
	if err := r.flush(ctx); err != nil {
		return err
	}
	r.next = next
	ended := time.Now()
	r.pacer.End(ended, len(batch.steps), next <= learned, r.cpus.Busy())
	if r.pacer.Backlog() && next > learned {
		r.postponeCapture(time.Time{})
	}
	r.mu.Lock()
	r.shard.role.catchUp.Applied(ended, uint64(len(batch.steps)), ended.Sub(begun))
	r.mu.Unlock()
	r.reached(next - 1)
	return nil
}

// rest waits until the next batch is due. It ends at once when something waits for what has
// not been applied, such as a read or the opening of this region's term. There is no rest
// where COMMITs of other regions wait for this one.
func (r *replayer) rest(ctx context.Context, wait time.Duration) error {
	if wait <= 0 || slices.Contains(r.shard.cfg.Current().RemoteApplyRegions, r.shard.cfg.Region) {
		return nil
	}
	due, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	_ = r.mu.Await(due, func() bool { return r.shard.role.applied < max(r.shard.role.asked, r.shard.view.term.slot) }) // the timeout is no error
	return ctx.Err()
}

// part is a part of the log.
type part struct {
	from       paxosgroup.Slot
	steps      []step
	bytes      int // the size of the payloads
	pieceBytes int // the part of bytes that is in pieces of running transactions
	err        error
}

// step is what replay does for an entry.
type step struct {
	paxosgroup.Delivered
	tx      *replay.Transaction // nil if nothing
	alone   bool                // in a batch of its own
	running bool                // a piece of another region's running transaction, or the end of such pieces
}

// read reads the next batch, up to the slot learned.
func (r *replayer) read(from, learned paxosgroup.Slot, entries int) part {
	p := part{from: from}
	most := int(int64(r.shard.cfg.Replay.BatchBytesMax) * fullBatchesMax / max(fullBatchesMax, r.session.set.batches.Load()))
	for next := from; p.err == nil && next <= learned && p.bytes < most && len(p.steps) < entries; {
		var more []paxosgroup.Delivered
		more, p.err = r.shard.group.Read(next, most-p.bytes)
		if n := min(int(learned-next+1), entries-len(p.steps)); len(more) > n {
			more = more[:n]
		}
		p.steps = slices.Grow(p.steps, len(more))
		for _, d := range more {
			p.bytes += len(d.Entry.Payload)
			tx, err := r.session.transaction(d)
			if err != nil {
				p.err = err
				break
			}
			running := tx == nil && d.Entry.Kind == paxosgroup.KindData && entry.TypeOf(d.Entry.Payload).IsRunning()
			if running {
				p.pieceBytes += len(d.Entry.Payload)
			}
			running = running && d.Entry.Incarnation != r.shard.database.Incarnation()
			p.steps = append(p.steps, step{d, tx, tx != nil && shardlog.NeedsOwnBatch(tx), running})
		}
		next += paxosgroup.Slot(len(more))
	}
	return p
}

// readAhead reads a batch while the one before is applied.
func (r *replayer) readAhead(from, learned paxosgroup.Slot) {
	ahead := make(chan part, 1)
	r.ahead = ahead
	entries := r.pacer.Entries()
	go func() { ahead <- r.read(from, learned, entries) }()
}

// takeAhead waits for the batch that readAhead reads. If none is being read, it returns a part that begins at slot
// 0, which no log has.
func (r *replayer) takeAhead() (p part) {
	if r.ahead != nil {
		p = <-r.ahead
		r.ahead = nil
	}
	return p
}

// postponeCapture leaves the stream from this region's server unread until a time.
func (r *replayer) postponeCapture(until time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.shard.database.PostponeCapture(until)
}

// useAllCPUs is on for a whole backlog, because each change of the number of CPUs stops the process for a moment.
func (r *replayer) useAllCPUs(on bool) {
	switch {
	case on && r.release == nil:
		r.release = r.cpus.UseAll()
	case !on && r.release != nil:
		r.release()
		r.release = nil
	}
}

// reached announces that everything up to a slot is applied.
func (r *replayer) reached(slot paxosgroup.Slot) {
	r.mu.Lock()
	r.shard.role.applied = slot
	r.mu.Notify()
	r.mu.Unlock()
	r.shard.group.SetApplied(slot)
}

// add appends an entry to the batch, or applies it by itself.
func (r *replayer) add(ctx context.Context, s step) error {
	if err := r.workAhead(ctx, &s); err != nil {
		return err
	}
	if err := r.awaitOther(ctx, s.Delivered); err != nil {
		return err
	}
	if err := r.endBuilds(ctx, s); err != nil {
		return err
	}
	if s.tx == nil {
		return nil
	}
	if s.alone {
		if err := r.flush(ctx); err != nil {
			return err
		}
	}
	r.work = append(r.work, *s.tx)
	r.incarnations = append(r.incarnations, s.Entry.Incarnation)
	if s.alone {
		return r.flush(ctx)
	}
	return nil
}

// awaitOther waits at the entries that continue what another log has ordered, until that log is applied as far as
// the entry says. The slot was effective before the entry was proposed, so no two logs wait for each other.
func (r *replayer) awaitOther(ctx context.Context, d paxosgroup.Delivered) error {
	if d.Verdict != paxosgroup.Effective || d.Entry.Kind != paxosgroup.KindData || !entry.IsPlacement(d.Entry.Payload) {
		return nil
	}
	p, err := entry.Decode(d.Entry.Payload)
	if err != nil {
		return fmt.Errorf("slot %d: %w", d.Slot, err)
	}
	switch {
	case p.Placement.After == 0:
		return nil
	case p.Placement.Step.MovesShard():
	case d.Entry.Incarnation == r.shard.database.Incarnation(): // this database had all that its commits need
		return nil
	default:
		return r.awaitMain(ctx, d.Slot, p.Placement)
	}
	if err := r.flush(ctx); err != nil {
		return err
	}
	r.reached(d.Slot - 1) // the other log may wait for this slot
	return r.mu.Await(ctx, func() bool {
		set := r.shard.set
		return set.Directory().MayApply(r.shard, set.named(p.Placement.Shard), p.Placement)
	})
}

// flush applies the batch. If the database refuses it, flush retries until the session
// ends, because someone may fix the cause. A batch that needs too many locks is applied in parts.
func (r *replayer) flush(ctx context.Context) error {
	for most := len(r.work); len(r.work) > 0; {
		if err := r.mu.Await(ctx, func() bool { return r.shard.role.settled && !r.shard.stops.halt.replaced }); err != nil {
			return err
		}
		n := min(most, len(r.work))
		err := r.session.apply(ctx, r.work[:n], r.incarnations[:n])
		if err != nil {
			r.session.replays.AbandonRunning("replay has to wait")
		}
		switch {
		case errors.Is(err, ErrNotSettled):
			continue
		case errors.Is(err, errHeld):
			if err := r.shard.awaitRelease(ctx); err != nil {
				return err
			}
			continue
		case errors.Is(err, errTooManyLocks):
			most = n / 2
			continue
		case err == nil && n < len(r.work):
			r.work, r.incarnations = r.work[n:], r.incarnations[n:]
			continue
		case err == nil:
			r.work, r.incarnations = nil, nil
			return nil
		case !replaystop.Refused(err) || ctx.Err() != nil:
			return err
		}
		select {
		case <-time.After(r.shard.stops.retryIn()):
		case asked := <-r.session.repairs:
			err := r.repair(ctx)
			asked.done <- err
			if err == nil {
				return errMoved
			}
		case <-ctx.Done():
			return ctx.Err()
		}
		r.leaveOut()
	}
	return nil
}

// leaveOut removes the entries that an operator had skipped.
func (r *replayer) leaveOut() {
	for i, v := range slices.Backward(r.work) {
		if r.shard.set.stoppages.Skips(r.shard.database.Incarnation(), r.shard.stops.StopKey(), paxosgroup.Slot(v.Slot)) {
			r.work = slices.Delete(r.work, i, i+1)
			r.incarnations = slices.Delete(r.incarnations, i, i+1)
		}
	}
}

// errTooManyLocks says that a batch of several transactions has filled the lock table, and was rolled back.
var errTooManyLocks = errors.New("the batch needs too many locks")

// apply commits a batch to the database.
func (se *Session) apply(ctx context.Context, work []replay.Transaction, incarnations []paxosgroup.Incarnation) error {
	begun := time.Now()
	if err := se.shard.LockApplying(ctx); err != nil {
		return err
	}
	defer se.shard.UnlockApplying()
	se.mu.Lock()
	settled, holds := se.role.settled && !se.shard.stops.halt.replaced, se.shard.holdsSchemaChanges()
	halt := se.shard.stops.halt
	se.role.applying = paxosgroup.Slot(work[len(work)-1].Slot)
	se.mu.Unlock()
	if !settled {
		// This region was promoted in the meantime: in its own term there is nothing to
		// apply from others, unless the term is over already.
		return fmt.Errorf("replay slot %d: %w", work[0].Slot, ErrNotSettled)
	}
	if halt.ImageRoles && halt.missingRole != nil {
		se.shard.stops.stopAt(halt.missingRole, paxosgroup.Slot(work[0].Slot)) // seeding waits for a second attempt
		return halt.missingRole
	}
	if holds && slices.ContainsFunc(work, changesSchema) {
		return errHeld
	}
	if err := se.replays.Apply(ctx, work); err != nil {
		if ctx.Err() != nil {
			return err
		}
		if replay.OutOfLocks(err) && len(work) > 1 {
			se.log.Info("a batch of replay has filled the lock table, applying it in parts", "slot", work[0].Slot, "transactions", len(work))
			return cmp.Or(se.replays.Reopen(ctx), errTooManyLocks)
		}
		se.shard.stops.stopAt(err, paxosgroup.Slot(work[0].Slot))
		if replaystop.Refused(err) {
			if err := se.replays.Reopen(ctx); err != nil {
				return err
			}
		}
		return fmt.Errorf("replay: %w", err)
	}
	se.shard.stops.goesOn(paxosgroup.Slot(work[0].Slot))
	se.shard.commits.traceApply(work, incarnations, begun, time.Now())
	se.set.metrics.applied.Add(float64(len(work)))
	return nil
}

// transaction returns what replay has to do for an entry in this region; nil if nothing.
func (se *Session) transaction(d paxosgroup.Delivered) (*replay.Transaction, error) {
	if d.Verdict != paxosgroup.Effective || d.Entry.Kind != paxosgroup.KindData || d.Entry.Incarnation == se.database.Incarnation() {
		return nil, nil
	}
	if se.set.stoppages.Skips(se.database.Incarnation(), se.shard.stops.StopKey(), d.Slot) {
		return nil, nil
	}
	tx, err := shardlog.ReplayTransaction(shardlog.SmallReads{Log: se.group}, d, entry.DatabaseOf(d.Entry.Payload))
	if tx == nil || tx.Payload.Type == entry.TypePlacement && !se.shard.IsMain() && !se.openedElsewhere(tx.Payload.Placement) {
		return nil, err
	}
	if fragments := tx.Fragments; fragments != nil {
		commit := tx.Payload
		tx.Fragments = func(yield func(body []byte) error) error {
			err := fragments(se.shard.countFragments(d.Slot, commit, yield))
			if _, lost := errors.AsType[*shardlog.TruncatedError](err); lost { // then only a newer image helps
				return &replay.ConflictError{Slot: uint64(d.Slot), Want: "the log to have all pieces of the transaction", Err: err}
			}
			return err
		}
	}
	return tx, nil
}

// endBuilds ends the index builds beside replay at an entry after which this region may take writes to
// their tables: a hidden unique index could refuse a client's row. A promotion and a placement both
// wait until replay has passed that entry.
func (r *replayer) endBuilds(ctx context.Context, s step) error {
	switch {
	case s.Entry.Kind == paxosgroup.KindOpening:
		return r.session.replays.EndBuilds(ctx, "a new term has begun")
	case s.tx != nil && s.tx.Payload.Type == entry.TypePlacement:
		return r.session.replay.EndBuilds(ctx, "a shard is being placed")
	}
	return nil
}

// AwaitsBuild reports whether the leader's CREATE INDEX CONCURRENTLY should wait for other regions.
func (s *Shard) AwaitsBuild(token string) bool {
	st := s.group.Status()
	return s.followers(st).awaitBuild(token, cluster.DatabasesOf(st.Membership)/2)
}

// awaitBuild reports whether fewer voters than needed have built an index, and another one may yet.
func (f followers) awaitBuild(token string, needed int) bool {
	expected := false
	for _, r := range f {
		if !replays(r) || r.Kind != cluster.MemberKind(paxosgroup.Voter) {
			continue
		}
		i := slices.IndexFunc(r.IndexBuilds, func(b admin.IndexBuild) bool { return b.Token == token })
		switch {
		case i < 0 || r.IndexBuilds[i].State == string(ahead.Building):
			expected = true
		case r.IndexBuilds[i].State == string(ahead.Complete):
			needed--
		}
	}
	return expected && needed > 0
}

// emptyWithin is how long clients' locks may keep unlogged tables from being emptied. Their
// COMMIT may be waiting for the same step, because nothing is confirmed while a shard settles.
const emptyWithin = 2 * time.Second

// EmptyUnlogged empties the unlogged tables of a log that another region has led since this one
// did. It runs before replay goes on. shut reports that it had to shut clients out.
//
// Where a shard changes its log, replay of that entry does the same: see catalog.ReplayUnlogged.
func (se *Session) EmptyUnlogged(ctx context.Context) (shut bool, err error) {
	se.mu.Lock()
	// The database with which a cluster begins keeps its rows: no other region has led.
	due := se.shard.Apart() && !se.shard.NoForeignTermSinceOpen() && !se.view.lastForeign.IsZero()
	var spared []string
	for _, s := range se.set.running[1:] {
		if s.Apart() && s.NoForeignTermSinceOpen() {
			spared = append(spared, s.name)
		}
	}
	se.mu.Unlock()
	if !due {
		return false, nil
	}
	empty := func(within time.Duration) error {
		return se.inEachDatabase(ctx, func(ctx context.Context, _ entry.Database, conn *pgx.Conn) error {
			tables, err := catalog.EmptyUnlogged(ctx, conn, se.shard.name, spared, within)
			if tables > 0 {
				se.log.Info("unlogged tables emptied: another region takes their writes", "tables", tables)
			}
			return err
		})
	}
	if err := empty(emptyWithin); !errors.Is(err, catalog.ErrTableInUse) {
		return false, err
	}
	se.log.Warn("terminating all sessions: a client's lock keeps an unlogged table from being emptied")
	if err := se.conn.BlockClients(ctx, se.shard); err != nil {
		return true, err
	}
	return true, empty(0)
}

// openedElsewhere reports whether another region's entry in the log of a secondary shard begins its writes after
// an unfold or a join. Replay then empties the unlogged tables, which have rows where main is led. Earlier
// versions skipped such entries, so such an entry may be read again after the writes came back.
func (se *Session) openedElsewhere(p *entry.Placement) bool {
	se.mu.Lock()
	defer se.mu.Unlock()
	return (p.Step == entry.Opened || p.Step == entry.Admitted) && se.shard.Apart() && !se.shard.NoForeignTermSinceOpen()
}
