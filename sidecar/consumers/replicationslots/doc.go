// Package replicationslots serves the logical replication slots that belong to the cluster instead of one server.
// Their consumers connect to listen.postgres, and are served by the region that leads main, from the log. Package
// walsend speaks the stream's protocol. In this package a Slot is a replication slot; a position in a log is a
// paxosgroup.Slot.
//
// What is always true:
//
//   - The registry is a function of main's effective entries. A region saves it before its log is truncated, and
//     takes it from another region if its log begins later. A region that does not know it serves nothing.
//   - Creating and dropping return when their record is effective. Temporary slots are in the leader's memory only.
//   - The slot of a subscriber's table copy comes back if that subscriber reads it after dropping it: see revive.
//   - A slot begins exactly where its snapshot ends, and its recorded position is never ahead of its consumer's.
//   - The current position is at or above every acknowledged commit and every confirmed position, and later
//     snapshots have all commits up to it. No position divides a large transaction.
//   - A function in SQL returns when its call has been carried out, with the outcome.
//   - A snapshot that a consumer keeps holds back neither log nor WAL.
//   - A slot has the commits of the database in which it was created, under any name, and goes when that is dropped.
//   - A slot has one consumer at a time, and only the role that created it may use it.
//   - A consumer that confirms nothing but keepalives causes one record in advanceAfter entries.
//   - Every region keeps its logs for the recorded positions, up to log.max_bytes. A slot is recorded as lost only
//     when every member has answered that it lacks the next entry, or the database whose OIDs its consumer knows
//     is gone. A lost slot is never read again.
//   - The LSNs of a slot rise through folds and unfolds: see position.
//
// The body of an entry.TypeReplicationSlot is a record in JSON. identity.json has a registry.
package replicationslots
