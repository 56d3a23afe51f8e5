package cputuning

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"quorate/test/skip"
)

// shareWith is what the processes of TestShareWith do.
func shareWith() {
	for _, sessions := range []int{crowd - 1, crowd, crowd / 2, crowd/2 - 1} {
		ShareWith(sessions)
		fmt.Print(niceOfSession(), " ")
	}
}

// niceOfSession returns the nice value of this process's session, or nothing if its session is
// the one that the kernel started with, which has none.
func niceOfSession() string {
	group, err := os.ReadFile("/proc/self/autogroup")
	if err != nil {
		return err.Error()
	}
	_, nice, _ := strings.Cut(strings.TrimSpace(string(group)), " nice ")
	return nice
}

func TestShareWith(t *testing.T) {
	if on, err := os.ReadFile("/proc/sys/kernel/sched_autogroup_enabled"); err != nil || strings.TrimSpace(string(on)) != "1" {
		skip.Because(t, skip.NoKernelOption, "kernel.sched_autogroup_enabled is not 1")
	}
	if os.Geteuid() != 0 {
		skip.Because(t, skip.NoRoot, "only root raises the share of a session")
	}
	for _, c := range []struct {
		name   string
		own    bool
		tuning string
		want   string
	}{
		{"in a session of its own", true, "", "0 -10 -10 0 "},
		{"turned off", true, "off", "0 0 0 0 "},
		{"in that of the tests, which keeps its share", false, "", strings.Repeat(niceOfSession()+" ", 4)},
	} {
		t.Run(c.name, func(t *testing.T) {
			cmd := exec.Command(os.Args[0])
			cmd.Env = append(os.Environ(), "SHARE_WITH=others", tuningVariable+"="+c.tuning)
			cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: c.own}
			if out, err := cmd.Output(); err != nil || string(out) != c.want {
				t.Errorf("nice values of the session: %q, %v; want %q", out, err, c.want)
			}
		})
	}
}
