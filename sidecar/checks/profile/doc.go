// Package profile finds what clients would notice if another region's PostgreSQL server took over:
// settings, rules of access, the superuser's password, collations, the major version, and the hardening that
// is not replicated. Each region
// reads its own profile, streams it to the others, and compares it with the leader's. A leader also asks the
// other regions whether their servers could have a new database.
//
// What is always true:
//
//   - The collations of a server are examined before the region takes any role with it. While an index
//     rests on a collation that has changed, StaleIndexes is true.
//   - No Problem has a password, a verifier, a digest of one, or the value of an option that may be secret.
//     Its text, which every role can read, quotes no rule of access.
//   - A difference is reported only if it is known. A region without a profile, such as one of an earlier
//     release, differs from none, and two verifiers may be of one password.
//   - Nothing is sent while nothing changes, and the files are read only after a reload or a restart.
//
// Left out: the settings of extensions, which may be secrets, and those that only change speed.
package profile
