// Package upgrade decides which releases may work together. Only the last release, whose log level is catalog.LevelMin,
// runs beside this one. An older sidecar ignores what it does not know in an entry, so its database would differ silently.
//
// Invariants:
//
//   - No message of a consensus group is exchanged with a sidecar that is not known to read catalog.LevelMin.
//   - A database below that level is left as it is while an older sidecar answers, or one of the last release whose cluster
//     is below that level too.
//   - A database that was below ValuesLevel while its cluster had that level is known to differ, because it has computed values
//     that the leader has sent. The installation raises the level, so that is recorded first.
package upgrade
