package replay

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/entry"
	"quorate/replication/indexmemory"
)

// Transaction is the effect of one slot.
type Transaction struct {
	Slot       uint64
	CommitTime time.Time     // when it committed in its own region; zero: as the payload says
	Payload    entry.Payload // zero: a slot that changes nothing
	// Fragments yields the bodies that preceded a Commit, in order. It may be called
	// more than once, and the body passed to yield may be reused after yield returns.
	Fragments func(yield func(body []byte) error) error
	// Begun is the session that has been given the first of these bodies, and Rest has the remaining bodies. Begun is
	// nil if no session has any. A transaction with Begun is the only one of its batch.
	Begun *Running
	Rest  []Body
}

// Apply applies the batch as one PostgreSQL transaction, and returns when that is
// committed and visible. The slots must ascend and be above Applied. If other sessions'
// locks are in the way, it retries with a new connection until the context ends. After
// any error the session is closed, and the outcome is the Progress of a new session;
// after a *ConflictError this session can be reopened.
func (s *Session) Apply(ctx context.Context, batch []Transaction) error {
	return s.apply(ctx, batch, false)
}

// ForceProgress is Apply, but advances the progress to the last slot even if the batch
// writes nothing. That costs a commit record.
func (s *Session) ForceProgress(ctx context.Context, batch []Transaction) error {
	return s.apply(ctx, batch, true)
}

func (s *Session) apply(ctx context.Context, batch []Transaction, force bool) (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer func() { s.ended = s.ended || err != nil }()
	if s.closed() {
		return ErrClosed
	}
	if len(batch) == 0 {
		return nil
	}
	at := s.applied.Load()
	for i := range batch {
		if batch[i].Slot <= at {
			panic(fmt.Sprintf("replay: slot %d handed over after slot %d", batch[i].Slot, at))
		}
		at = batch[i].Slot
	}
	if !batch[0].Begun.Ended() {
		committed, err := s.adopt(ctx, &batch[0])
		if err != nil {
			return fmt.Errorf("replay slot %d: %w", at, err)
		}
		if committed {
			s.progress.Store(at)
			s.applied.Store(at)
			return nil
		}
	}
	if batch[0].Payload.MayHaveCommands() { // such a transaction has a batch of its own
		defer s.running.schema.Add(1)
	}
	stopWatching := s.watchBlockers(ctx)
	defer stopWatching()
	s.fallbacks.beginBatch()
	s.fallbacks.hiddenIndexes = s.cfg.Builder.HasIndexes()
	for attempt, losses := 0, 0; ; attempt++ {
		wrote, err := s.attempt(ctx, batch, force)
		if s.lost(ctx, err) && losses < lossesMax {
			losses++
			if wrote, err = s.committedBeforeLoss(ctx, at); err != nil {
				return fmt.Errorf("replay slots %d to %d: %w", batch[0].Slot, at, err)
			}
			if !wrote {
				continue
			}
		}
		if err == nil {
			if wrote {
				s.progress.Store(at)
			}
			s.applied.Store(at)
			if !force {
				s.follows.Store(true)
			}
			return s.beginBuilds(ctx)
		}
		switch unfinished, awaits := errors.AsType[*unfinishedBuild](err); {
		case ctx.Err() != nil:
			return fmt.Errorf("replay slots %d to %d: %w", batch[0].Slot, at, err)
		case awaits:
			if err := s.awaitBuild(ctx, unfinished.token); err != nil {
				return fmt.Errorf("replay slots %d to %d: %w", batch[0].Slot, at, err)
			}
		case isLockConflict(err):
			s.retries.Add(1)
			s.cfg.Logger.Info("replay is waiting for a lock, retrying", "slot", batch[0].Slot, "attempt", attempt+1, "err", err)
			if err := s.pause(ctx, attempt); err != nil {
				return fmt.Errorf("replay slots %d to %d: %w", batch[0].Slot, at, err)
			}
		case indexmemory.Lacks(err):
			if err := s.raiseIndexMemory(err, batch[0].Slot); err != nil {
				return fmt.Errorf("replay slots %d to %d: %w", batch[0].Slot, at, err)
			}
		case !s.fallBack(ctx, err, batch[0].Slot):
			return fmt.Errorf("replay slots %d to %d: %w", batch[0].Slot, at, err)
		}
		if err := s.reconnect(ctx); err != nil {
			return fmt.Errorf("replay slots %d to %d: %w", batch[0].Slot, at, err)
		}
	}
}

