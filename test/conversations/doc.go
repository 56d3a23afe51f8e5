// Package conversations judges the gateway by a plain PostgreSQL server. Both get the same generated requests. The gateway must
// answer each one in time, with the plain server's messages, whatever the request's size and wherever its bytes are split.
//
// A seed determines a run on a cluster of three regions. The run has two halves: without shards, and beside a shard. In each half
// several sessions talk at once, on both ports and through any region. Most of them last for all rounds of the half, and the others
// for one. A round begins with a change of the schema, a transfer, a fold or an unfold. Some transfers happen during the round.
//
//   - A session draws its statements from statements_test.go, and sends them in the styles of several drivers (requests_test.go).
//   - Sizes and counts lie around the powers of two, because the gateway's buffers and bounds do (sizes_test.go).
//   - Sessions share no row that they write, so their answers do not depend on their order.
//   - A session does nothing for which docs/reference/sessions.md lets it end, so every ending is a failure.
//
// A seed repeats all requests and their splits, but not the timing between sessions.
package conversations
