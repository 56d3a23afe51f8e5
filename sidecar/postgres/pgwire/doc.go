// Package pgwire reads and writes version 3 of PostgreSQL's wire protocol: message frames, the
// start-up packet, and both ends of SCRAM-SHA-256. It knows nothing of regions, leaders or sessions.
//
// What is always true:
//
//   - A reader of an io.Reader consumes one message or packet, and no byte after it.
//   - A reader allocates no more than its caller's limit, whatever a header claims.
//   - A failed SCRAM exchange reveals neither keys nor whether the role exists.
package pgwire