// fallBack reports whether a batch that failed with err may succeed in another way, which the
// next attempt then takes.
func (s *Session) fallBack(ctx context.Context, err error, slot uint64) bool {
	r := refusalOf(err)
	f := s.fallbacks.enableNext(r)
	if f == nil {
		return false
	}
	s.retries.Add(1)
	if f.message != "" {
		attrs := []any{"err", err}
		if f.attrs != nil {
			attrs = f.attrs(r)
		}
		s.cfg.Logger.With("slot", slot).Log(ctx, f.level, f.message, attrs...)
	}
	return true
}

// reconnect opens a new connection after one in which nothing was committed.
func (s *Session) reconnect(ctx context.Context) error {
	progress, err := s.standAgain(ctx)
	if err != nil {
		return err
	}
	return s.standsWhereItWas(progress)
}

// standsWhereItWas checks the progress that a new connection has read, and closes the connection if the progress is unexpected.
func (s *Session) standsWhereItWas(progress uint64) error {
	// From PostgreSQL 16 on a rollback moves the origin to the position that the session has last set.
	// That is a slot which was applied and wrote nothing.
	if progress > s.progress.Load() && progress <= s.applied.Load() {
		s.progress.Store(progress)
	}
	if want := s.progress.Load(); progress != want {
		s.drop()
		return fmt.Errorf("position %q is slot %d, not %d: another session has moved it", s.cfg.Origin, progress, want)
	}
	return nil
}

// Reopen reopens a session that was closed by a *ConflictError, or as OutOfLocks. Nothing of that batch
// was applied, and it may be passed to Apply again.
func (s *Session) Reopen(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.reconnect(ctx); err != nil {
		return fmt.Errorf("replay: %w", err)
	}
	s.ended = false
	return nil
}

// pause gives the sessions that queued behind our lock request a turn.
func (s *Session) pause(ctx context.Context, attempt int) error {
	if s.promoting.Load() {
		return nil
	}
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(min(time.Second, 20*time.Millisecond<<min(attempt, 10))):
		return nil
	}
}

// attempt applies the batch once, and closes the connection after an error. It reports
// whether the batch wrote anything.
func (s *Session) attempt(ctx context.Context, batch []Transaction, force bool) (bool, error) {
	endTurn, err := s.awaitIndexMemory(ctx)
	if err != nil {
		s.drop()
		return false, err
	}
	defer endTurn()
	if err := s.begin(ctx, batch); err != nil {
		return false, err
	}
	defer s.end()
	if err := s.renew(ctx, batch); err != nil {
		return false, err
	}
	wrote, err := s.try(ctx, batch, force)
	if err != nil {
		s.drop()
	}
	return wrote, err
}

