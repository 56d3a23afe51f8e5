package decoding

import "quorate/test/skip"

// The clusters of this package take minutes of processor time each.
func init() { skip.Package(skip.Release) }
