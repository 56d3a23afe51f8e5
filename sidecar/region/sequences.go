package region

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/sequence"
	"quorate/replication/wal"
	"quorate/sidecar/cluster/ledger"
	"quorate/sidecar/cluster/placement"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/database"
	"quorate/tick"
)

const (
	sampleInterval = 100 * time.Millisecond // while nothing waits for a sample
	drawsEvery     = 20 * time.Millisecond  // interval between checks for nextval calls where the region does not lead; a COMMIT there waits for the next check
	sampleRetry    = 10 * time.Millisecond  // the pause after a failed sample; it is short because commits wait for the next sample
	// drawsLast is how long a database whose sequences have moved is sampled for every position, also if the WAL would
	// tell that there is no need.
	drawsLast = 3 * time.Second
)

// marker covers the positions of the WAL by samples of one database's sequences. One goroutine uses it.
//
// The vetting reads the WAL before each confirmation, and reports in which further databases a sequence has moved. So
// these databases are sampled only then, and a commit costs nothing in the databases that rest.
type marker struct {
	conn     *connection
	region   *Region
	database *database.Database

	session  *pgx.Conn    // the connection of the last round
	told     *shard.Scope // the scope of the last sample; nil: the next sample reads all sequences
	need     wal.Need     // what the last sample needed of the WAL
	sampled  time.Time
	searched time.Time // when endDraws last ran
	moved    time.Time // when a sample of this leader last had work
	refusing pgserver.PeriodicCheck
	sampling pgserver.PeriodicCheck
}

// round is one sample, with the region's state when the sample began.
type round struct {
	upTo    uint64 // the arrival that the sample covers
	scope   shard.Scope
	asked   bool // a position or a step waits for the sample
	sample  sequence.Sample
	visible []uint64 // the commits with DDL that have become visible
	some    bool     // the database has sequences
}

// sampleSequences covers pending positions by sequence samples: a position is confirmed
// only when a chosen mark covers a sample taken after the position arrived. One
// sample serves all positions that wait for one.
func (c *connection) sampleSequences(ctx context.Context, d *database.Database) error {
	m := &marker{
		conn: c, region: c.region, database: d,
		refusing: pgserver.PeriodicCheck{What: "check for sessions that call nextval here", Within: pgserver.CheckWithin, Log: d.Log},
		sampling: pgserver.PeriodicCheck{What: "sample sequences", Within: pgserver.CheckWithin, Log: d.Log},
	}
	for unaskedDue := d.Gauge.Due(); ; {
		r, wanted := m.await(ctx)
		var pause time.Duration
		err := d.Sample(ctx, func(sampler *sequence.Sampler, conn *pgx.Conn) (err error) {
			if conn != m.session {
				m.session, m.told = conn, nil
			}
			// If no position waits, values may still have been handed out under the WAL record of another session's
			// nextval; the marks are kept ahead of them. The WAL has a record of each move, so an unchanged database needs no sample.
			if wanted = wanted && (r.asked || !m.continues(r.scope) || m.busy() || unaskedDue()); wanted {
				wanted, pause, err = m.take(ctx, sampler, &r)
			}
			return err
		})
		if err == nil && wanted {
			err = m.mark(ctx, &r)
		}
		if err != nil || ctx.Err() != nil || pause > 0 && tick.Sleep(ctx, pause) != nil {
			return endOf(ctx, err)
		}
	}
}

// directory returns the directory of the marker's database. The caller holds mu, also for coverage.
func (m *marker) directory() shard.Directory { return m.region.shards.DirectoryOf(m.database.ID) }

func (m *marker) coverage() *ledger.Coverage { return m.region.ledger.Coverage(m.database.ID) }

// continues reports whether the last sample had the same scope.
func (m *marker) continues(sc shard.Scope) bool { return m.told != nil && sc.Same(*m.told) }

func (m *marker) busy() bool { return time.Since(m.moved) < drawsLast }

