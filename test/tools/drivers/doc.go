// Package drivers has, for each common driver of PostgreSQL, a program that writes rows
// through the gateway while leadership is handed over and the leader is killed. The
// helpers between the lines "retry" and "end" are those of docs/guides/connecting.md and examples/retry.
package drivers
