// Package decoding checks that every region gets exactly what a transaction has committed, although the leader's
// server has sent that transaction while it ran.
//
// A seed draws a round: sessions that write behind savepoints, another session that commits schema changes between
// their statements, and a decoder that is more or less behind. Two oracles judge the round.
//
//   - The leader's WAL is decoded a second time, without streaming, by a replication slot of the test. The cluster's log
//     must have the same transactions, with the same changes in the same order.
//   - Both decodings can be wrong together, so the followers' tables must also equal the leader's.
//
// One goroutine runs all sessions, so a seed fixes the order of the statements. It does not fix when the decoder
// reads them, and a failure may need several tries to come back.
//
// The tests lower the threshold at which the server sends a running transaction to 64 kB. A failure prints its seed and its statements.
//
//	go test -count=1 -v ./test/decoding -run Decoding -timeout 0 -decoding.duration=30m -decoding.seed=1000
//	go test -count=1 -v ./test/decoding -run Decoding -decoding.quorate=PATH   # with the sidecar of a release
//	go test -count=1 -v ./test/decoding -run Reused -timeout 0 -decoding.reuses-for=30m
//	go test -count=1 -v ./test/decoding -run Mutants -timeout 0 -decoding.mutants   # with a guard switched off, a round must fail
package decoding
