package replay

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/entry"
	"quorate/replication/indexmemory"
	"quorate/replication/typinput"
)

// A fallback is another way to apply a batch that this database has refused, although the
// region that wrote it accepted it.
type fallback struct {
	// matches reports whether the fallback may help against the refusal, and is not on yet.
	matches func(*fallbackState, refusal) bool
	enable  func(*fallbackState, refusal)
	level   slog.Level
	message string              // "": nothing is logged
	attrs   func(refusal) []any // the attributes of the message; nil: the error
}

// fallbacks are tried in this order. Each is turned on once for a table, slot or index, so the
// attempts of a batch are bounded.
var fallbacks = []fallback{
	{
		matches: (*fallbackState).canSkipDefaults, enable: (*fallbackState).enableSkipDefaults,
		message: "replaying a schema change without evaluating the defaults of its new columns: the region that made it has done so",
	},
	{matches: (*fallbackState).canTrustDomains, enable: (*fallbackState).enableTrustDomains},
	{
		matches: (*fallbackState).canHollow, enable: (*fallbackState).enableHollow,
		message: "replaying a schema change without validating existing rows: the region that made it has done so",
	},
	{
		matches: (*fallbackState).canLend, enable: (*fallbackState).enableLend,
		message: "replaying rows with rights that the owner of the table lacks: the session that wrote them had them",
	},
	{
		matches: (*fallbackState).canReadLeniently, enable: (*fallbackState).enableLenient,
		message: "replaying rows with values whose text PostgreSQL does not accept: the region that wrote them has stored them",
	},
	{
		matches: (*fallbackState).canStore, enable: (*fallbackState).enableStore,
		message: "replaying rows with the leader's values of generated columns: this region does not compute the same",
		attrs:   func(r refusal) []any { return []any{"table", r.conflict.Table} },
	},
	{matches: (*fallbackState).canNumber, enable: (*fallbackState).enableNumber},
	{
		matches: (*fallbackState).canLift, enable: (*fallbackState).enableLift,
		message: "replaying rows without checking constraints: the region that wrote them has done so",
	},
	{matches: (*fallbackState).canGoRowByRow, enable: (*fallbackState).enableRowByRow},
	{
		matches: (*fallbackState).canGoBlind, enable: (*fallbackState).enableBlind,
		level:   slog.LevelWarn,
		message: "replaying rows without their generated values, which already differ from the leader's: run paxosctl verify",
		attrs:   func(r refusal) []any { return []any{"table", r.conflict.Table} },
	},
	{
		matches: (*fallbackState).canEndBuilds, enable: (*fallbackState).enableEndBuilds,
		message: "replaying a batch without the indexes that are being built ahead",
	},
	{
		matches: (*fallbackState).canIdle, enable: (*fallbackState).enableIdle,
		level:   slog.LevelWarn,
		message: "replaying rows without a unique index that refuses them: the region that wrote them is dropping it, or was interrupted",
		attrs:   func(r refusal) []any { return []any{"index", r.index()} },
	},
	{
		matches: (*fallbackState).canCompress, enable: (*fallbackState).enableCompress,
		message: "replaying rows with either method of compression: the session that wrote them may have chosen the other one",
	},
}

// fallbackState records which fallbacks are on. The zero value has none.
type fallbackState struct {
	hollows map[uint64]bool      // slots whose schema change runs without checking rows
	lends   map[string]bool      // tables whose owner lacks rights
	lifted  map[string]time.Time // tables whose constraints are disabled, and until when
	lenient map[string]time.Time // tables whose values are read leniently, and until when
	stores  map[string]time.Time // tables whose generated columns get the leader's values, and until when
	numbers map[string]time.Time // tables whose identity columns can be updated, and until when

	refusedDefaults uint64 // the last slot with a refused command that evaluates defaults
	skippedDefaults uint64 // the slot up to which commands run without evaluating defaults
	trustedDomains  uint64 // the slot up to which schema changes run without the checks of domains
	plansOutdated   bool   // the plans may have overrides that have ended

	// For the present batch only.
	blind    map[string]bool // see overrides
	rowByRow bool
	suspects map[string]bool // tables in which the batch met conflicts
	idle     []string        // unique indexes that the batch does without

	indexMemory indexmemory.MiB // see indexbuilds.go

	hiddenIndexes bool // the database may have indexes that are built ahead
	withoutBuilds bool // the batch does without the indexes that are built ahead

	compressed map[string]bool // tables whose rows the batch tries with either method of compression
}

