package pgserver

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// activityIn returns an Activity with a /proc of its own, and a function that puts a process of the server there.
func activityIn(t *testing.T) (a *Activity, show func(pid int, state string, switches int)) {
	a = (&Server{common: &common{app: "quorate"}}).NewActivity()
	a.proc = t.TempDir()
	return a, func(pid int, state string, switches int) {
		t.Helper()
		dir := filepath.Join(a.proc, fmt.Sprint(pid))
		if err := os.RemoveAll(filepath.Join(dir, "status")); err != nil || state == "" {
			return
		}
		if err := os.MkdirAll(filepath.Join(dir, "task", fmt.Sprint(pid)), 0o700); err != nil {
			t.Fatal(err)
		}
		text := fmt.Sprintf("Name:\tpostgres\nState:\t%s\nPPid:\t1\nvoluntary_ctxt_switches:\t%d\n", state, switches)
		if err := os.WriteFile(filepath.Join(dir, "status"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func TestBusyOrHanging(t *testing.T) {
	names := map[Worker]string{Flusher: "quorate proof", Sender: "quorate", Checkers: "quorate vetting snapshot"}
	for _, c := range []struct {
		what        string
		worker      Worker
		state       string // empty: the process is not shown
		switches    int    // since the last look
		kind, event string
		unread      bool
		want        bool
	}{
		{"waits for a processor", Checkers, "R", 0, "client", "clientread", false, true},
		{"idle", Sender, "S", 3, "client", "walsenderwaitforwal", true, false},
		{"waits for a client's lock", Sender, "S", 0, "lock", "relation", false, true},
		{"stopped while it waits for a lock", Sender, "T", 0, "lock", "relation", false, false},
		{"stopped while it decodes", Sender, "T", 0, "", "", false, false},
		{"reads a spilled transaction", Sender, "D", 9, "io", "reorderbufferread", false, true},
		{"its disk hangs", Sender, "D", 0, "io", "reorderbufferread", false, false},
		{"flushes slowly", Flusher, "D", 9, "io", "walsync", false, false},
		{"waits for another's flush", Flusher, "S", 0, "lwlock", "walwrite", false, false},
		{"a follower leaves the stream unread", Sender, "S", 1, "client", "walsenderwritedata", true, true},
		{"the log takes nothing", Sender, "S", 1, "client", "walsenderwritedata", false, false},
		{"not shown, and decodes", Sender, "", 0, "", "", false, true},
		{"not shown, and idle", Sender, "", 0, "client", "walsenderwaitforwal", false, false},
		{"not shown, and in a write that PostgreSQL does not report", Flusher, "", 0, "", "", false, false},
	} {
		a, show := activityIn(t)
		a.server.waits.seen.sessions = []sessionWait{{20, names[c.worker], c.kind, c.event}, {21, "quorate replay", "lock", "relation"}}
		a.server.waits.answered = time.Now().Add(time.Hour)
		show(21, "R", 0)
		show(20, c.state, 5)
		a.Busy(c.worker, c.unread)
		show(20, c.state, 5+c.switches)
		if got := a.Busy(c.worker, c.unread); got != c.want {
			t.Errorf("%s: busy is %v", c.what, got)
		}
		a.server.waits.answered = time.Time{}
		if c.state != "R" && a.Busy(c.worker, c.unread) {
			t.Errorf("%s: busy, by an answer that is out of date", c.what)
		}
	}
}

func TestLoginBusyOrHanging(t *testing.T) {
	for _, c := range []struct {
		what, postmaster, newcomer string
		sharedLock, want           bool
	}{
		{"the postmaster waits for a processor", "R", "", false, true},
		{"the new process waits for one", "S", "R", false, true},
		{"the new process waits for a lock", "S", "S", true, true},
		{"the new process hangs", "S", "D", false, false},
		{"the postmaster is stopped", "T", "", true, false},
	} {
		a, show := activityIn(t)
		children := func(list string) {
			if err := os.WriteFile(filepath.Join(a.proc, "1/task/1/children"), []byte(list), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		a.server.main.Store(new("1"))
		a.server.waits.seen.sharedLock, a.server.waits.answered = c.sharedLock, time.Now().Add(time.Hour)
		show(1, c.postmaster, 0)
		show(20, "R", 0) // a client's long query
		children("20 ")
		a.BeforeLogin()
		show(21, c.newcomer, 0)
		children("20 21 ")
		if got := a.LoginBusy(); got != c.want {
			t.Errorf("%s: busy is %v", c.what, got)
		}
	}
}