func (s *Session) try(ctx context.Context, batch []Transaction, force bool) (bool, error) {
	// While this region led, its clients may have changed the tables.
	if s.plans.full() || s.fallbacks.plansOutdated || !force && !s.follows.Load() && len(s.plans.targets) > 0 {
		s.fallbacks.plansOutdated = false
		if err := s.forgetPlans(ctx); err != nil {
			return false, err
		}
	}
	a := &applier{s: s, ctx: ctx, rowByRow: s.fallbacks.rowByRow, pl: pipeline{ctx: ctx, conn: s.conn.PgConn(), plans: s.plans}}
	defer a.pl.copied() // after an error
	a.unpublishing.wanted = s.cfg.Publication != "" && isLarge(batch) && s.cfg.MayUnpublish()
	a.prefetching.allowed = true
	defer a.settlePrefetch() // after an error
	for _, t := range s.plans.targets {
		t.run.reset() // nothing of an earlier batch may be left
		t.judged, t.changed = false, false
	}
	if err := a.pl.query("BEGIN", nil, expectation{anyRows: true}); err != nil {
		return false, err
	}
	if err := a.enter(); err != nil {
		return false, err
	}
	if err := a.useIndexMemory(); err != nil {
		return false, err
	}
	s.announced = nil
	if !force && !s.follows.Load() { // a leader forces its progress too
		if err := a.hideUnfinished(); err != nil {
			return false, err
		}
	}
	if err := a.withoutBuilds(); err != nil {
		return false, err
	}
	if len(s.fallbacks.idle) > 0 {
		if err := a.pl.drain(); err != nil {
			return false, err
		}
		for _, index := range s.fallbacks.idle {
			if err := a.makeIdle(index); err != nil {
				return false, err
			}
		}
	}
	for i := range batch {
		if err := a.transaction(&batch[i]); err != nil {
			return false, err
		}
	}
	if err := a.finish(); err != nil {
		return false, err
	}
	if err := s.noteCommits(ctx, s.conn, batch, a.snapshotSlots); err != nil {
		return false, err
	}
	if a.changedSchema {
		defer s.abandonSchemaChanges(nil) // abandon the schema changes that have begun during this batch
	}
	return s.commit(ctx, &batch[len(batch)-1], force)
}

// finish does all that precedes the position and the COMMIT.
func (a *applier) finish() error {
	if err := a.sendHeld(); err != nil {
		return err
	}
	// Set the position only after all answers have arrived and are as expected, because
	// it is a session variable.
	if err := a.pl.drain(); err != nil {
		return err
	}
	a.settlePrefetch()
	return a.publishAgain()
}

func (s *Session) commit(ctx context.Context, last *Transaction, force bool) (bool, error) {
	at := last.CommitTime
	if at.IsZero() {
		at = last.Payload.Header.CommitTime
	}
	if at.IsZero() {
		at = time.Now()
	}
	sql, params := s.moving(last.Slot, at, force)
	move, err := prepareStanding(ctx, s.conn, sql)
	if err != nil {
		return false, fmt.Errorf("commit: %w", err)
	}
	p := s.conn.PgConn().StartPipeline(ctx)
	p.SendQueryPrepared(move, params, nil, nil)
	p.SendQueryParams("COMMIT", nil, nil, nil, nil)
	if err := p.Sync(); err != nil {
		return false, fmt.Errorf("commit: %w", err)
	}
	var wrote bool
	for i := range 2 {
		result, err := p.GetResults()
		if err != nil {
			return false, fmt.Errorf("commit: %w", err)
		}
		rr, ok := result.(*pgconn.ResultReader)
		if !ok {
			return false, fmt.Errorf("commit: answer of type %T from the server", result)
		}
		read := rr.Read()
		if read.Err != nil {
			return false, fmt.Errorf("commit: %w", read.Err)
		}
		switch {
		case i == 0 && len(read.Rows) == 1:
			wrote = read.Rows[0][1] != nil
		case i == 1 && read.CommandTag.String() == "COMMIT":
		default:
			return false, fmt.Errorf("commit: the server answered %q", read.CommandTag)
		}
	}
	if err := p.Close(); err != nil {
		return false, fmt.Errorf("commit: %w", err)
	}
	return wrote, nil
}

// applier applies one batch in one transaction.
type applier struct {
	s        *Session
	ctx      context.Context
	pl       pipeline
	rowByRow bool
	slot     uint64
	dirty    []*target // tables with an unsent run, in the order of their first change
	marks    []entry.Mark
	stored   map[sequenceName]farthest
	params   [][]byte
	key      []byte
	buf      []byte
	copied   [2][]byte // two buffers of rows for COPY: the one before last, which can be reused, and the last
	arena    []byte    // values of runs that must outlive their body
	volatile bool      // bodies are reused
	large    bool      // the present row is too large for a run
	set      []int
	nulls    []int
	row      []entry.Value
	lifts    lifts
	touched  *touched // the rows that a Repair restores; nil in ordinary replay

	ordering      ordering
	prefetching   prefetching
	unpublishing  unpublishing
	admit         func(*entry.Change) error // in a Running, checks every change that is not a row; otherwise nil
	guessed       *guessed                  // in a Running; nil if the last change was no guess
	changedSchema bool                      // this batch has changed the schema
	lockLists     int                       // how many lists of locks this batch has read: see lockListsMax
	snapshotSlots []uint64                  // the slots of this batch that have the leader's snapshot

	tx      *Transaction
	bodies  int           // number of bodies of tx begun so far
	changes int           // changes in the current body
	begun   *entry.Reader // reader as it was before the current body
	awaited awaited
	waiting waitingRows
	misfits misfits
	bare    *bare // the relation being filled
}

