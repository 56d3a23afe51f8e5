package main

import (
	"flag"
	"testing"

	"quorate/deploy/manual/manualtest"
)

var rewrite = flag.Bool("rewrite", false, "write docs/reference/quorate.md from the help texts")

func TestReference(t *testing.T) { manualtest.CheckReference(t, rootCommand(), *rewrite) }
