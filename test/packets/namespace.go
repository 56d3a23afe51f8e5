package packets

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"

	"quorate/test/child"
)

// outerVariable names the network namespace that a program has left.
const outerVariable = "QUORATE_OUTER_NETWORK"

func namespace() string {
	name, _ := os.Readlink("/proc/self/ns/net") // without /proc, nothing counts as isolated
	return name
}

// Isolated reports whether this process runs in a namespace that Isolate has made.
func Isolated() bool {
	outer := os.Getenv(outerVariable)
	return outer != "" && outer != namespace()
}

// Isolate runs this program again in a new network namespace, and exits as that run does. It returns nil
// only in that run, which has a loopback device and no other.
func Isolate() error {
	if Isolated() {
		return ip("link set lo up", "rule add pref 100 lookup local", "rule del pref 0") // a Network's rules come first
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	again := exec.Command(self, os.Args[1:]...)
	again.Env = append(os.Environ(), outerVariable+"="+namespace())
	again.Stdout, again.Stderr = os.Stdout, os.Stderr
	again.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	ended, err := child.Start(again)
	if err != nil {
		return fmt.Errorf("make a network namespace, which needs root: %w", err)
	}
	<-ended
	os.Exit(again.ProcessState.ExitCode())
	return nil
}

// ip runs commands of the program ip.
func ip(commands ...string) error {
	if !Isolated() {
		return errors.New("this process has no network namespace of its own: call packets.Isolate first")
	}
	cmd := exec.Command("ip", "-batch", "-")
	cmd.Stdin = strings.NewReader(strings.Join(commands, "\n") + "\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("ip, which deploy/setup.sh iproute2 installs: %w: %s", err, out)
	}
	return nil
}