func (a *applier) transaction(t *Transaction) error {
	a.slot = t.Slot
	a.tx, a.bodies, a.begun, a.awaited, a.waiting = t, 0, nil, awaited{}, waitingRows{}
	r := a.s.reader
	r.Reset()
	if t.Payload.Type.IsRecord() || t.Payload.Type.IsRunning() {
		return nil
	}
	switch t.Payload.Type {
	case 0, entry.TypeFragment: // a fragment changes nothing before its commit
		return nil
	case entry.TypeMarks:
		a.noteMarks(t.Payload.Marks)
		return nil
	case entry.TypePlacement:
		return a.place(t.Payload.Placement)
	case entry.TypeTransaction:
		if err := a.body(t.Payload.Body); err != nil {
			return a.at(err)
		}
	case entry.TypeCommit:
		if t.Fragments == nil {
			return a.at(errors.New("a commit of fragments without its fragments"))
		}
		if err := a.fragments(t); err != nil {
			return a.at(err)
		}
	default:
		return a.at(fmt.Errorf("payload of unknown type %d", t.Payload.Type))
	}
	if err := r.Finish(); err != nil {
		return a.at(err)
	}
	if err := a.release(); err != nil {
		return a.at(err)
	}
	if err := a.unmet(); err != nil {
		return err
	}
	return a.refuseMisfits()
}

// at adds to an error the slot in which it occurred or was noticed: answers arrive
// later.
func (a *applier) at(err error) error {
	if conflict, ok := errors.AsType[*ConflictError](err); ok {
		if conflict.Slot == 0 {
			conflict.Slot = a.slot
		}
		return err
	}
	return fmt.Errorf("at slot %d: %w", a.slot, err)
}

func (a *applier) fragments(t *Transaction) error {
	a.volatile = true
	defer func() { a.volatile = false }()
	var count uint32
	var sum uint32
	var size uint64
	err := t.Fragments(func(body []byte) error {
		count++
		sum = entry.Checksum(sum, body)
		size += uint64(len(body))
		return a.body(body)
	})
	if err != nil {
		return err
	}
	if h := &t.Payload.Header; count != t.Payload.Fragment || sum != h.Checksum || size != h.BodyBytes {
		return fmt.Errorf("%d fragments of %d bytes with checksum %08x, the commit names %d of %d bytes with %08x",
			count, size, sum, t.Payload.Fragment, h.BodyBytes, h.Checksum)
	}
	return nil
}

func (a *applier) body(body []byte) error {
	r := a.s.reader
	a.bodies++
	a.changes = 0
	if a.bodies > 1 {
		a.begun = r.Clone()
	}
	r.Feed(body)
	for {
		c, ok, err := r.Next()
		if err != nil {
			return err
		}
		if !ok {
			return nil
		}
		a.changes++
		if a.admit != nil && c.Relation == nil {
			if err := a.admit(&c); err != nil {
				return err
			}
		}
		if a.guessed != nil {
			if done, err := a.judgeGuess(&c); err != nil {
				return err
			} else if done {
				continue
			}
		}
		if err := a.accept(&c); err != nil {
			return err
		}
	}
}

// run returns the run for op of p's table. It first sends the current run if op does
// not fit it.
func (a *applier) run(p *plan, op entry.Op) (*run, error) {
	r := &p.target.run
	if r.op == op && r.plan == p {
		return r, nil
	}
	if err := a.sendRun(p.target); err != nil {
		return nil, err
	}
	r.op, r.plan, r.slot = op, p, a.slot
	if r.index == nil {
		r.index = make(map[string]int)
	}
	a.dirty = append(a.dirty, p.target)
	return r, nil
}

