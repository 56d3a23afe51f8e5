// Package admission decides whether this region's server would admit a client of a gateway, and what that client has to
// prove. It reads the server's rules (read.go), keeps a copy of those that are in force (copy.go, keeper.go), and tells an
// operator which of them the gateway does not uphold (problems.go). Package hba finds a client's line.
//
// What is always true:
//
//   - The copy changes only to a file that has no error, and that was not edited after the server loaded it.
//   - A file that differs from the copy, and has changed between a reload and its first reading, stays among the doubts
//     until the server has loaded a version that the sidecar has seen.
//   - A login that begins after a reload is judged by what was read after that reload.
//   - What cannot be evaluated admits nobody.
//   - The copy and the problems contain no password that an option of pg_hba.conf holds.
package admission
