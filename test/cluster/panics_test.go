package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"
)

func (r *recorded) Fatalf(format string, args ...any) {
	r.Error(fmt.Sprintf(format, args...))
	runtime.Goexit()
}

// A panic ends a wait at the next question, and fails the test even if the sidecar was started again.
func TestPanicEndsTheWait(t *testing.T) {
	const started = `{"level":"INFO","msg":"started","err":"panic: only quoted"}` + "\n"
	inner := &recorded{TB: t}
	c := &Cluster{t: inner, Dir: t.TempDir(), Names: []string{"r1"}}
	log := filepath.Join(c.Dir, "r1", "log", "quorate.log")
	if err := os.MkdirAll(filepath.Dir(log), 0o755); err != nil {
		t.Fatal(err)
	}
	c.watch()
	logs := []string{started, started + "pan", started + "panic: nil pointer\n\ngoroutine 7 [running]:\n" + started}
	asked, ended := 0, make(chan struct{})
	go func() {
		defer close(ended)
		c.Eventually(time.Minute, "a leader", func(context.Context) error {
			if asked++; asked > len(logs) {
				return nil
			}
			return errors.Join(errors.New("there is none"), os.WriteFile(log, []byte(logs[asked-1]), 0o644))
		})
	}()
	<-ended
	const want = "the sidecar of r1 has panicked:\npanic: nil pointer\n\ngoroutine 7"
	if said := strings.Join(inner.errors, "\n"); asked != len(logs) || !strings.HasPrefix(said, "a leader: "+want) {
		t.Errorf("after %d questions the wait says %q", asked, said)
	}
	inner.errors = nil
	if said := inner.end(); !strings.Contains(said, want) {
		t.Errorf("the guard says %q", said)
	}
}