// refusal is the error of an attempt to apply a batch.
type refusal struct {
	err      error
	conflict *ConflictError // within err; nil if there is none
}

func refusalOf(err error) refusal {
	conflict, _ := errors.AsType[*ConflictError](err)
	return refusal{err: err, conflict: conflict}
}

// beginBatch turns off the fallbacks that last for one batch.
func (f *fallbackState) beginBatch() {
	f.rowByRow, f.suspects, f.idle, f.compressed = false, nil, nil, nil
	f.withoutBuilds, f.indexMemory = false, 0
	f.endOverrides()
}

// enableNext turns on the first fallback that matches, and returns it; nil if none is left.
func (f *fallbackState) enableNext(r refusal) *fallback {
	for i := range fallbacks {
		if next := &fallbacks[i]; next.matches(f, r) {
			next.enable(f, r)
			return next
		}
	}
	return nil
}

// Applying each row by itself shows which row of which slot is at fault. It also restores the order among
// tables, which matters where a value's input reads one. PostGIS looks up the SRID of a geography in
// spatial_ref_sys, and reports a missing one as an internal error.
func (f *fallbackState) canGoRowByRow(r refusal) bool {
	return r.conflict != nil && !f.suspects[r.conflict.Table] || !f.rowByRow && (isConflict(r.err) || isCode(r.err, "XX000"))
}

func (f *fallbackState) enableRowByRow(r refusal) {
	f.rowByRow = true
	if r.conflict == nil {
		return
	}
	if f.suspects == nil {
		f.suspects = make(map[string]bool)
	}
	f.suspects[r.conflict.Table] = true
}

// Whether a long value fits into an index depends on how it is compressed, which each session
// that writes chooses with default_toast_compression. The log does not say which method that
// was, and one transaction may have used both.

const programLimitExceeded = "54000"

func (f *fallbackState) canCompress(r refusal) bool {
	return r.conflict != nil && r.conflict.Table != "" && isCode(r.conflict.Err, programLimitExceeded) && !f.compressed[r.conflict.Table]
}

func (f *fallbackState) enableCompress(r refusal) {
	f.enableRowByRow(r)
	if f.compressed == nil {
		f.compressed = make(map[string]bool)
	}
	f.compressed[r.conflict.Table] = true
}

// rowWithEitherCompression applies the change of a row, and if the row is too large, applies it again with the
// other method of compression, which then stays until the batch ends.
func (a *applier) rowWithEitherCompression(p *plan, c *entry.Change) error {
	if err := a.sendRuns(); err != nil {
		return err
	}
	if err := a.pl.makeOrdinary(p); err != nil { // before the savepoint, because the rollback must not undo it
		return err
	}
	if err := a.pl.query("SAVEPOINT compression", nil, expectation{anyRows: true}); err != nil {
		return err
	}
	if err := a.pl.drain(); err != nil {
		return err
	}
	try := func() error {
		if err := a.changeRow(p, c); err != nil {
			return err
		}
		if err := a.sendRuns(); err != nil {
			return err
		}
		return a.pl.drain()
	}
	err := try()
	if isCode(err, programLimitExceeded) {
		a.pl.discard()
		if _, other := a.s.conn.PgConn().Exec(a.ctx, `ROLLBACK TO compression; SELECT pg_catalog.set_config('default_toast_compression',
			CASE pg_catalog.current_setting('default_toast_compression') WHEN 'pglz' THEN 'lz4' ELSE 'pglz' END, true)`).ReadAll(); other != nil {
			return fmt.Errorf("%w; change the method of compression: %v", err, other)
		}
		err = try()
	}
	if err != nil {
		return err
	}
	return a.pl.query("RELEASE compression", nil, expectation{anyRows: true})
}

