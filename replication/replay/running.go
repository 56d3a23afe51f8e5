package replay

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/tick"
)

// A Running applies one transaction while it still runs on the leader, in a session and an open transaction of its
// own. The leader holds the same locks meanwhile, so the entries in between rarely want them. It only saves time:
// at any doubt it rolls back, and nothing of it is visible unless Apply commits it in the transaction's slot.

const (
	// runningMax bounds the number of Runnings.
	runningMax = 4
	// originsSpare is how many replication origins the Runnings leave to shards and to seeding.
	originsSpare = 4
	// paceStep is how long KeepPace waits for one schema change.
	paceStep = 200 * time.Millisecond
	// endWithin bounds the wait for the end of a Running's session.
	endWithin = 5 * time.Second
)

// Body returns the next part of a transaction's body. It may be called again, and from another goroutine.
type Body func() ([]byte, error)

// Running is a session that applies one transaction ahead of its commit. One goroutine calls its methods. The methods that ask or
// abandon accept a nil receiver.
type Running struct {
	parent          *Session
	session         *Session // only work uses it, until it has closed finished
	number          int      // the number of its origin
	mayChangeSchema func() bool
	cancel          context.CancelCauseFunc
	stopped         <-chan struct{} // closed when it is abandoned, has failed or has committed
	failed          atomic.Bool     // another try would meet the same error
	changesSchema   atomic.Bool     // it has begun a schema change

	mu     sync.Mutex
	bodies []Body
	done   int          // how many of the bodies are applied
	commit *Transaction // no further body follows
	added  chan struct{}
	moved  chan struct{}

	finished chan struct{} // closed when only the position and the COMMIT are missing
}

// runningSet is the part of a Session that knows its Runnings.
type runningSet struct {
	// committing is held while Apply uses the session of a Running that has finished its work, and while that session is ended.
	committing sync.Mutex

	mu      sync.Mutex
	all     []*Running // until their sessions have ended
	ending  sync.WaitGroup
	schema  atomic.Uint64           // counts the batches that may have changed definitions
	awaited atomic.Pointer[Session] // the session that Apply waits for
}

// RunAhead begins to apply a transaction. It returns nil if there are enough such sessions, or with Config.Shared.
// A change of the schema ends it unless mayChangeSchema agrees at that moment.
func (s *Session) RunAhead(ctx context.Context, mayChangeSchema func() bool) *Running {
	set := &s.running
	set.mu.Lock()
	defer set.mu.Unlock()
	if s.cfg.Shared != nil || len(set.all) >= runningMax {
		return nil
	}
	ctx, cancel := context.WithCancelCause(ctx)
	r := &Running{
		parent: s, number: 1, mayChangeSchema: mayChangeSchema, cancel: cancel, stopped: ctx.Done(),
		added: make(chan struct{}, 1), moved: make(chan struct{}, 1), finished: make(chan struct{}),
	}
	for slices.ContainsFunc(set.all, func(other *Running) bool { return other.number == r.number }) {
		r.number++
	}
	cfg := s.cfg
	cfg.Origin, cfg.ApplicationName, cfg.Builder = cfg.Origin+"_ahead"+strconv.Itoa(r.number), cfg.ApplicationName+" ahead", nil
	relations := entry.NewRelationCache()
	r.session = &Session{cfg: cfg, relations: relations, reader: entry.NewReader(relations), admin: s.admin, prefetcher: cfg.newPrefetcher()}
	set.all = append(set.all, r)
	set.ending.Go(func() { r.run(ctx) })
	return r
}

// Add appends a part of the body. All entries before that part's own must have been applied.
func (r *Running) Add(body Body) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.bodies = append(r.bodies, body)
	signal(r.added)
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// KeepPace waits until all parts are applied, or two further parts, so that a session that is behind catches up.
// It does not wait for a long schema change.
func (r *Running) KeepPace(ctx context.Context) {
	r.mu.Lock()
	until := min(len(r.bodies), r.done+2)
	r.mu.Unlock()
	for {
		r.mu.Lock()
		reached := r.done >= until
		r.mu.Unlock()
		if begun := r.session.stepBegun.Load(); reached || begun != nil && time.Since(*begun) >= paceStep {
			return
		}
		select {
		case <-r.moved:
		case <-time.After(paceStep):
		case <-r.stopped:
			return
		case <-ctx.Done():
			return
		}
	}
}

