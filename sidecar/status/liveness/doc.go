// Package liveness decides whether a region can still do what a client needs, and whether it should leave
// the lead to another one. A Monitor is a pure state machine: evidence and elapsed time go in, and decisions
// come out. Package prover gathers the evidence and acts.
//
// Every duration is a share of one setting, stall_timeout. The figures here are for its default of 15 s.
//
// Invariants, exercised by TestGeneratedHistories:
//
//   - Busy is not dead. A region gives way only after it has waited 10 s for one proof. Time does not count in which
//     the server was seen at work on that proof, or in which the sidecar itself did not run.
//   - A region gives way only to one whose own proofs have all come promptly for 30 s. So where all regions are
//     slow, the leader stays.
//   - If a steady region exists, a leader gives way as soon as a proof is overdue, unless all regions have had their turn.
//   - Leadership does not go round where only the leader is slow, whichever region that is. Once all regions
//     have had their turn, a leader gives way only after 40 s without a proof.
//
// Assumed: the other regions' states are no older than a round trip. No promise about data depends on this package.
package liveness
