package tracing

import "quorate/test/skip"

// Some tests of this package fetch Jaeger.
func init() { skip.Package(skip.Release) }
