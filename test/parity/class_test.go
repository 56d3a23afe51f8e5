package parity

import "quorate/test/skip"

// The clusters of this package run generated sessions.
func init() { skip.Package(skip.Generated) }
