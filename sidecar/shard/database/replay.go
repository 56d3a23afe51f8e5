package database

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/snapshot"
)

// Replay applies one log to all its databases. Each has a replication origin of its own, and leaves out the entries
// that it has. The first database commits last, so its origin never claims an entry that another one lacks.
type Replay struct {
	set   *Set // nil: the log is not main's
	first *replay.Session
	whole atomic.Uint64 // all databases have the log up to here, and nothing later

	// Only the goroutine that applies uses these.
	failed   []*replay.Session // closed by the last error
	expected []func()          // the list of the databases may have changed: see Set.expect
	made     entry.Database
}

// NewReplay returns the Replay of a log with these further databases. It needs Begin.
func (s *Set) NewReplay() *Replay { return &Replay{set: s} }

// Begin names the first database's session.
func (r *Replay) Begin(first *replay.Session) { r.first = first }

// sessions returns those of all databases.
func (r *Replay) sessions() []*replay.Session {
	all := []*replay.Session{r.first}
	for _, d := range r.set.Further() {
		all = append(all, d.replay)
	}
	return all
}

// AbandonRunning is that of replay.Session for all databases, as are the next methods.
func (r *Replay) AbandonRunning(why string) {
	for _, s := range r.sessions() {
		s.AbandonRunning(why)
	}
}

// AwaitRunning returns when the transactions that were abandoned have ended.
func (r *Replay) AwaitRunning() {
	for _, s := range r.sessions() {
		s.AwaitRunning()
	}
}

// SetPromoting says whether this region is about to lead.
func (r *Replay) SetPromoting(promoting bool) {
	for _, s := range r.sessions() {
		s.SetPromoting(promoting)
	}
}

// EndBuilds ends the index builds beside replay.
func (r *Replay) EndBuilds(ctx context.Context, why string) error {
	return errors.Join(r.first.EndBuilds(ctx, why), each(r.set.Further(), func(d *Database) error { return d.replay.EndBuilds(ctx, why) }))
}

// StandsStill reports whether replay waits for a lock, or runs one long command.
func (r *Replay) StandsStill() bool {
	return slices.ContainsFunc(r.sessions(), (*replay.Session).StandsStill)
}

// Blocker returns a session whose lock holds up replay; nil if there is none.
func (r *Replay) Blocker() (b *replay.Blocker) {
	for _, s := range r.sessions() {
		b = cmp.Or(b, s.Blocker())
	}
	return b
}

// Slowest returns the table that takes the largest part of one database's time.
func (r *Replay) Slowest() (table string, part float64) {
	for _, s := range r.sessions() {
		if t, p := s.Slowest(); p > part {
			table, part = t, p
		}
	}
	return table, part
}

// DiskPart returns the largest part of one database's long batches in which replay waits for pages.
func (r *Replay) DiskPart() (part float64) {
	for _, s := range r.sessions() {
		part = max(part, s.DiskPart())
	}
	return part
}

// Stats returns the sum of the counts. The caller holds the monitor.
func (r *Replay) Stats() replay.Stats {
	var sum replay.Stats
	if r.set != nil {
		sum = r.set.replayed
	}
	for _, s := range r.sessions() {
		sum = sum.Plus(s.Stats())
	}
	return sum
}

// Of returns the session of one database; nil if it is not connected.
func (r *Replay) Of(db entry.Database) *replay.Session {
	if db == 0 {
		return r.first
	}
	if d := r.set.WithID(db); d != nil {
		return d.replay
	}
	return nil
}

// Applied returns the last slot of the last batch that all databases have applied.
func (r *Replay) Applied() uint64 { return max(r.first.Applied(), r.whole.Load()) }

// Beyond reports whether a further database has entries after a slot, from a batch that was interrupted.
func (r *Replay) Beyond(slot uint64) bool {
	return slices.ContainsFunc(r.set.Further(), func(d *Database) bool { return d.replay.Applied() > slot })
}

// Apply is replay.Session.Apply, with one transaction in each database that the batch concerns.
func (r *Replay) Apply(ctx context.Context, batch []replay.Transaction) error {
	r.failed = nil
	own, err := r.applyFurther(ctx, batch)
	if err != nil {
		return err
	}
	if err = r.first.Apply(ctx, own); err != nil {
		r.failed = append(r.failed, r.first)
	} else {
		r.whole.Store(batch[len(batch)-1].Slot)
	}
	if len(r.expected) == 0 || ctx.Err() != nil {
		return err
	}
	if failed := r.reconcile(ctx); failed != nil {
		r.set.fail(errors.New(failed.Error())) // the next connection judges the databases
		<-ctx.Done()
		return ctx.Err()
	}
	return err
}

