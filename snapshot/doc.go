// Package snapshot ships a database at one slot from one region's sidecar to
// another's. Source exports the image and sends it; Load takes it from LoadConfig.Client,
// whatever answers Open, Fetch and Complete of snapshot.proto there. The log must still hold
// what follows the image's slot.
//
// Invariants:
//
//   - Exact: everything is read in one exported PostgreSQL snapshot, whose slot
//     the source names. Sequences are the exception, since PostgreSQL keeps no
//     old values of them: theirs are of that moment or later. A schema change that
//     hides rows from the snapshot makes the image fail: see altered.go.
//   - Ending: the image after one that has failed in this way holds such changes back: see protect.go.
//   - Whole: an image is loaded completely and checked, or Load returns an error
//     and the database is worth nothing: the caller drops it and starts over, unless
//     the load keeps a journal (LoadConfig.Resume).
//     Each chunk carries its place and a checksum of its content, each part its
//     length and number of rows, which the loading COPY must confirm.
//   - Confirmed: Load returns only after the source has said, with all parts
//     delivered, that the image holds good. See Exported.Verify.
//   - Resumed: a load with a Receiver goes on after a break of the network, from the first chunk that it lacks.
//     The source proves that the chunks before it are those that it sent. See linger.go.
//   - Durable: the sessions that load do not wait for the disk, but Load flushes
//     what they wrote before it returns.
//   - Bounded: chunks are of ChunkBytes, and gRPC's flow control holds the
//     source back. A source serves at most ImagesMax images at a time.
//   - Not judged again: rows are taken as they are at the source, with generated
//     columns. While they come in, the catalogs hide constraints, triggers, partition
//     bounds and indexes; see judgement.
//   - No rights are lent: no function of an ordinary role runs as a superuser, at either end.
//
// A part is a table or materialized view, or a range of pages of a large one, in COPY's
// binary format, or in text where the binary form is missing, unreadable or an oid. The schema is
// pg_dump's custom archive, restored as a whole before the rows; indexes are filled after.
// The tables of extensions are loaded before the others, because the input of a type may read them.
// Tables that inherit come in archives of their own if that would change the order of
// their columns, and so do tables that were added to an extension. Types get the oids that they have at the source, except the row types of relations.
// What a dump does not restore, such as a child without its parent's NOT NULL, is set afterwards: see undumped.go.
//
// What is a region's own is not shipped: the schemas of package catalog except entry.OriginTable, triggers
// and event triggers that call their functions, the publication, subscriptions. The caller
// installs these afterwards. Nor are tablespaces and the contents of unlogged and
// foreign tables. Roles and settings come by package globals. Large objects come
// as two tables.
//
// An image has the server's further databases too, at the same slot: see further.go. It is void if one of them is
// dropped or renamed before it was read. Package packed holds the image of one database as a stream of bytes.
//
// TrySchema restores the schema of the local database beside it, to learn whether a load would.
//
// Rows is for a database that is to be repaired, not replaced: it reads single rows
// of the source's database, all at one slot.
package snapshot
