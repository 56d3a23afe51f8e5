package logins

import (
	"flag"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"quorate/test/child"
	"quorate/test/skip"
)

// isolatedVariable is set in the run that has namespaces of its own.
const isolatedVariable = "QUORATE_LOGINS_ISOLATED"

// notIsolated is why this process has no such namespaces.
var notIsolated error

func TestMain(m *testing.M) {
	if flag.Parse(); !testing.Short() && os.Getenv(isolatedVariable) == "" {
		notIsolated = runIsolated()
	}
	os.Exit(m.Run())
}

// runIsolated runs this program again in new namespaces, and exits as that run does. Whatever that run leaves behind
// ends with it. Its first process is a shell, which reaps the orphans of a killed server.
func runIsolated() error {
	unshare := func(command ...string) *exec.Cmd {
		return exec.Command("unshare", append([]string{"--net", "--ipc", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"}, command...)...)
	}
	if out, err := unshare("true").CombinedOutput(); err != nil {
		return fmt.Errorf("unshare: %w: %s", err, out)
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	again := unshare(append([]string{"sh", "-c", `"$@"; exit $?`, "sh", self}, os.Args[1:]...)...)
	again.Env, again.Stdout, again.Stderr = append(os.Environ(), isolatedVariable+"=1"), os.Stdout, os.Stderr
	ended, err := child.Start(again)
	if err != nil {
		return err
	}
	<-ended
	os.Exit(again.ProcessState.ExitCode())
	return nil
}

// The machines from which clients come.
var (
	office     = netip.MustParseAddr("10.8.0.2") // also the source of connections that choose none
	machines   = []netip.Addr{office, ip("10.8.1.9"), ip("10.20.0.5"), ip("10.30.0.1"), ip("fd00:8::2"), ip("fd00:20::5"), ip("10.1.0.77"), ip("10.1.0.5"), ip("127.0.0.1"), ip("::1")}
	ip         = netip.MustParseAddr
	hostsFile  = "127.0.0.1 localhost\n::1 localhost\n10.8.0.2 app1.corp.example\nfd00:8::2 app6.corp.example\n10.20.0.5 Pay.Branch.Example\n"
	ipCommands = `link set lo up
address add 10.9.0.7/32 dev lo
address add 10.8.0.2/32 dev lo
route replace local 10.9.0.7 dev lo src 10.8.0.2 table local
address add 10.1.0.5/24 dev lo
address add 10.2.0.5/24 dev lo
address add 10.3.0.5/24 dev lo
address add fd00:1::5/64 dev lo nodad
route add local 10.0.0.0/8 dev lo
route add local fd00::/16 dev lo
`
)

// makeNetwork gives the namespace its addresses. Most machines have only a route, so that samehost does not match them.
// Names come from the hosts file alone.
var makeNetwork = sync.OnceValue(func() error {
	batch := exec.Command("ip", "-batch", "-")
	batch.Stdin = strings.NewReader(ipCommands)
	if out, err := batch.CombinedOutput(); err != nil {
		return fmt.Errorf("ip: %w: %s", err, out)
	}
	dir, err := os.MkdirTemp("", "quorate-logins-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir) // a mounted file outlasts its name
	for name, text := range map[string]string{"hosts": hostsFile, "nsswitch.conf": "passwd: files\ngroup: files\nhosts: files\n"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			return err
		}
		if out, err := exec.Command("mount", "--bind", filepath.Join(dir, name), "/etc/"+name).CombinedOutput(); err != nil {
			return fmt.Errorf("mount: %w: %s", err, out)
		}
	}
	return nil
})

// prepare skips the test unless it has its namespaces and programs.
func prepare(t *testing.T, programs ...string) {
	t.Helper()
	if skip.Needs(t, "a cluster"); notIsolated != nil {
		skip.Because(t, skip.NoRoot, "%v", notIsolated)
	}
	for _, program := range append(programs, "ip") {
		if _, err := exec.LookPath(program); err != nil {
			skip.Because(t, skip.NoProgram, "%s: run deploy/setup.sh logins", program)
		}
	}
	if err := makeNetwork(); err != nil {
		t.Fatal(err)
	}
}
