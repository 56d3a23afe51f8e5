// Package calm is the calm mode of the fault suite. It shows that a sound cluster is left alone.
//
// An ordinary load runs through the gateways of three regions, on links that carry packets: small and large rows, a
// table without a key, reads, dumps in a follower, and migrations between the dumps. Meanwhile a seed draws what machines
// and administrators do all day, in one region or in all. disturbances_test.go lists that. None of it is a fault, so
// a run fails at
//
//   - an election, a repair or a new copy;
//   - an ended session, or an error of a client;
//   - a probe that does not answer with 200;
//   - a problem in HEALTH, which also names throttles, that is still there 30 s after the last disturbance of a round.
//
// The run ends with a planned transfer. The clients of the gateways must go on without an error, and so must dumps and
// open transactions in the followers.
//
// The cluster has a lease that the drawn dips cannot exhaust, because an election is right once a lease has run out.
// The load is paced at 5 Mbit/s, and no time limit of the test itself is shorter than 30 s. So a busy machine does not
// fail a run, and no event has to be excused.
//
// Limits: only PostgreSQL's flushes are slowed, and not those of the sidecar's log.
//
// The test needs root and a C compiler. A seed repeats the plan, but not the run.
package calm
