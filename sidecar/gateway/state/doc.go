// Package state reads what a session has beside its data, and gives that to a session with another server. It knows
// connections and the tracker, but neither the client's session nor the gateway.
//
// At a transfer, Read asks the old server while the client is held. For a failover, Read asks it ahead of time, and
// State.After adds what the tracker has followed since. State.Restore takes both. A Survey finds the routines and other
// objects by which a session can change without its statements showing it, in the graph of package graph.
//
// What is always true:
//
//   - The questions leave nothing in the client's session, and its statement_timeout does not end them.
//   - Restore succeeds only if the next session has the settings, role, channels and prepared statements of the State.
//   - A survey errs on one side: it may name a routine that changes nothing.
package state
