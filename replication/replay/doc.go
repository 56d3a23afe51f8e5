// Package replay applies entries of the log to the local database under a replication
// origin whose progress is the slot. The sessions of many shards can share a connection:
// see Shared. Then a row of quorate.position is the slot.
//
// Invariants:
//
//   - Whole: a batch of slots is one PostgreSQL transaction. Its changes and the progress
//     of the origin (the last slot, written as an LSN) are in one commit record, so a
//     crash leaves both or neither, even with synchronous_commit off.
//   - Once: progress is read only after the origin was set up in the same session, and
//     no other session can hold the origin then. A batch at or below it is refused. A
//     position in a row moves only from where this session saw it.
//   - Committed: a move of the origin counts only if its transaction has committed, because
//     a rollback can move it too. See position.go.
//   - Clean: after any error the connection is closed and never used again. The origin's
//     LSN is a session variable that a rollback does not reset, so the next write of that
//     session would commit the position of changes that were rolled back. For the same
//     reason the connection is used for replay only.
//   - In order: the result equals that of applying the log row by row. Statements for
//     many rows are used only where the order among those rows makes no difference: see
//     run in run.go. While the database has a subscriber, each change is applied in its
//     place: see run.go.
//   - The leader's values: a generated column ends up with the value that the leader has
//     reported, whatever this server would compute. See generated.go.
//   - Exact: a change that does not match exactly the row it names stops replay with a
//     *ConflictError. Nothing is skipped or overwritten. Constraints are those of the region
//     that wrote the row, and so are unique indexes that it may be dropping.
//   - Nothing made up: a transaction does not commit if one of its rows lacks a column of its table, has a
//     further one, or has another type in one. See schemamismatch.go.
//   - One plan: how a statement finds its rows does not depend on the planner's statistics.
//     See lookup.go, and keyless.go for tables without a key.
//   - Publication: a large batch keeps its own rows out of Config.Publication, and those
//     of no other transaction. It commits the publication as it found it.
//   - Ahead: a transaction that is applied while it still runs on the leader is invisible, and holds
//     up no batch for long. It commits only in its own slot, with the origin's progress, and only if it has
//     exactly the bytes that its commit names. See running.go.
//   - Announced late: Applied advances when COMMIT has returned. PostgreSQL advances the
//     progress that other sessions read before the rows become visible, and before they
//     are on disk; only Flushed says what a crash cannot undo.
//
// A slot that writes nothing (a no-op, a void or own entry, a fragment) does not advance
// the progress, because PostgreSQL advances it only in a commit record. So a database's
// position is the progress plus all following slots that wrote nothing; a reader that
// starts from Progress must skip them in the log. Such slots may be passed to Apply as
// Transactions with a zero Payload, which advances Applied and, with the next slot that
// writes, also Progress. ForceProgress advances Progress at once, for one commit record.
//
// Left out: deciding which entries are effective, and the meaning of schema changes and
// sequence marks. The latter two are functions in Config.
package replay
