package cluster

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// Paxosctl runs the command on this sandbox and returns its output.
func (c *Cluster) Paxosctl(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, filepath.Join(Binaries(c.t), "paxosctl"), append(args, "--dir", c.Dir)...)
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// ctl is Paxosctl for a command that must succeed.
func (c *Cluster) ctl(args ...string) string {
	c.t.Helper()
	out, err := c.Paxosctl(args...)
	if err != nil {
		c.t.Fatalf("paxosctl %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return out
}

// HandOver transfers leadership to a region, trying again while that region is not
// ready for it, and returns the output of paxosctl.
func (c *Cluster) HandOver(to string, flags ...string) string {
	c.t.Helper()
	var said string
	c.Eventually(time.Minute, "leadership for "+to, func(ctx context.Context) error {
		out, err := c.Paxosctl(append([]string{"leader", "transfer", "--to", to}, flags...)...)
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		said = out
		if leader := c.Leader(); leader != to {
			return fmt.Errorf("%s leads", leader)
		}
		return nil
	})
	return said
}

// MetricsAt returns the answer that Prometheus would get at an address.
func MetricsAt(t testing.TB, address string) string {
	t.Helper()
	res, err := http.Get("http://" + address + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
