// Package instances runs two clusters on one machine with the real programs, as docs/guides/installation.md
// describes. A directory stands for the root of each machine, and the test starts the sidecars as their units would.
// test/package/machines.sh follows that page under systemd.
package instances
