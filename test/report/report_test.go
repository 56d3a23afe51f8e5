package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// sample has a test that passes, one that fails, two that are skipped, one that times out, and a
// package that does not compile.
const sample = `{"Action":"output","Package":"a","Test":"TestGood","Output":"=== RUN   TestGood\n"}
{"Action":"output","Package":"a","Test":"TestGood","Output":"    a_test.go:1: chatter\n"}
{"Action":"pass","Package":"a","Test":"TestGood/part","Elapsed":2}
{"Action":"pass","Package":"a","Test":"TestGood","Elapsed":2.5}
{"Action":"output","Package":"a","Test":"TestTool","Output":"    a_test.go:2: NOT RUN: npm is missing\n"}
{"Action":"skip","Package":"a","Test":"TestTool"}
{"Action":"output","Package":"a","Test":"TestShort","Output":"    a_test.go:3: needs PostgreSQL\n"}
{"Action":"skip","Package":"a","Test":"TestShort"}
{"Action":"output","Package":"b","Test":"TestBad","Output":"    b_test.go:1: got 1, "}
{"Action":"output","Package":"a","Output":"PASS\n"}
{"Action":"output","Package":"a","Output":"ok  \ta\t2.5s\n"}
{"Action":"pass","Package":"a","Elapsed":2.5}
{"Action":"output","Package":"b","Test":"TestBad","Output":"want 2\n"}
{"Action":"output","Package":"b","Test":"TestBad","Output":"--- FAIL: TestBad (7.00s)\n"}
{"Action":"fail","Package":"b","Test":"TestBad","Elapsed":7}
{"Action":"output","Package":"b","Test":"TestHangs","Output":"panic: test timed out after 1m0s\n"}
{"Action":"output","Package":"b","Output":"FAIL\tb\t60s\n"}
{"Action":"fail","Package":"b","Elapsed":60}
{"ImportPath":"c","Action":"build-output","Output":"c.go:1: undefined: x\n"}
a line that is no event
{"Action":"output","Package":"d","Test":"TestKilled","Output":"    d_test.go:1: last words\n"}
`

func write(t *testing.T, name, text string) (path string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestRun(t *testing.T) {
	const want = "ok  \ta\t2.5s\n" +
		"--- FAIL: TestBad (7.00s) in b\n    b_test.go:1: got 1, want 2\n" +
		"=== NAME  TestHangs\npanic: test timed out after 1m0s\nFAIL\tb\t60s\n" +
		"c.go:1: undefined: x\na line that is no event\n" +
		"=== NAME  TestKilled\n    d_test.go:1: last words\n"
	for _, code := range []int{0, 3} {
		var out strings.Builder
		kept := filepath.Join(t.TempDir(), "results", "units.json")
		err := run(&out, kept, []string{"sh", "-c", `cat "$0"; exit $1`, write(t, "events", sample), fmt.Sprint(code)})
		if exit, ok := errors.AsType[*exec.ExitError](err); code == 0 && err != nil || code != 0 && (!ok || exit.ExitCode() != code) {
			t.Errorf("a command that exits with %d: %v", code, err)
		}
		if out.String() != want {
			t.Errorf("printed:\n%s\nwant:\n%s", &out, want)
		}
		if events, err := os.ReadFile(kept); err != nil || string(events) != sample {
			t.Errorf("the file has:\n%s\n%v", events, err)
		}
	}
}

func TestSummary(t *testing.T) {
	var quick strings.Builder
	for n := range 20 {
		fmt.Fprintf(&quick, `{"Action":"pass","Package":"q","Test":"Test%d","Elapsed":0.1}`+"\n", n)
	}
	want := "the slowest of 22 tests:\n     7.0s  b TestBad\n     2.5s  a TestGood\n"
	for n := range 8 {
		want += fmt.Sprintf("     0.1s  q Test%d\n", n)
	}
	want += "NOT RUN a TestTool (units): npm is missing\nFAILED b TestBad (units)\nFAILED b (units)\n21 passed, 1 failed, 2 skipped\n"
	var out strings.Builder
	if err := summarize(&out, []string{write(t, "quick.json", quick.String()), write(t, "units.json", sample)}, true); err != nil || out.String() != want {
		t.Errorf("printed:\n%s\nwant:\n%s\n%v", &out, want, err)
	}
}