// await returns when something waits for a sample, or after a pause. wanted is false if a sample would be of no use.
func (m *marker) await(ctx context.Context) (r round, wanted bool) {
	mu, l := m.region.mu, m.region.ledger
	pause := m.database.Gauge.Pause
	if m.busy() { // the Tracker may have more to mark at the next sample
		pause = context.WithTimeout
	}
	idle, cancel := pause(ctx, sampleInterval)
	defer cancel()
	mu.Lock()
	coverage := m.coverage()
	mu.Unlock()
	r.asked = mu.Await(idle, func() bool {
		due := l.SampleDue(coverage) && m.directory().Decided()
		if due {
			r.upTo, r.scope = l.Arrivals, m.directory().Scope()
		}
		return due
	}) == nil
	if r.asked {
		return r, true
	}
	mu.Lock()
	defer mu.Unlock()
	r.upTo, r.scope = l.Arrivals, m.directory().Scope()
	return r, coverage.Needed && (len(r.scope.Led) > 0 || m.directory().Decided())
}

// take does the part of a round that needs the server. It reports whether there is a sample, or else how long to wait
// before the next round. An error ends the connection.
func (m *marker) take(ctx context.Context, sampler *sequence.Sampler, r *round) (taken bool, pause time.Duration, _ error) {
	mu, l, sc := m.region.mu, m.region.ledger, r.scope
	leads, elsewhere := len(sc.Led) > 0, catalog.Schemas(sc.Elsewhere)
	// Where clients write, the search for draws copies the lock table. So a region that leads another log
	// searches only now and then, and when its sample gives a reason.
	if sc.Follows && (r.asked && !leads || leads && time.Since(m.searched) >= sampleInterval) {
		err := m.endDraws(ctx, elsewhere)
		if err == nil && !leads {
			m.cover(r.upTo)
		}
		// A region that leads nothing samples only to find stray draws, and less often.
		if fatal := m.refusing.Outcome(m.session, err); err != nil || !leads && time.Since(m.sampled) < sampleInterval {
			return false, drawsEvery, fatal
		}
	}
	mu.Lock()
	if leads {
		l.Sampling = max(l.Sampling, r.upTo)
	}
	ddl := slices.Clone(m.coverage().DDL)
	mu.Unlock()
	if sc.Tracker == nil && leads { // deposed a moment ago
		return false, 0, nil
	}
	// Only the first sample for an arrival can reuse the WAL that was read for the roles.
	m.need = wal.Need{Tail: &m.conn.wal, Arrival: r.upTo, Now: !r.asked || r.upTo == m.need.Arrival || len(ddl) > 0}
	err := m.sample(ctx, sampler, r, ddl)
	if fatal := m.sampling.Outcome(sampler, err); err != nil {
		return false, sampleRetry, fatal
	}
	if !m.within(sc) {
		return false, 0, nil
	}
	if sc.Follows && leads && (!m.continues(sc) || mayShowDraw(r.sample, elsewhere)) {
		err := m.endDraws(ctx, elsewhere)
		if fatal := m.refusing.Outcome(m.session, err); err != nil {
			m.told = nil // the moves in this sample are lost
			return false, drawsEvery, fatal
		}
	}
	if leads && !m.continues(sc) {
		m.moved = time.Now()
	}
	m.told = &sc
	if sc.Follows {
		return true, 0, m.refusing.Outcome(m.session, m.useUpStrays(ctx, r.sample, elsewhere))
	}
	return true, 0, nil
}

// endDraws ends the sessions that have drawn from sequences which another region leads, because that region hands out the same values.
func (m *marker) endDraws(ctx context.Context, elsewhere catalog.Schemas) error {
	ended, err := catalog.EndDraws(ctx, m.session, elsewhere)
	m.region.noteDraws(m.database.Log, ended)
	m.searched = time.Now()
	return err
}

