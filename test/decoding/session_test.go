package decoding

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// session is a connection to the leader, with what the generator knows of its transaction.
type session struct {
	*round
	name   string
	number int
	conn   *pgx.Conn

	tx     *transaction // It is nil between transactions.
	levels []level      // The first level is the transaction itself, and the others are its savepoints.

	tables    []table // These are the tables as the session sees them.
	described int     // The tables are as of this round.version.

	lastKey     int
	partitioned int // The partitions for the session's keys end here.
}

// level is a transaction or a savepoint, with the savepoints that were released into it.
type level struct {
	locks         map[uint32]lockMode // The keys are the OIDs of tables.
	changesSchema bool
}

type lockMode int

const (
	lockWrite lockMode = iota + 1
	lockExclusive
)

// transaction is a writer's transaction.
type transaction struct {
	xid         uint32
	rolledBack  bool // It has rolled back a subtransaction.
	overtaken   bool // Another session has committed a schema change meanwhile.
	undidSchema bool // It has rolled back a schema change of its own.
}

// line is a line of a round's transcript.
type line struct {
	who, text string
	tx        *transaction
}

// expects reports whether generated work may meet an error: a duplicate key, a division by zero, a lock of another
// session, overlapping schema changes, or the refusal of a renaming after a schema change was rolled back.
func (s *session) expects(code string) bool {
	return slices.Contains([]string{"23505", "22012", "55P03", "40001"}, code) || code == "0A000" && s.tx != nil && s.tx.undidSchema
}

// try runs a statement, and reports whether the server has accepted it. An unexpected error ends the round.
func (s *session) try(sql string) bool {
	if s.err != nil {
		return false
	}
	sql = s.style.Respell(sql)
	_, err := s.conn.PgConn().Exec(s.ctx, sql).ReadAll()
	return s.note(sql, err)
}

// note adds a statement and its outcome to the transcript.
func (s *session) note(sql string, err error) bool {
	if err != nil {
		if pg, ok := errors.AsType[*pgconn.PgError](err); !ok || !s.expects(pg.Code) {
			s.fail(fmt.Errorf("%s: %s: %w", s.name, sql, err))
		}
		sql += " -- " + err.Error()
	}
	s.transcript = append(s.transcript, line{s.name, sql, s.tx})
	return err == nil
}

// must runs a statement that cannot fail.
func (s *session) must(sql string) {
	if !s.try(sql) {
		s.fail(fmt.Errorf("%s: %s has failed", s.name, sql))
	}
}

// run is try within a transaction. After an error it rolls back to a savepoint, as an application would.
func (s *session) run(sql string) bool { return s.recovers(s.try(sql)) }

func (s *session) recovers(accepted bool) bool {
	switch {
	case accepted:
	case len(s.levels) > 1:
		s.rollBackTo(len(s.levels) - 1)
	default:
		s.rollBack()
	}
	return accepted
}

func (s *session) begin() {
	s.tx, s.levels = &transaction{}, []level{{locks: map[uint32]lockMode{}}}
	s.must("BEGIN")
}

func (s *session) savepoint() {
	s.must(fmt.Sprint("SAVEPOINT s", len(s.levels)))
	s.levels = append(s.levels, level{locks: map[uint32]lockMode{}})
}

// release releases the nth savepoint, and those within it.
func (s *session) release(n int) {
	s.must(fmt.Sprint("RELEASE s", n))
	parent := &s.levels[n-1]
	for _, l := range s.levels[n:] {
		parent.changesSchema = parent.changesSchema || l.changesSchema
		for oid, mode := range l.locks {
			parent.locks[oid] = max(parent.locks[oid], mode)
		}
	}
	s.levels = s.levels[:n]
}

// rollBackTo rolls back to the nth savepoint, which stays.
func (s *session) rollBackTo(n int) {
	s.must(fmt.Sprint("ROLLBACK TO s", n))
	if slices.ContainsFunc(s.levels[n:], func(l level) bool { return l.changesSchema }) {
		s.tx.undidSchema = true
		s.version++
	}
	s.levels = append(s.levels[:n], level{locks: map[uint32]lockMode{}})
	s.tx.rolledBack = true
	s.tally.counts[countRolledTo]++
}

func (s *session) rollBack() {
	s.must("ROLLBACK")
	s.tally.counts[countAborted]++
	s.ended()
}