// abandoned is the cause with which a Running is ended from outside.
type abandoned string

func (a abandoned) Error() string { return string(a) }

// Abandon rolls the transaction back, in the background. why is logged, unless it is empty.
func (r *Running) Abandon(why string) {
	if r != nil {
		r.cancel(abandoned(why))
	}
}

// Ended reports whether nothing more is applied.
func (r *Running) Ended() bool {
	if r == nil {
		return true
	}
	select {
	case <-r.stopped:
		return true
	default:
		return false
	}
}

// Failed reports whether the Running has ended for a reason of its own.
func (r *Running) Failed() bool { return r != nil && r.failed.Load() }

// AbandonRunning abandons all transactions that are applied ahead. It may be called at any time.
func (s *Session) AbandonRunning(why string) {
	s.running.mu.Lock()
	defer s.running.mu.Unlock()
	for _, r := range s.running.all {
		r.Abandon(why)
	}
}

// abandonSchemaChanges abandons the Runnings that have begun a schema change, except for one. What a command does,
// such as the names that it chooses, depends on the commands before it, and another command now precedes their
// commits.
func (s *Session) abandonSchemaChanges(except *Running) {
	s.running.mu.Lock()
	defer s.running.mu.Unlock()
	for _, r := range s.running.all {
		if r != except && r.changesSchema.Load() {
			r.Abandon("another transaction has changed the schema meanwhile")
		}
	}
}

// AwaitRunning waits until the sessions that were abandoned have ended, or could not be ended in time. The
// goroutine that calls RunAhead calls it.
func (s *Session) AwaitRunning() { s.running.ending.Wait() }

// yieldTo abandons all Runnings if a session that blocks replay is one of them, or has blocked it for so long that
// it may be waiting for one of them.
func (s *Session) yieldTo(b *Blocker) {
	if b.Application == s.cfg.ApplicationName+" ahead" || time.Since(b.Since) >= standstillAfter {
		s.AbandonRunning("replay waits for a lock")
	}
}

func (r *Running) run(ctx context.Context) {
	err := r.work(ctx)
	if err == nil {
		close(r.finished)
		<-ctx.Done() // Apply has the session until then
		r.parent.running.committing.Lock()
		defer r.parent.running.committing.Unlock()
	} else if ctx.Err() == nil {
		r.failed.Store(!isLockConflict(err))
		r.cancel(err)
	}
	if why := context.Cause(ctx); why.Error() != "" && !errors.Is(why, context.Canceled) {
		r.parent.cfg.Logger.Info("a large transaction is no longer applied while it runs", "reason", shown(why))
	}
	if err := r.end(ctx); err != nil {
		r.parent.cfg.Logger.Warn("cannot end the session that has applied a running transaction", "origin", r.session.cfg.Origin, "err", err)
	}
	set := &r.parent.running
	set.mu.Lock()
	defer set.mu.Unlock()
	set.all = slices.DeleteFunc(set.all, func(other *Running) bool { return other == r })
}

