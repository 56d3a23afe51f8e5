// Command bench measures Quorate beside what PostgreSQL itself offers for the same
// purpose, in one run on one machine.
//
//	go run ./test/bench [-only REGEXP] [-v]
//
// It prints a table and then, last, one line for each figure:
//
//	bench NAME quorate=V peer=V ratio=R target=<=T unit=U
//
// ratio is quorate ÷ peer. Figures with target none are reported, but not judged. With
// SHORT=1 in the environment the turns are few and short.
//
// For every figure:
//
//   - Contenders take short turns (A B A B …) on servers with the same settings, under the
//     load of the same pgbench with prepared statements. If there is a delay, they use
//     the same relays, and the delay is measured too.
//   - Where Quorate's clients go through its gateway, the peer is measured twice: directly,
//     and behind PgBouncer in the figure whose name ends with _pgbouncer.
//   - A turn begins when every replica of both contenders has applied everything that
//     earlier turns wrote.
//   - A figure uses everything that its turns measured: the latencies of all turns
//     together, and for throughput the median of the rounds' ratios. Left out are each
//     contender's first turn, as a warm-up, and the first fifth of the others.
//   - If a part fails, the command fails after it has printed the other figures.
//
// Directory results has recorded figures, with the load of each part. These parts have none:
//
//   - least: a bare log of SQL changes without elections or encryption, which shows how much of the work is necessary.
//   - cores: a leader with a core of its own.
//   - distant: a leader that is 80 ms from a majority.
//   - flexible: commits with a quorum of two.
//   - logical: native logical replication to four subscribers.
//   - near: failovers with a lease of 0.5 s and no delays.
package main