// DROP INDEX CONCURRENTLY stops the enforcement of a unique index, and then waits for
// transactions that use the table. Its message comes when it has ended, and never if it is
// interrupted. So rows that the index does not allow can precede the message. Such a row
// makes the index idle here too: invalid, and no longer written to. DROP INDEX removes it
// as any other, REINDEX makes it valid.

// canIdle reports whether a failed batch may succeed without a unique index that refused a row.
func (f *fallbackState) canIdle(r refusal) bool {
	index := r.index()
	return index != "" && !slices.Contains(f.idle, index)
}

func (f *fallbackState) enableIdle(r refusal) { f.idle = append(f.idle, r.index()) }

// index returns the unique index that refused a row, or "".
func (r refusal) index() string {
	var pg *pgconn.PgError
	if r.conflict == nil || r.conflict.Table == "" || !errors.As(r.conflict.Err, &pg) || pg.Code != "23505" || pg.ConstraintName == "" {
		return ""
	}
	return pgx.Identifier{pg.SchemaName, pg.ConstraintName}.Sanitize()
}

// makeIdle changes only indexes that DROP INDEX CONCURRENTLY accepts: no constraint needs
// them, and they are not part of a partitioned index. The lock ends the queries that use
// such an index, as the command itself does.
func (a *applier) makeIdle(index string) error {
	var table string
	err := a.s.conn.QueryRow(a.ctx, `SELECT i.indrelid::regclass::text FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid
		WHERE c.oid = to_regclass($1) AND i.indisunique AND NOT c.relispartition
			AND NOT EXISTS (SELECT FROM pg_constraint k WHERE k.conindid = c.oid)`, index).Scan(&table)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil
	}
	if err == nil {
		_, err = a.s.conn.Exec(a.ctx, "LOCK TABLE ONLY "+table+" IN ACCESS EXCLUSIVE MODE")
	}
	if err == nil {
		_, err = a.s.conn.Exec(a.ctx, "UPDATE pg_index SET indisvalid = false, indisready = false WHERE indexrelid = $1::regclass", index)
	}
	if err != nil {
		return fmt.Errorf("stop the enforcement of index %s: %w", index, err)
	}
	return nil
}

// A row may hold a value whose text PostgreSQL does not accept: see package typinput. Its input
// functions are slower, so a table gets them only for liftedFor after it has refused a row.

func (f *fallbackState) readsLeniently(table string) bool { return time.Now().Before(f.lenient[table]) }

func (f *fallbackState) canReadLeniently(r refusal) bool {
	return r.conflict != nil && r.conflict.Table != "" && typinput.MayHelp(r.conflict.Err) && !f.readsLeniently(r.conflict.Table)
}

func (f *fallbackState) enableLenient(r refusal) {
	if f.lenient == nil {
		f.lenient = make(map[string]time.Time)
	}
	maps.DeleteFunc(f.lenient, func(table string, _ time.Time) bool { return !f.readsLeniently(table) })
	f.lenient[r.conflict.Table] = time.Now().Add(liftedFor)
}

// readLeniently replaces the input functions of a table's types until putBack, if the table has needed lenient
// input.
func (a *applier) readLeniently(t *target) error {
	if !a.s.fallbacks.readsLeniently(t.shown) {
		return nil
	}
	if err := a.pl.drain(); err != nil {
		return err
	}
	var types []uint32
	if err := a.s.conn.QueryRow(a.ctx, "WITH RECURSIVE "+typesUsed+" SELECT ARRAY(SELECT oid FROM used)", t.oid).Scan(&types); err != nil {
		return fmt.Errorf("list the types of table %s: %w", t.shown, err)
	}
	return a.enableLenient(types)
}

func (a *applier) enableLenient(types []uint32) error {
	a.lifts.lenient = true
	return typinput.Enable(a.ctx, a.s.conn, types)
}