// applyFurther applies what belongs to further databases, and returns the rest.
func (r *Replay) applyFurther(ctx context.Context, batch []replay.Transaction) (own []replay.Transaction, err error) {
	if !slices.ContainsFunc(batch, func(tx replay.Transaction) bool { return tx.Payload.Header.Database != 0 }) {
		return batch, nil
	}
	var some []*Database
	parts := make(map[entry.Database][]replay.Transaction)
	for _, tx := range batch {
		id := tx.Payload.Header.Database
		if _, seen := parts[id]; !seen && id != 0 {
			d, err := r.set.await(ctx, id)
			if d == nil && ctx.Err() == nil {
				err = &replay.ConflictError{Slot: tx.Slot, Want: "this region to have the entry's database", Err: err}
			}
			if err != nil {
				return nil, err
			}
			some = append(some, d)
		}
		parts[id] = append(parts[id], tx)
	}
	return parts[0], r.inEach(some, func(d *Database) error {
		applied := d.replay.Applied()
		return d.replay.Apply(ctx, slices.DeleteFunc(parts[d.ID], func(tx replay.Transaction) bool { return tx.Slot <= applied }))
	})
}

// inEach is each for a step whose error closes a database's session.
func (r *Replay) inEach(some []*Database, step func(*Database) error) error {
	var noting sync.Mutex
	return each(some, func(d *Database) error {
		err := step(d)
		if err != nil {
			noting.Lock()
			defer noting.Unlock()
			r.failed = append(r.failed, d.replay)
		}
		return err
	})
}

// Reopen is replay.Session.Reopen for the sessions that the last error has closed.
func (r *Replay) Reopen(ctx context.Context) error {
	for ; len(r.failed) > 0; r.failed = r.failed[1:] {
		if err := r.failed[0].Reopen(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Repair is replay.Session.Repair for all databases, with the rows of another region.
func (r *Replay) Repair(ctx context.Context, all replay.Repair, rows *snapshot.Rows) (done replay.Repaired, err error) {
	r.failed = nil
	if r.set.someReleased() || slices.ContainsFunc(all.Undo, func(tx replay.Transaction) bool { return r.Of(tx.Payload.Header.Database) == nil }) {
		return done, &replay.UnfitError{Why: "a database was being dropped, renamed or copied"}
	}
	if r.Beyond(all.Slot) {
		return done, fmt.Errorf("repair: a further database is past slot %d", all.Slot)
	}
	for _, id := range slices.Backward(r.set.IDs()) {
		session, part := r.Of(id), all
		part.Undo = slices.DeleteFunc(slices.Clone(all.Undo), func(tx replay.Transaction) bool { return tx.Payload.Header.Database != id })
		part.Rows = rows.In(id).Copy
		part.Log = func(yield func(*replay.Transaction) error) error {
			return all.Log(func(tx *replay.Transaction) error {
				if tx.Payload.Header.Database != id || tx.Slot <= session.Progress() {
					return nil
				}
				return yield(tx)
			})
		}
		one, err := session.Repair(ctx, part)
		done.Touched, done.Restored, done.Tables = done.Touched+one.Touched, done.Restored+one.Restored, done.Tables+one.Tables
		if err != nil {
			r.failed = append(r.failed, session)
			return done, err
		}
	}
	return done, nil
}

// await returns a database, after it was taken back if it is released; nil if the Set does not have it.
func (s *Set) await(ctx context.Context, id entry.Database) (d *Database, err error) {
	if d = s.WithID(id); d != nil || s == nil {
		return d, nil
	}
	err = s.mu.Await(ctx, func() bool {
		d = s.WithID(id)
		return d != nil || !s.isReleased(id)
	})
	if d == nil && err == nil {
		err = fmt.Errorf("it has no database %s", id)
	}
	return d, err
}

func (s *Set) someReleased() bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return !s.Complete()
}

// Complete reports whether all further databases are connected. The caller holds the monitor.
func (s *Set) Complete() bool {
	return !slices.ContainsFunc(s.Records(), func(d catalog.Database) bool { return d.Released || s.WithID(d.ID) == nil })
}
