package cputuning

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// TestMain is, in the processes that TestCoarseTimers starts, a program with coarse timers.
func TestMain(m *testing.M) {
	if os.Getenv("SHARE_WITH") != "" {
		shareWith()
		os.Exit(0)
	}
	if os.Getenv("COARSE_TIMERS_OF") != "" {
		CoarseTimers(false)
		slack, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
		_, told := os.LookupEnv(startedAgain)
		fmt.Println(os.Getpid(), slack, err, told, os.Args[1:])
		os.Exit(0)
	}
	os.Exit(m.Run())
}

func TestCoarseTimers(t *testing.T) {
	for _, c := range []struct {
		name, variable string
		coarse         bool
	}{
		{"started as usual", "COARSE_TIMERS_OF=a test", true},
		// A kernel that forgets the slack must not make it start again and again.
		{"started again already", startedAgain + "=1", false},
		{"turned off", tuningVariable + "=off", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			cmd := exec.Command(os.Args[0], "an argument")
			cmd.Env = append(os.Environ(), "COARSE_TIMERS_OF=a test", c.variable)
			out, err := cmd.Output()
			if err != nil {
				t.Fatal(err)
			}
			got := strings.Fields(string(out))
			if want := fmt.Sprint(cmd.Process.Pid); len(got) < 3 || got[0] != want || (got[1] == fmt.Sprint(timerSlack)) != c.coarse {
				t.Errorf("process %s, slack, error, variable left and arguments: %s", want, out)
			}
			if !strings.HasSuffix(string(out), " <nil> false [an argument]\n") {
				t.Errorf("error, variable left and arguments: %s", out)
			}
		})
	}
}
