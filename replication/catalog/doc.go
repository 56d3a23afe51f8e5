// Package catalog is what Quorate installs in a PostgreSQL database: schema "quorate" with
// its views, the publication, the fence, the capture of DDL. Other packages use these objects
// through its functions, with few exceptions: preflight inspects them, and replay, sequence,
// globals, verify and the gateway call the SQL functions that exist for them.
//
// What always holds:
//
//   - Fence: without a row for the shard in quorate.open, only sessions with a replication
//     origin can change a table, whatever their role or session_replication_role. A
//     snapshot older than the opening is refused, and one from before a closing is
//     refused after it. After a crash or a restart of the server the fence is closed.
//   - Ballots: opening or closing the fence never overrides a newer ballot.
//   - Closing: when CloseFence has returned, no transaction is running that passed the
//     fence or holds row locks.
//   - DDL: a command either travels in its transaction as a message with
//     entry.DDLPrefix, concerns temporary objects, or was refused.
//   - Nothing of this is in an entry: state is in unlogged tables or in schema quorate,
//     which capture leaves out.
//   - Installing is idempotent, and the schema has versions; uninstalling leaves the
//     database as it was.
//
// No dump contains anything of Quorate. The fence's triggers are marked
// internal, like those of a foreign key. All other objects belong to the extension plpgsql, so
// pg_dump leaves them out, and they cannot be dropped: see objects/dumps.sql.
//
// Every statement of this package that commits runs with synchronous_commit = local,
// because it is needed to start synchronous replication.
package catalog
