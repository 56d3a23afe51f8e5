// Package clientcert judges a client's certificates as OpenSSL does for PostgreSQL. The verifier of crypto/x509 cannot
// stand in for that: it builds other chains, passes over some restrictions, refuses others, and knows no revocation
// lists. So this package takes only the parser and the signatures from there.
//
// What is always true:
//
//   - A chain with a restriction that this package cannot judge is refused.
//   - Verifier.Gaps names each CA and each list of the server's files that leads to such a refusal.
//   - Where OpenSSL's choice between two issuers or two lists depends on their order, the client must pass with both.
//
// It assumes OpenSSL's security level 2, which is the default of current distributions. The server does not tell its level.
package clientcert
