package sqltext

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"
)

// askAll asks each question about a text, as a client's and as the body of a routine.
func askAll(text string) {
	routine := AnalyzeRoutine("plpgsql", text)
	for _, a := range []*Analysis{Analyze(text, false), routine} {
		a.Effects()
		a.EachCall(func(Name) {})
		a.Works()
	}
	routine.MayChangeSession()
	routine.RunsArgument("a")
	routine.RunsData("a")
}

// TestLongTexts repeats what could make a reader look far ahead or back, in texts of up to 1 MB.
func TestLongTexts(t *testing.T) {
	for _, c := range []struct{ first, opening, closing string }{
		{"SELECT ", "set_config(", ",0)"},
		{"SELECT ", "1 FROM (SELECT ", ")"},
		{"WITH ", "a# AS (INSERT INTO t, UPDATE t ON CONFLICT), ", ""},
		{"", "SET a.b# = 1;", ""},
		{"", "set.xmin.", ""},
		{"DECLARE q text := 'SELECT 1'; BEGIN ", "EXECUTE q; b = '';", ""},
		{"EXECUTE 'SELECT ' || ", "format('%1$s%1$s', ", ")"},
		{"", "DO $a#$", "$a#$"},
	} {
		spent := func(repetitions int) time.Duration {
			var text strings.Builder
			text.WriteString(c.first)
			for i := range repetitions {
				text.WriteString(strings.ReplaceAll(c.opening, "#", fmt.Sprint(i)))
			}
			for i := range repetitions {
				text.WriteString(strings.ReplaceAll(c.closing, "#", fmt.Sprint(repetitions-1-i)))
			}
			began := processorTime(t)
			askAll(text.String())
			return processorTime(t) - began
		}
		// A linear reader needs 10 times as long, and a quadratic one 100 times.
		if short, long := spent(2000), spent(20_000); long > 40*short+500*time.Millisecond {
			t.Errorf("%q takes %v, and %v at ten times the length", c.opening, short, long)
		}
	}
}

// processorTime does not depend on what else the machine runs.
func processorTime(t *testing.T) time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		t.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano())
}