func (s *session) commit() {
	if s.err == nil {
		s.fail(s.conn.QueryRow(s.ctx, "SELECT coalesce(pg_current_xact_id_if_assigned()::xid, '0')").Scan(&s.tx.xid))
	}
	s.beforeCommit()
	if s.try("COMMIT") && s.changesSchema() {
		s.overtake(s)
	}
	s.ended()
}

func (s *session) changesSchema() bool {
	return slices.ContainsFunc(s.levels, func(l level) bool { return l.changesSchema })
}

func (s *session) ended() {
	if s.changesSchema() {
		s.version++
	}
	s.tx, s.levels = nil, nil
}

// locks notes that the session is about to lock a table.
func (s *session) locks(t table, mode lockMode) {
	if s.tx != nil {
		held := s.levels[len(s.levels)-1].locks
		held[t.OID] = max(held[t.OID], mode)
	}
}

// canLock reports whether the other sessions would let this one have a lock.
func (s *session) canLock(t table, mode lockMode) bool {
	for _, other := range s.writers {
		for _, l := range other.levels {
			if held := l.locks[t.OID]; other != s && held != 0 && max(held, mode) == lockExclusive {
				return false
			}
		}
	}
	return true
}

// table is a table of the round's schema, as the catalog describes it.
type table struct {
	OID         uint32
	Name        string
	Partitioned bool
	Keyed       bool
	Columns     []string // These follow id and body, which every table keeps.
	Types       []string
}

// describe returns the tables, without partitions and the table of races.
func (s *session) describe() []table {
	const query = `SELECT c.oid, c.relname::text, c.relkind = 'p', EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND i.indisprimary),
			ARRAY(SELECT a.attname::text FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 2 AND NOT a.attisdropped ORDER BY a.attnum),
			ARRAY(SELECT format_type(a.atttypid, NULL) FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 2 AND NOT a.attisdropped ORDER BY a.attnum)
		FROM pg_class c WHERE c.relnamespace = current_schema::regnamespace AND c.relkind IN ('r', 'p') AND NOT c.relispartition AND c.relname <> 'raced' ORDER BY c.oid`
	if s.described != s.version && s.err == nil {
		rows, _ := s.conn.Query(s.ctx, query)
		tables, err := pgx.CollectRows(rows, pgx.RowToStructByPos[table])
		s.fail(err)
		s.tables, s.described = tables, s.version
	}
	return s.tables
}

// texts returns the only column of a query's rows.
func (s *session) texts(query string) []string {
	if s.err != nil {
		return nil
	}
	rows, _ := s.conn.Query(s.ctx, query)
	texts, err := pgx.CollectRows(rows, pgx.RowTo[string])
	s.fail(err)
	return texts
}

// pick draws a table that fits and can be locked, and notes the lock.
//
// The decoder reads the catalogs only for a table that it has not met since its last change, and can err only
// then. So a write prefers the table that was changed last, or else the one that has been left alone for longest.
func (s *session) pick(mode lockMode, fits func(table) bool) (table, bool) {
	free := slices.DeleteFunc(slices.Clone(s.describe()), func(t table) bool { return !s.canLock(t, mode) || fits != nil && !fits(t) })
	if len(free) == 0 {
		return table{}, false
	}
	t := oneOf(s.round, free...)
	if mode == lockWrite {
		t = oneOf(s.round, t,
			slices.MaxFunc(free, func(a, b table) int { return s.changed[a.OID] - s.changed[b.OID] }),
			slices.MinFunc(free, func(a, b table) int { return s.written[a.OID] - s.written[b.OID] }))
		s.writes++
		s.written[t.OID] = s.writes
	}
	s.locks(t, mode)
	return t, true
}

// explained adds to an error the statements that have led to it. If a finding names a transaction, these are
// its own and what happened beside them. Otherwise they are all of the round.
func (r *round) explained(err error) error {
	if err == nil {
		return nil
	}
	lines := r.transcript
	if found, ok := errors.AsType[*finding](err); ok && found.xid != 0 {
		own := func(l line) bool { return l.tx != nil && l.tx.xid == found.xid }
		if from := slices.IndexFunc(lines, own); from >= 0 {
			lines = slices.DeleteFunc(slices.Clone(lines[from:]), func(l line) bool { return l.tx != nil && !own(l) })
			for !own(lines[len(lines)-1]) {
				lines = lines[:len(lines)-1]
			}
		}
	}
	var text strings.Builder
	for _, l := range lines {
		fmt.Fprintf(&text, "\n%-10s %s", l.who+":", l.text)
	}
	return fmt.Errorf("%w\nin database %s:%s", err, r.database, text.String())
}
