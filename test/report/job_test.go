package main

import (
	"fmt"
	"strings"
	"testing"

	"quorate/test/skip"
	"quorate/test/suite"
)

func TestATestThatHasNotRunFailsItsJob(t *testing.T) {
	skipped := func(reason string) string {
		return fmt.Sprintf(`{"Action":"output","Test":"TestA","Output":%q}
{"Action":"output","Test":"TestA","Output":"--- SKIP: TestA (0.00s)\n"}
{"Action":"skip","Test":"TestA"}`, reason)
	}
	for _, c := range []struct {
		name, events string
		again        bool
		want         string
	}{
		{name: "it passes", events: `{"Action":"pass","Test":"TestA"}`},
		{name: "the machine lacks something", events: skipped("NOT RUN: " + string(skip.NoKernelOption))},
		{name: "a repetition leaves it out", events: skipped("not under -short"), again: true},
		{name: "its name matches nothing", events: `{"Action":"pass"}`, again: true, want: "TestA has not run to its end"},
		{name: "only a subtest ends", events: `{"Action":"pass","Test":"TestA/part"}`, want: "TestA has not run to its end"},
		{name: "it lacks a flag", events: skipped("NOT RUN: " + string(skip.NotAsked)), want: "does not make it run: NOT RUN: it runs only on request"},
		{name: "it has another class", events: skipped("its class is release"), want: "does not make it run: its class is release"},
	} {
		err := checkAllRan(suite.Job{Tests: []string{"TestA"}, Again: c.again}, []byte(c.events))
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q", c.name, err, c.want)
		}
	}
}