// work applies the parts as they are added, and all that precedes the commit.
func (r *Running) work(ctx context.Context) error {
	if err := r.connect(ctx); err != nil {
		return err
	}
	s := r.session
	s.fallbacks.beginBatch()
	a := &applier{s: s, ctx: ctx, volatile: true, admit: r.admit, pl: pipeline{ctx: ctx, conn: s.conn.PgConn(), plans: s.plans}}
	defer a.pl.copied() // after an error
	a.unpublishing.wanted = s.cfg.Publication != "" && s.cfg.MayUnpublish()
	a.prefetching.allowed = true
	defer s.prefetcher.Close()
	a.tx = &Transaction{Payload: entry.Payload{Type: entry.TypeCommit}, Fragments: r.again}
	if err := a.pl.query("BEGIN", nil, expectation{anyRows: true}); err != nil {
		return err
	}
	var sum uint32
	var size uint64
	for schema := r.parent.running.schema.Load(); ; {
		next, commit, err := r.next(ctx)
		if err != nil {
			return err
		}
		if commit != nil {
			if h := commit.Payload.Header; sum != h.Checksum || size != h.BodyBytes {
				return fmt.Errorf("it has %d bytes with checksum %08x, and its commit names %d with %08x", size, sum, h.BodyBytes, h.Checksum)
			}
			a.slot = commit.Slot
			return a.finishRunning()
		}
		if now := r.parent.running.schema.Load(); now != schema {
			if schema, err = now, a.replan(); err != nil {
				return err
			}
		}
		body, err := next()
		if err != nil {
			return err
		}
		sum, size = entry.Checksum(sum, body), size+uint64(len(body))
		if err := a.part(body); err != nil {
			return err
		}
		r.mu.Lock()
		r.done++
		r.mu.Unlock()
		signal(r.moved)
	}
}

func (a *applier) part(body []byte) error {
	defer a.s.watchReads(a.ctx)()
	defer a.settlePrefetch()
	if err := a.body(body); err != nil {
		return err
	}
	return a.endPart()
}

// endPart applies what a part has left in runs, except for runs that may read their whole table. These stay open
// until they are full, as they do at a commit. All of them together hold 4 MiB at most, which bounds what the commit
// has left to do, and by how much KeepPace is ahead of the database.
func (a *applier) endPart() error {
	for _, t := range slices.Clone(a.dirty) {
		if t.run.mayScan() {
			continue
		}
		if err := a.sendRun(t); err != nil {
			return err
		}
	}
	if len(a.dirty) == 0 {
		a.arena = a.arena[:0]
	}
	return a.pl.drain()
}

// next waits for the next part, or for the commit.
func (r *Running) next(ctx context.Context) (body Body, commit *Transaction, err error) {
	for {
		r.mu.Lock()
		if r.done < len(r.bodies) {
			body = r.bodies[r.done]
		} else {
			commit = r.commit
		}
		r.mu.Unlock()
		if body != nil || commit != nil {
			return body, commit, nil
		}
		select {
		case <-r.added:
		case <-ctx.Done():
			return nil, nil, ctx.Err()
		}
	}
}

