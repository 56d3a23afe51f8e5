package core

import "quorate/test/skip"

// These are the clusters of go test ./... without flags.
func init() { skip.Package(skip.Quick) }
