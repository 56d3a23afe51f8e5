package gateway

import "quorate/test/skip"

// go test ./... runs the tests of this package that start a server. One that takes seconds names the class Long.
func init() { skip.Package(skip.Quick) }
