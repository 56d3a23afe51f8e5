package store

import "quorate/test/skip"

// Some tests of this package fetch SeaweedFS.
func init() { skip.Package(skip.Release) }
