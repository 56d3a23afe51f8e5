// Package outage turns a failure to connect into an operator's words. HEALTH, paxosctl and the console all use it.
//
// What is always true:
//
//   - A text claims only what the failure shows. A sidecar that is silent may be stopped, or the network may be cut.
//   - A failure that the package does not know keeps its words, and so does a text that was translated before.
//
// The sidecars' logs keep the words of gRPC and of the PostgreSQL driver.
package outage