// keep makes a value valid until its run is sent.
func (a *applier) keep(v entry.Value, r *run) entry.Value {
	r.bytes += len(v.Data) + 8
	if a.volatile && len(v.Data) > 0 {
		start := len(a.arena)
		a.arena = append(a.arena, v.Data...) // when the arena grows, earlier values stay in the old one
		v.Data = a.arena[start:len(a.arena):len(a.arena)]
	}
	return v
}

// sendFull sends the run of a table when it has reached its limits.
func (a *applier) sendFull(t *target) error {
	switch {
	case len(a.arena) >= 4*runBytesMax, len(a.dirty) == 1 && t.run.full(): // only this empties the arena
		return a.sendRuns()
	case t.run.full():
		return a.sendRun(t)
	}
	return nil
}

// sendRuns sends the runs of all tables.
func (a *applier) sendRuns() error {
	for len(a.dirty) > 0 {
		if err := a.sendRun(a.dirty[0]); err != nil {
			return err
		}
	}
	a.arena = a.arena[:0]
	return nil
}

func (a *applier) sendRun(t *target) error {
	r := &t.run
	if r.op == 0 {
		return nil
	}
	for i, d := range a.dirty {
		if d == t {
			a.dirty = append(a.dirty[:i], a.dirty[i+1:]...)
			break
		}
	}
	defer r.reset()
	p := r.plan
	switch {
	case r.op == merged:
		return a.sendMerged(r)
	case p.whole && r.op == entry.Update:
		return a.sendMixture(r)
	case p.whole && r.op == entry.Delete:
		return a.sendWhole(r)
	case r.op == entry.Update && r.rows >= sortRowsMin:
		r.sortByKey()
	}
	return a.sendPlain(r)
}

// sendPlain sends inserts, or changes of rows that are found by a key.
func (a *applier) sendPlain(r *run) error { return a.sendExpecting(r, r.rows) }

// sendExpecting is sendPlain for a statement that must change the given number of rows.
func (a *applier) sendExpecting(r *run, rows int) error {
	a.prefetchFor(r)
	p, t := r.plan, r.plan.target
	want := expectation{rows: int64(rows), slot: r.slot, plan: p}
	var one func() *statement
	var many func() *statement
	switch r.op {
	case entry.Insert:
		want.want, one, many = "to insert", p.insertStatement, p.insertManyStatement
	case entry.Update:
		want.want, one, many = "to update", p.updateAllStatement, p.updateManyStatement
		if set := r.assigned(); len(set) < len(p.rest) {
			one = func() *statement { return p.updateSomeStatement(set, nil) }
			many = func() *statement { return p.updateSomeOfManyStatement(set) }
		}
	case entry.Delete:
		want.want, one, many = "to delete", p.deleteStatement, p.deleteManyStatement
	}
	if r.op == entry.Insert && r.rows >= copyRowsMin && t.owner == 0 && !p.compares() {
		a.copied[0], a.copied[1] = a.copied[1], r.appendCopy(a.copied[0][:0])
		return a.pl.copyIn(p.copyIn, a.copied[1], want)
	}
	a.params = a.params[:0]
	if r.rows == 1 {
		for i := range r.vals {
			a.params = append(a.params, parameterOf(&r.vals[i]))
		}
		return a.pl.exec(one(), a.params, want)
	}
	if ranges := r.keyRanges(); ranges != nil {
		return a.pl.exec(p.deleteRangesStatement(), ranges, want)
	}
	a.buf = a.buf[:0]
	width := r.width()
	ends := make([]int, width)
	for c := range width {
		a.buf = r.appendArray(a.buf, c)
		ends[c] = len(a.buf)
	}
	start := 0
	for _, end := range ends {
		a.params = append(a.params, a.buf[start:end])
		start = end
	}
	return a.pl.exec(many(), a.params, want)
}

var empty = []byte{}

// parameterOf returns a value as a parameter in text format; nil is NULL.
func parameterOf(v *entry.Value) []byte {
	if v.Kind == entry.Null {
		return nil
	}
	if v.Data == nil {
		return empty
	}
	return v.Data
}
