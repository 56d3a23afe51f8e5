package extensions

import "quorate/test/skip"

// The clusters of this package run generated SQL.
func init() { skip.Package(skip.Generated) }
