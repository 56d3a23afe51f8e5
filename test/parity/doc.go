// Package parity runs the same sessions on Quorate and on plain PostgreSQL, and expects that no client can tell the two
// apart. Package differential asks only whether the regions are equal, which a product that refused everything would pass.
//
// A seed determines a try: the transactions of each session, their isolation level, the roles and their privileges, and
// one of these layouts:
//
//   - schemas: each session works on objects of its own, in a schema of its own.
//   - tables: each session works on objects of its own, and all use one schema.
//   - partitions: each session maintains its own partitions of one table, which another session reads and writes.
//   - migration: one session changes the schema of tables that the others read and write.
//   - shared: all sessions change the same objects.
//
// The sessions take turns. Each statement is sent to both servers, and the next one follows when every statement has
// ended or waits for a lock of another session. pg_blocking_pids decides that, so the machine's speed does not matter.
// Only one statement is left waiting, because two would race when their locks are granted. A second one is cancelled on
// both servers, and its transaction is repeated later. That also resolves deadlocks.
//
// A try fails unless all of this holds:
//
//   - Each statement has the same SQLSTATE, or the same command tags and rows, on both servers.
//   - After each turn, the same statements wait on both servers.
//   - In the layouts schemas and tables, no statement fails at all.
//
// The only exceptions are those in allowed_test.go, which the manual lists too. A try ends at such a difference,
// because the two databases are no longer alike.
//
// A failure prints both outcomes, the function of Quorate that raised the error or waited, and the command that repeats the seed.
//
//	go test -count=1 -v ./test/parity -run .                           # seeds 1 to 15: each layout at each isolation level
//	go test -count=1 -v ./test/parity -timeout 0 -parity.duration=1h   # new seeds; it goes on after a failure
//	go test -count=1 -v ./test/parity -run Mutants -parity.mutants     # with each of five fixes switched off, the short form must fail
package parity
