// Package prefetch has further sessions read the pages that one session is about to write. A leader's backends wait
// for their disk side by side. Replay has one connection, which would wait for each of those pages in turn.
//
// Invariants:
//
//   - Harmless: the sessions are read-only, and nothing depends on them. Their errors do not count.
//   - Idle in memory: no session exists until the caller has seen its own wait for a page. Then one session measures
//     the reads of one batch. Further ones begin only if those were slow, and all end when reads are quick again.
//   - Bounded: all Readers of a process share sessionsMax sessions, and leave a quarter of max_connections free.
//   - Not in the way: a session waits for no lock, and holds its own for one short query. After Settle, none runs.
//
// Left out: what the queries are, and whether it is safe to run them with the rights that Connect gives.
package prefetch
