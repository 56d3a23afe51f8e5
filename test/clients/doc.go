// Package clients runs other people's test suites through a follower's gateway and on a plain
// server, and compares the results: make test-release PART=clients. That takes minutes, and is no part of CI.
package clients
