package cluster

import (
	"bufio"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// Console runs paxosctl console until the test ends, and returns the address that it prints.
func (c *Cluster) Console() string {
	c.t.Helper()
	cmd := exec.Command(filepath.Join(Binaries(c.t), "paxosctl"), "console", "--dir", c.Dir)
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err = errors.Join(err, cmd.Start()); err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() {
		if err := errors.Join(cmd.Process.Signal(os.Interrupt), cmd.Wait()); err != nil {
			c.t.Errorf("paxosctl console after Ctrl-C: %v", err)
		}
	})
	url, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		c.t.Fatalf("paxosctl console printed no address: %v", err)
	}
	return strings.TrimSpace(url)
}
