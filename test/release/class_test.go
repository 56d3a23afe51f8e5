package release

import "quorate/test/skip"

// The tests of this package fetch Jaeger, SeaweedFS or Chromium.
func init() { skip.Package(skip.Release) }
