package replay

import (
	"errors"
	"log/slog"
	"time"

	"quorate/replication/indexmemory"
)

// A fallback is another way to apply a batch that this database has refused, although the
// region that wrote it accepted it.
type fallback struct {
	// matches reports whether the fallback may help against the refusal, and is not on yet.
	matches func(*fallbackState, refusal) bool
	enable  func(*fallbackState, refusal)
	level   slog.Level
	message string              // "": nothing is logged
	attrs   func(refusal) []any // of the message; nil: the error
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
	skippedDefaults uint64 // the slot up to which commands do without that
	trustedDomains  uint64 // the slot up to which schema changes run without the checks of domains
	plansOutdated   bool   // they may have overrides that have ended

	// For the present batch only.
	blind    map[string]bool // see overrides
	rowByRow bool
	suspects map[string]bool // tables in which it met conflicts
	idle     []string        // unique indexes that it does without

	indexMemory indexmemory.MiB // see indexmemory.go

	hiddenIndexes bool // the database may have indexes that are built ahead
	withoutBuilds bool // the batch does without them

	compressed map[string]bool // tables whose rows it tries with either method of compression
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
