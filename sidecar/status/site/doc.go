// Package site describes where a sidecar runs: as the usual installation of its machine, as a named instance beside
// others, or in a pod of the Helm chart.
//
// Invariants:
//
//   - The zero Site is the usual installation. Its paths never change, and Rewrite leaves its texts as they are.
//   - No directory of one site lies within that of another, so removing one leaves the others whole.
//   - Messages and fixes are written for the usual installation everywhere. Rewrite adapts them once, where they leave
//     a program. Rewriting a text again changes nothing.
//   - A pod prints each kind of package fixes in its own way. An instance has the commands of the usual installation, so
//     only its units, files and port are renamed, in sentences too.
package site
