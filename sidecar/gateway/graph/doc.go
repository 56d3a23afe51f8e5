// Package graph has the relations and routines of a database, and says which of them leads to which. Three packages put their
// questions to it: package state asks whether an object may change a session, package standby whether a follower must refuse it,
// and package reach which shards it reads. Graph.Resolve tells them what a name stands for under a search path.
//
// A Reader keeps a graph up to date. It divides the objects into parts by their OIDs, and the server compares a version of each
// part with the version that the Reader has. Only the parts that differ are read and analyzed again. The versions come from the
// rows of the catalogs, so it does not matter who has changed the schema, or how. To compute them, the server still scans the
// catalogs once.
//
// What is always true:
//
//   - A Graph does not change once it is made, so all sessions share it.
//   - The versions and the rows of one reading come from one snapshot.
//   - A row depends only on catalog rows that count in the version of its part. A new kind of row must keep that true.
//   - After a restart of the server, and in another server or database, all parts have other versions.
//   - A Reader locks no table of the application. Only ReadDeep does.
//   - Regions of different releases exchange the rows (Graph.Fields). So a kind of row keeps its meaning, and unknown kinds are ignored.
package graph
