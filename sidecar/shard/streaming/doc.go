// Package streaming looks after the stream from a region's server while large transactions run. It decides whether
// the server sends them while they run, and slows their writers to the pace of the regions.
//
// Invariants:
//
//   - Nothing here decides what the log holds. A failure costs time: the brake lets go by itself, and a stream that
//     meets an obstacle is followed by one in which the server sends each transaction at its commit.
//   - Such a stream lasts until no transaction that was running at the obstacle can be sent again.
//   - While no large transaction runs, the package sends no query and has no session. After an obstacle it asks
//     every two seconds whether that is past.
package streaming
