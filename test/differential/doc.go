// Package differential runs random SQL on the leader of a cluster, and expects that every
// follower keeps up and is equal afterwards.
//
// A try is drawn from its seed before anything runs. Statements are drawn from small sets of
// names, so that they meet each other's tables, columns and roles without a model of what
// exists. A statement that PostgreSQL or Quorate refuses does not count; one that is accepted
// must reach every region. Several sessions take turns, with transactions that stay open
// across turns, and with settings that change how text is read and written. Each try ends with
// transactions that reuse keys and exchange unique values, whose changes replay merges.
//
// The seed also chooses which of these dimensions the try has:
//
//   - role: the sessions log in as an ordinary role that has a schema of its own name.
//   - interrupted: held locks and snapshots stop a concurrent command in one of its phases.
//     The command is cancelled there, or loses its session, or goes on. Other commands follow.
//   - statistics: many rows change in a table whose statistics are false in all regions.
//   - triggers: event triggers of the application run schema changes, up to three deep.
//   - overlap: one session changes the schema while another has an uncommitted schema change.
//
// A try fails unless all of this holds:
//
//   - No follower stops or needs a new copy. Such a region would be equal, but only because
//     its database was replaced.
//   - The regions have the same rows as text, the same schema as pg_dump writes it, the same
//     roles, and the same invalid indexes and pending detaches, which pg_dump leaves out.
//   - paxosctl verify finds the regions equal, and its repair changes no row.
//   - With false statistics, replay needs at most three times the processor time of the
//     leader's backend for a statement's rows, or 0.1 s.
//
// In the end the cluster's backup is restored to the end of a random try, and to its own
// end. Both must be what the leader was then.
//
// A failure prints its seed, its statements, and the command that repeats it. With -differential.reduce the suite then leaves out turns for as long as the try
// still fails. A seed gives another try when the generator changes, so each fault that is found gets a test of its own.
//
//	go test -count=1 -v ./test/differential -run .     # seeds 1 to 12, which have every dimension and every phase
//	make soak HOURS=2                           # new seeds; the leader is killed in every fifth try
package differential
