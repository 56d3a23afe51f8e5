// Package standby finds the statements that a region must refuse where it does not lead, because it would answer them wrongly:
//
//   - An unlogged table has its rows only in the region that takes its writes. A hot standby refuses to read it.
//   - A notification would reach no listener of the leader. A hot standby refuses to send it.
//   - The xmin of a row names a transaction of this region's replay. The leader may give that id to a newer version of the row.
//
// PostgreSQL has no hook for any of these, so the statement's text decides, with the views, routines, partitions and policies of
// package graph that lead to them.
//
// What is always true:
//
//   - No relation is refused because another one has its name. The search path decides which one is meant. Where the path is
//     not known, a name passes unless all its relations lead to a hazard.
//   - pg_dump is never refused. It gets a warning for each unlogged table.
//
// Left out: SQL that is assembled from pieces, routines in other languages than SQL and PL/pgSQL, operators and casts.
package standby
