// Package console serves a web page that shows the cluster live, at /console/ of a
// sidecar's listen.admin. Proxy brings it to a browser that has no certificate.
//
//	GET /console/                           the page, from the files in assets
//	GET /console/api/state?cut_off=         regions, shards and recent commits
//	GET /console/api/round-trips            between all regions
//	GET /console/api/links                  their rates and losses
//	GET /console/api/doctor                 the findings of paxosctl doctor
//	GET /console/api/capacity               disks, logs and certificates
//	GET /console/api/services               backups, replication slots and the history
//	GET /console/api/commit?shard=&slot=    one commit's way through the regions
//	GET /console/api/viewer                 what only the proxy knows: see Viewer
//
// The JSON is private to the page, and changes with it.
//
// What is always true:
//
//   - It only reads, and shows nothing that role read may not see: no row values.
//   - The page loads nothing from another origin, and parses no string as HTML. Its
//     Content-Security-Policy makes the browser enforce both.
//   - It costs nothing while no page is open. Pages that are open share their answers.
//   - A region that does not answer, or runs a version without a console, delays an
//     answer by a bounded time, and its figures are missing instead of zero.
//   - Proxy shows the view of a region that is cut off only if no sidecar of a majority answers it.
package console
