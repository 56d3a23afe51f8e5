package main

import (
	"testing"

	"quorate/deploy/manual/manualtest"
)

func TestReference(t *testing.T) { manualtest.CheckReference(t, newRootCommand(), *rewrite) }
