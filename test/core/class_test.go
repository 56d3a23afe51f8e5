package core

import "quorate/test/skip"

// These are the clusters of make test.
func init() { skip.Package(skip.Quick) }