// mayShowDraw reports whether a sequence that another region leads may have moved. A COMMIT that has only drawn waits because
// of the sequence's WAL record, which precedes the COMMIT's record. So a sample has that move before the COMMIT can be
// confirmed.
func mayShowDraw(sample sequence.Sample, elsewhere catalog.Schemas) bool {
	return sample.Unknown || slices.ContainsFunc(sample.States, func(s sequence.State) bool { return elsewhere.Has(s.Schema) })
}

// sample reads the sequences. It also finds out which of the transactions that changed the schema have a known outcome,
// because a new or renamed sequence is visible only after its COMMIT is released.
func (m *marker) sample(ctx context.Context, sampler *sequence.Sampler, r *round, ddl []uint64) (err error) {
	if len(ddl) > 0 {
		if r.visible, err = sampler.Visible(ctx, ddl); err != nil {
			return err
		}
	}
	switch {
	case m.told != nil && len(m.told.Led) == 0 && len(r.scope.Led) > 0: // the first commit of the term waits for it
		r.sample, err = sampler.Recall(ctx)
	case !m.continues(r.scope): // earlier samples left out what was not in their scope
		r.sample, err = sampler.Sample(ctx)
	default:
		r.sample, err = sampler.MovedFor(ctx, m.need, len(r.visible) > 0)
	}
	m.sampled, r.some = time.Now(), sampler.Any()
	return err
}

// within reports whether a scope is still the present one. Otherwise the moves in its sample are lost.
func (m *marker) within(sc shard.Scope) bool {
	m.region.mu.Lock()
	defer m.region.mu.Unlock()
	if !m.directory().Within(sc) {
		m.told = nil
		return false
	}
	return true
}

// mark proposes the marks that a sample needs, and covers its arrival when they are chosen.
func (m *marker) mark(ctx context.Context, r *round) error {
	mu, sc := m.region.mu, r.scope
	mu.Lock()
	if !m.directory().Within(sc) {
		mu.Unlock()
		m.told = nil
		return nil
	}
	if len(sc.Led) == 0 {
		m.restIfCovered(r, m.database.IsFirst()) // replay may make a sequence at any time
		mu.Unlock()
		return nil
	}
	sample := m.directory().SampleOf(r.sample, sc.Led)
	marks := m.directory().MarksByLog(sc.Tracker.Need(sample))
	mu.Unlock()
	if len(marks) > 0 || !sample.Whole && len(sample.States) > 0 {
		m.moved = time.Now()
	}
	if len(marks) > 0 {
		if err := shard.ProposeMarks(ctx, m.database.ID, sc.Led, marks); errors.Is(err, paxosgroup.ErrNotLeader) {
			return mu.Await(ctx, func() bool { return !placement.Held(sc.Led) })
		} else if err != nil {
			return fmt.Errorf("propose sequence marks: %w", err)
		}
		mu.Update(func() { m.coverage().Marked = r.upTo })
		var covered bool
		err := mu.Await(ctx, func() bool {
			covered = m.directory().Marks.Tracker == sc.Tracker && sc.Tracker.Covered(sample)
			return covered || !m.directory().Within(sc)
		})
		if err != nil || !covered { // the term was lost, or the marks were requested again
			return err
		}
	}
	mu.Lock()
	defer mu.Unlock()
	if m.directory().Marks.Tracker == sc.Tracker && !sc.Partial {
		m.restIfCovered(r, r.some && (m.database.IsFirst() || m.busy()))
		m.coverLocked(r.upTo)
	}
	return nil
}

// restIfCovered lets positions be confirmed without samples, unless the next positions need samples too. The caller holds mu.
func (m *marker) restIfCovered(r *round, goesOn bool) {
	c := m.coverage()
	c.DDL = slices.DeleteFunc(c.DDL, func(xid uint64) bool { return slices.Contains(r.visible, xid) })
	c.Needed = goesOn || len(c.DDL) > 0 || c.Wanted > r.upTo || !r.asked && len(r.scope.Led) == 0
}