// again is Transaction.Fragments for the parts so far.
func (r *Running) again(yield func([]byte) error) error {
	r.mu.Lock()
	bodies := slices.Clip(r.bodies)
	r.mu.Unlock()
	for _, next := range bodies {
		body, err := next()
		if err == nil {
			err = yield(body)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// admit refuses the changes that have an effect beyond the session's transaction, or that need what only replay
// itself knows.
func (r *Running) admit(c *entry.Change) error {
	switch {
	case c.Prefix == entry.DatabasePrefix || c.Prefix == entry.UnfinishedPrefix:
		return fmt.Errorf("it has a message %s", c.Prefix)
	case c.ChangesSchema() || c.Prefix == entry.GuessPrefix:
		if p := r.parent; p.cfg.Builder.HasIndexes() || !p.follows.Load() || !r.mayChangeSchema() {
			return errors.New("it changes the schema while an index is built or an image is taken, or first in a term")
		}
		if c.Op == entry.DDL || c.Prefix == entry.GuessPrefix {
			r.changesSchema.Store(true)
		}
	case c.Prefix == entry.GeneratedPrefix, c.Prefix == entry.SequencePrefix:
	case c.Prefix == entry.SessionPrefix || c.Prefix == entry.LargeObjectPrefix || c.Prefix == entry.AnalyzePrefix || c.Prefix == entry.TruncatedPrefix ||
		c.Prefix == entry.PublishedPrefix:
	case strings.HasPrefix(c.Prefix, entry.ReservedPrefix):
		return fmt.Errorf("it has a message %s", c.Prefix)
	}
	return nil
}

// replan forgets the tables' definitions between two parts.
func (a *applier) replan() error {
	if err := a.sendRuns(); err != nil {
		return err
	}
	if err := a.putBack(); err != nil {
		return err
	}
	if err := a.pl.drain(); err != nil {
		return err
	}
	if err := a.s.forgetPlans(a.ctx); err != nil {
		return err
	}
	a.pl.plans = a.s.plans
	return a.restoreSession()
}

func (a *applier) finishRunning() error {
	if a.guessed != nil {
		if _, err := a.judgeGuess(&entry.Change{}); err != nil {
			return err
		}
	}
	if err := a.s.reader.Finish(); err != nil {
		return err
	}
	if err := a.release(); err != nil {
		return err
	}
	if err := a.unmet(); err != nil {
		return err
	}
	if err := a.refuseMisfits(); err != nil {
		return err
	}
	return a.finish()
}

// The session of a Running begins with connect. It commits in adopt, or is rolled back in end.

// connect opens the session. It needs an origin of its own, by which the fence and capture know replay.
func (r *Running) connect(ctx context.Context) error {
	s := r.session
	ctx, cancel := context.WithTimeout(ctx, s.cfg.ConnectTimeout)
	defer cancel()
	settings := s.cfg.settings()
	settings["client_connection_check_interval"] = "1000" // or a long command would outlive a sidecar that is killed
	conn, err := s.cfg.open(ctx, "", settings)
	if err != nil {
		return fmt.Errorf("connect to the local database: %w", err)
	}
	s.conn, s.plans = conn, newPlanCache(new(int))
	s.replayPID.Store(conn.PgConn().PID())
	const free = `SELECT coalesce(current_setting('max_active_replication_origins', true), current_setting('max_replication_slots'))::int
		- (SELECT count(*) FROM pg_replication_origin_status WHERE external_id <> $1)`
	var origins int
	if err := conn.QueryRow(ctx, free, s.cfg.Origin).Scan(&origins); err != nil {
		return fmt.Errorf("count the free replication origins: %w", err)
	}
	if origins <= originsSpare {
		return errors.New("too few replication origins are free: raise max_replication_slots or, from PostgreSQL 18 on, max_active_replication_origins")
	}
	_, err = s.setup(ctx, conn)
	return err
}

// end ends the session, also in the middle of a command, and gives its origin back to the server.
func (r *Running) end(ctx context.Context) error {
	s := r.session
	if s.conn == nil {
		return nil
	}
	s.drop()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), endWithin)
	defer cancel()
	for {
		err := r.tryToEnd(ctx)
		if !isCode(err, "55006") || tick.Sleep(ctx, 5*time.Millisecond) != nil { // the session still has the origin
			return err
		}
	}
}

func (r *Running) tryToEnd(ctx context.Context) error {
	s := r.session
	admin, err := r.parent.adminConn(ctx)
	if err != nil {
		return err
	}
	s.admin.mu.Lock()
	defer s.admin.mu.Unlock()
	_, err = pgsession.TerminateOwn(ctx, admin.PgConn(), "SELECT pid FROM pg_stat_get_activity($1) WHERE application_name = left($2, 63)",
		fmt.Sprint(s.replayPID.Load()), s.cfg.ApplicationName)
	if err == nil {
		_, err = admin.Exec(ctx, "SELECT pg_replication_origin_drop($1) WHERE pg_replication_origin_oid($1) IS NOT NULL", s.cfg.Origin)
	}
	return err
}

// adopt commits a transaction in the session that has applied it ahead, and reports whether it has committed.
// Otherwise nothing of it is applied. The caller holds mu.
func (s *Session) adopt(ctx context.Context, t *Transaction) (committed bool, err error) {
	r := t.Begun
	defer r.Abandon("")
	r.mu.Lock()
	r.bodies, r.commit = append(r.bodies, t.Rest...), t
	r.mu.Unlock()
	signal(r.added)
	s.running.awaited.Store(r.session)
	defer s.running.awaited.Store(nil)
	select {
	case <-r.finished:
	case <-r.stopped:
	case <-ctx.Done():
		return false, ctx.Err()
	}
	s.running.committing.Lock()
	defer s.running.committing.Unlock()
	if r.Ended() {
		return false, nil
	}
	s.running.schema.Add(1)
	if r.changesSchema.Load() {
		defer s.abandonSchemaChanges(r)
	}
	err = s.commitIn(ctx, r.session, t)
	if err == nil {
		return true, s.forgetPlans(ctx)
	}
	// Only the origin knows whether the transaction has committed. Once this session has the origin again, the other session cannot commit any more.
	s.cfg.Logger.Warn("cannot commit a large transaction in the session that has applied it", "slot", t.Slot, "err", shown(err))
	s.drop()
	if err := r.end(ctx); err != nil {
		return false, err
	}
	progress, err := s.standAgain(ctx)
	if err != nil || progress == t.Slot {
		return err == nil, err
	}
	return false, s.standsWhereItWas(progress)
}

// commitIn lends the origin to another session for its commit, so that rows and position are in one commit record.
func (s *Session) commitIn(ctx context.Context, other *Session, t *Transaction) error {
	const release, take = "SELECT pg_replication_origin_session_reset()", "SELECT pg_replication_origin_session_setup($1)"
	if _, err := s.conn.Exec(ctx, release); err != nil {
		return err
	}
	if _, err := other.conn.Exec(ctx, release); err != nil {
		return err
	}
	if _, err := other.conn.Exec(ctx, take, s.cfg.Origin); err != nil {
		return err
	}
	if err := s.noteCommits(ctx, other.conn, []Transaction{*t}, nil); err != nil {
		return err
	}
	other.notesMoves = s.notesMoves
	if _, err := other.commit(ctx, t, true); err != nil {
		return err
	}
	if _, err := other.conn.Exec(ctx, release); err != nil {
		return err
	}
	_, err := s.conn.Exec(ctx, take, s.cfg.Origin)
	return err
}

// shown returns an error without the values of rows.
func shown(err error) error {
	if conflict, ok := errors.AsType[*ConflictError](err); ok {
		return fmt.Errorf("the database has refused a change of table %q", conflict.Table)
	}
	return pgsession.RedactError(err)
}

// The leader sends a long command before it works, as a guess. Only a Running acts on a guess: it runs the command
// behind a savepoint, and the next change decides whether the work is kept.

// Fulfils reports whether a guess has done exactly what the content of a schema change asks for.
type Fulfils = func(ctx context.Context, conn *pgx.Conn, content []byte) (bool, error)

// guessed is a guess that has run, and awaits the decision of judgeGuess.
type guessed struct {
	content []byte
	fulfils Fulfils
}

func (a *applier) guess(content []byte) error {
	if a.admit == nil || a.s.cfg.Guess == nil {
		return nil
	}
	return a.command("guessed schema change", func(ctx context.Context, conn *pgx.Conn, content []byte) error {
		if _, err := conn.PgConn().Exec(ctx, "SAVEPOINT guess").ReadAll(); err != nil {
			return err
		}
		fulfils, err := a.s.cfg.Guess(ctx, conn, content)
		a.guessed = &guessed{bytes.Clone(content), fulfils}
		return err
	}, content)
}

// judgeGuess keeps or undoes the work of the guess that precedes a change, and reports whether nothing is left to
// do for that change. At the end of the transaction the change is the zero one.
func (a *applier) judgeGuess(c *entry.Change) (done bool, err error) {
	g := a.guessed
	if c.Prefix == entry.GuessPrefix && bytes.Equal(c.Content, g.content) {
		return true, nil // the command goes on with a further partition
	}
	a.guessed = nil
	err = a.command("guessed schema change", func(ctx context.Context, conn *pgx.Conn, content []byte) (err error) {
		if c.Op == entry.DDL {
			if done, err = g.fulfils(ctx, conn, content); err != nil {
				return err
			}
		}
		end := "RELEASE guess"
		if !done {
			a.s.cfg.Logger.Info("a schema change that began with the leader's has ended otherwise there, and is rolled back")
			end = "ROLLBACK TO guess; RELEASE guess"
		}
		_, err = conn.PgConn().Exec(ctx, end).ReadAll()
		return err
	}, c.Content)
	return done, err
}
