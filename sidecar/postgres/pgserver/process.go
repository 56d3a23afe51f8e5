package pgserver

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"strings"
	"time"
)

// Process is the server process of a session. It tells a server that has too much work from
// one that hangs: neither answers.
type Process struct {
	proc     string // where the system shows its processes
	pid      string
	switches string // how often it has had a processor, at the last call of AtWork
}

// ProcessOf returns the process with that id, as the server numbers it.
func ProcessOf(pid uint32) *Process { return &Process{proc: "/proc", pid: fmt.Sprint(pid)} }

// AtWork reports whether the process has a processor or waits for one, has had one since the
// last call, or may wait for another process of the server of which that is true. It is false
// for a process that this machine, or container, does not show.
func (p *Process) AtWork() bool {
	s := p.status()
	before := p.switches
	p.switches = s.switches
	return s.state == "R" || s.state != "" && before != "" && s.switches != before || s.state == "S" && anyRuns(p.proc, s.parent)
}

// processStatus is what AtWork needs to know of a process; nothing if it is not the server's.
type processStatus struct{ state, parent, switches string }

func (p *Process) status() processStatus {
	text, _ := os.ReadFile(p.proc + "/" + p.pid + "/status")
	name, s := "", processStatus{}
	for line := range strings.Lines(string(text)) {
		key, value, _ := strings.Cut(line, ":")
		value = strings.TrimSpace(value)
		switch key {
		case "Name":
			name = value
		case "State":
			s.state = value[:min(1, len(value))]
		case "PPid":
			s.parent = value
		case "voluntary_ctxt_switches", "nonvoluntary_ctxt_switches":
			s.switches += value + " "
		}
	}
	if name != "postgres" {
		return processStatus{}
	}
	return s
}

// anyRuns reports whether a process or any child of it has a processor or waits for one.
func anyRuns(proc, parent string) bool {
	if parent == "" {
		return false
	}
	for _, pid := range append([]string{parent}, childrenOf(proc, parent)...) {
		stat, _ := os.ReadFile(proc + "/" + pid + "/stat")
		if _, rest, _ := bytes.Cut(stat, []byte(") ")); bytes.HasPrefix(rest, []byte("R")) {
			return true
		}
	}
	return false
}

// WhileAlive returns a context that ends when alive has been false for silent, and in any case
// after most. Its cause says which.
func WhileAlive(ctx context.Context, silent, most time.Duration, alive func() bool) (context.Context, context.CancelFunc) {
	ctx, stop := context.WithTimeoutCause(ctx, most, fmt.Errorf("no answer for %s", most))
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		defer stop()
		const looks = 10 // a count, because this process may have been held up too
		for left := looks; left > 0; left-- {
			select {
			case <-ctx.Done():
				return
			case <-time.After(silent / looks):
			}
			if alive() {
				left = looks
			}
		}
		cancel(fmt.Errorf("no sign of life for %s or longer", silent))
	}()
	return ctx, func() { cancel(nil) }
}