// noteDraws logs the sessions of some database that were terminated because they had called nextval.
func (r *Region) noteDraws(log *slog.Logger, ended int) {
	if ended > 0 {
		log.Warn("terminated sessions that called nextval: this region does not lead, and the leader hands out the same values. "+
			"Call nextval on the leader, and turn default_transaction_read_only off only for roles that need temporary tables here", "sessions", ended)
	}
}

// useUpStrays looks at the sequences that have moved although another region leads them. Usually a
// mark did that. But a nextval whose session was not ended, because it rolled back or did not wait,
// leaves values that further calls would get without a COMMIT that can be refused.
func (m *marker) useUpStrays(ctx context.Context, sample sequence.Sample, elsewhere catalog.Schemas) error {
	var moved []uint32
	for _, s := range sample.States {
		if elsewhere.Has(s.Schema) && (!sample.Whole || s.LogCount > 0) {
			moved = append(moved, s.OID)
		}
	}
	names, err := catalog.UseUpDrawn(ctx, m.session, moved)
	if len(names) > 0 && !sample.Whole { // else this region may have led them until now
		m.database.Log.Warn("a session called nextval where the sequence is not led, and did not commit: the leader hands out the same values", "sequences", names)
	}
	return err
}

// RestoreSequences implements shard.Connection.
func (c *connection) RestoreSequences(ctx context.Context, db entry.Database, conn *pgx.Conn, in sequence.Schemas) error {
	return c.databases.WithID(db).RestoreSequences(ctx, conn, in)
}

func (m *marker) cover(upTo uint64) {
	m.region.mu.Lock()
	defer m.region.mu.Unlock()
	m.coverLocked(upTo)
}

func (m *marker) coverLocked(upTo uint64) {
	c := m.coverage()
	c.Covered = max(c.Covered, upTo)
	m.region.Confirm()
	m.region.mu.Notify()
}

// A commit usually leaves for the other regions while its sequences are still being sampled. If its values have passed their
// marks and the leader dies between the two, the next leader repeats them. So a commit that may have taken many values waits for
// the sample, and follows its marks in the log. The confirmation needs that sample anyway.

const (
	// manyChanges is a quarter of the usual margin of a mark.
	manyChanges = 256
	// muchWAL since the last commit says that this or another transaction has written many rows. It is more than the page
	// images of a small transaction.
	muchWAL = 128 << 10
	// marksFirstWithin bounds the wait. If samples fail for that long, the connection ends.
	marksFirstWithin = 10 * time.Second
)

// mayPassMarks reports whether a payload that has just arrived is a commit that may have taken many values. A position between
// two commits does not count, because no commit has waited for its sample. The caller holds mu.
func (r *Region) mayPassMarks(p *entry.Payload) bool {
	if !p.Type.IsCommit() {
		return false
	}
	since := min(r.lastCommit, r.ledger.Captured)
	r.lastCommit = p.Header.EndLSN
	return p.Header.Changes >= manyChanges || p.Header.EndLSN >= since+muchWAL
}

// awaitMarksProposed returns when the marks for the last arrival are on their way, or when the term or the sampling has paused.
func (r *Region) awaitMarksProposed(ctx context.Context, s *shard.Shard, term paxosgroup.Ballot, db entry.Database) {
	r.mu.Lock()
	if db != entry.FirstDatabase && r.databases().WithID(db) != nil { // a further database rests until the vetting has found a draw
		r.ledger.CoverLast(db)
		r.mu.Notify()
	}
	arrival := r.ledger.Arrivals
	r.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, marksFirstWithin)
	defer cancel()
	_ = r.mu.Await(ctx, func() bool { // after an error the commit goes first, as a small one does
		return r.ledger.Marked(arrival, db) || s.Proposing() != term || !r.shards.DirectoryOf(db).Decided()
	})
}
