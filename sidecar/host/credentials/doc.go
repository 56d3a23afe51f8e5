// Package credentials is the one place that builds TLS credentials: for the ports of a
// sidecar, for its connections to other regions, and for paxosctl. Every client needs a
// certificate of the cluster, except those of the gateway, which have passwords (Anyone).
//
// A certificate carries one URI among its subject alternative names, which says who
// holds it (Identity):
//
//	quorate://CLUSTER/REGION     the sidecar of a region
//	quorate://CLUSTER/role/ROLE  an operator, a monitor or a client of the change feed
//
// What is always true:
//
//   - TLS 1.3, except for clients of the gateway. Both sides show a certificate, and both
//     are verified against the same CA file and by their identity. Host names and addresses are not checked: regions are
//     reached through relays, tunnels and changing addresses.
//   - Neither side accepts a certificate of another cluster, even of the same CA.
//   - A Keeper that was opened always has a usable certificate: what replaces its files
//     is used only if all three belong together and name the same holder as before.
//
// Files are read again every reloadInterval. Connections that exist go on with the
// certificate that they began with.
//
// Another kind of encryption must be known to Of (tls.go) and to Guard (guard.go), or its
// callers are taken for ones without a certificate. NATS gets its TLS settings in
// consumers/changefeed/changefeed.go.
//
// Out of scope: revocation lists. A region is shut out by taking it off the list of
// regions; to shut out an operator's certificate, replace the CA.
package credentials
