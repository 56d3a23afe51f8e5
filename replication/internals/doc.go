// Package internals tries, on a real server, everything that Quorate relies on and that PostgreSQL
// does not promise. assumptions.txt describes each item, and a test keeps that file complete.
//
// What always holds:
//
//   - A probe leaves nothing behind. It works in the maintenance database, on objects of its own,
//     in transactions that are rolled back. It needs nothing of Quorate to be installed.
//   - No probe waits for a synchronous standby or locks a table of an application, and together
//     they end within twice probeWithin, whichever locks other sessions hold.
//   - A probe that fails costs one Feature. One that could not be tried leaves its feature in doubt.
package internals
