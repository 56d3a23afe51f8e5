package pgserver

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

func TestProcessAtWork(t *testing.T) {
	proc := t.TempDir()
	write := func(name, text string) {
		t.Helper()
		path := filepath.Join(proc, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("1/task/1/children", "20 21 ")
	p := &Process{proc: proc, pid: "20"}
	if p.AtWork() {
		t.Error("a process that does not exist is at work")
	}
	for _, c := range []struct {
		what, name, state string
		switches          int
		other             string // state of another process of the server
		want              bool
	}{
		{"first seen asleep", "postgres", "S (sleeping)", 5, "S", false},
		{"still asleep", "postgres", "S (sleeping)", 5, "S", false},
		{"asleep again", "postgres", "S (sleeping)", 6, "S", true},
		{"may wait for another", "postgres", "S (sleeping)", 6, "R", true},
		{"waits for a processor", "postgres", "R (running)", 6, "S", true},
		{"stopped", "postgres", "T (stopped)", 6, "R", false},
		{"its disk hangs", "postgres", "D (disk sleep)", 6, "R", false},
		{"another program", "sh", "R (running)", 8, "R", false},
	} {
		write("20/status", fmt.Sprintf("Name:\t%s\nState:\t%s\nPPid:\t1\nvoluntary_ctxt_switches:\t%d\nnonvoluntary_ctxt_switches:\t7\n", c.name, c.state, c.switches))
		write("21/stat", "21 (postgres) "+c.other+" 1 21 21 0")
		if got := p.AtWork(); got != c.want {
			t.Errorf("%s: %v, want %v", c.what, got, c.want)
		}
	}
}
