// Package prover has a region prove what a client needs, and gives up its leaderships when it cannot. Package
// liveness names the proofs and decides; this package gathers the evidence, acts, and reports.
//
// What is always true:
//
//   - The goroutine that decides waits neither for the server, nor for a disk, nor for the region's monitor. Each
//     attempt at a proof has a goroutine of its own, which may hang.
//   - Stepping down writes nothing to the server or to a disk.
//   - A proof is attempted only if nothing else has passed it lately. No proof adds an entry to a log.
package prover
