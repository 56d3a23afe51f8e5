// Package standby judges a cluster by a primary with a synchronous standby. It has the same conversations with both, as an
// ordinary role, and Quorate must give the standby's answer or an equivalent one.
//
// A seed determines a round:
//
//  1. Several sessions play kinds of statement on listen.postgres, and on the primary.
//  2. Other sessions play all kinds on a follower's listen.postgres_read, and on the standby. They also read what the first ones have left.
//  3. Each of the first sessions plays one more kind, up to a drawn statement. Right after the answers the leader hands over or is
//     killed, and the standby is promoted.
//  4. The sessions read what they have left, and play on. If Quorate has kept a session, the one with the promoted standby is
//     given the same state. Otherwise both begin again.
//  5. Built-in functions are called on both ports: directly, and within views, routines and defaults.
//
// Each statement must have the same command tags and rows on both sides, or the same SQLSTATE. The only exceptions are those in
// families_test.go, which also lists every built-in function that is not immutable.
//
// A function that no family has fails TestEveryFunctionIsJudged. Add it to a family without exceptions first, and run TestStandby on that version. If it
// differs, mend or refuse it. Give it an exception only if the answer is equivalent, or if the manual says why it is not.
//
//	go test -count=1 -v ./test/standby -run .                                   # seed 1: two failovers and a transfer
//	go test -count=1 -v ./test/standby -timeout 0 -standby.duration=20m         # a new seed; it goes on after a failure
//	go test -count=1 -v ./test/standby -timeout 0 -run Mutants -standby.mutants # with each of five fixes switched off, it must fail
package standby
