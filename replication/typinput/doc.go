// Package typinput lets one transaction read values that PostgreSQL stores and writes as text,
// but does not accept as input. Rows travel as text, so one such value would stop replay in
// every follower, and every copy.
//
// Enable gives the types concerned other input functions, by changing the catalogs. So arrays,
// domains, ranges and composites of these types are covered, in COPY as in parameters.
//
// Invariants:
//
//   - Private: no other session sees the change, provided that the transaction calls Disable
//     before it commits. An error or a crash leaves nothing behind.
//   - Narrow: a text that matches none of the patterns in readers.go goes to PostgreSQL's own
//     function. The name of a lasting object that is missing here is still an error, unless
//     replay has dropped that object. Then the value is the number that the object had here.
//   - Exact, except for references: a time, an interval or a circle is the value that was
//     written. A reference to something that only the writer's server had becomes a number
//     that names nothing, as a reference to a dropped object is. One text always gives the same.
package typinput
