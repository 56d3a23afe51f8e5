package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"quorate/sidecar/host/credentials"
	"quorate/sidecar/status/admin/adminserver"
	"quorate/sidecar/status/admin/admintest"
)

// TestCertificates creates a CA and certificates, and queries a region with them.
func TestCertificates(t *testing.T) {
	dir := t.TempDir()
	must := func(args ...string) string {
		t.Helper()
		out, err := run(t, args...)
		if err != nil {
			t.Fatalf("paxosctl %s: %v", strings.Join(args, " "), err)
		}
		return out
	}
	must("cert", "init", "demo", "--ca-dir", dir)
	must("cert", "issue", "--region", "r1", "--ca-dir", dir, "--out", dir, "--days", "3")
	must("cert", "issue", "--role", "read", "--ca-dir", dir, "--out", dir)

	keeper, err := credentials.Open(credentials.Files{CA: filepath.Join(dir, "ca.crt"), Cert: filepath.Join(dir, "r1.crt"), Key: filepath.Join(dir, "r1.key")})
	if err != nil {
		t.Fatal(err)
	}
	address := admintest.StartWith(t, func(c *adminserver.Config) { c.Keeper = keeper }, "r1").Region("r1").Address
	mine := filepath.Join(dir, "paxosctl.crt")
	if out := must("status", "--addr", address, "--cert", mine); !strings.Contains(out, "leader r1") {
		t.Errorf("status prints %s", out)
	}
	if out, err := run(t, "leader", "transfer", "--to", "r1", "--addr", address, "--cert", mine); exitCode(err) != exitError || !strings.Contains(err.Error(), "role operate") {
		t.Errorf("a transfer with role read: %s, %v", out, err)
	}
	if _, err := run(t, "status", "--addr", address); exitCode(err) != exitUnreachable || !strings.Contains(err.Error(), "--cert") {
		t.Errorf("without a certificate: %v", err)
	}
	t.Setenv("PAXOSCTL_CERT", mine)
	must("status", "--addr", address)

	plain := admintest.Start(t, "r1").Region("r1").Address
	if _, err := run(t, "status", "--addr", plain); exitCode(err) != exitUnreachable {
		t.Errorf("a region without TLS is believed: %v", err)
	}
	must("status", "--addr", plain, "--allow-plain")

	key, err := os.ReadFile(filepath.Join(dir, "r1.key"))
	if err != nil {
		t.Fatal(err)
	}
	must("cert", "renew", filepath.Join(dir, "r1.crt"), "--ca-dir", dir)
	if now, err := os.ReadFile(filepath.Join(dir, "r1.key")); err != nil || string(now) != string(key) {
		t.Errorf("the renewal changed the key, %v", err)
	}
	var shown []certificateView
	if err := json.Unmarshal([]byte(must("cert", "show", filepath.Join(dir, "r1.crt"), "-o", "json")), &shown); err != nil {
		t.Fatal(err)
	}
	if len(shown) != 1 || shown[0].Holder != "quorate://demo/r1" || time.Until(shown[0].Expires) < 300*24*time.Hour {
		t.Errorf("renewed to %+v", shown)
	}

	ca, err := credentials.OpenAuthority(dir)
	if err != nil {
		t.Fatal(err)
	}
	old, err := ca.Issue(t.TempDir(), "old", credentials.Identity{Region: "r2"}, nil, time.Nanosecond)
	if err != nil {
		t.Fatal(err)
	}
	if out := must("cert", "show", old.Cert); !strings.Contains(out, ", has expired") {
		t.Errorf("an expired certificate is shown as %s", out)
	}

	for says, args := range map[string][]string{
		"cert issue --ca-dir " + dir: {"cert", "init", "demo", "--ca-dir", dir},
		"cert renew":                 {"cert", "issue", "--region", "r1", "--ca-dir", dir, "--out", dir},
		"with --ca-dir":              {"cert", "issue", "--region", "r1", "--ca-dir", filepath.Join(dir, "none")},
	} {
		if _, err := run(t, args...); exitCode(err) != exitError || !strings.Contains(err.Error(), says) {
			t.Errorf("%v: %v, which should say %q", args, err, says)
		}
	}
	for _, tc := range []struct {
		says string
		args []string
	}{
		{"there is init", []string{"cert", "renamed"}},
		{"Usage: paxosctl cert init", []string{"cert", "init"}},
		{"--region or --role", []string{"cert", "issue"}},
		{"--region or --role", []string{"cert", "issue", "--role", "read", "--region", "r1"}},
		{"use read, operate", []string{"cert", "issue", "--role", "boss", "--ca-dir", dir}},
		{"at least 1", []string{"cert", "issue", "--region", "r3", "--days", "0", "--ca-dir", dir}},
		{"at least 1", []string{"cert", "renew", filepath.Join(dir, "r1.crt"), "--days", "0", "--ca-dir", dir}},
		{"Usage: paxosctl cert show", []string{"cert", "show"}},
	} {
		if _, err := run(t, tc.args...); exitCode(err) != exitUsage || !strings.Contains(err.Error(), tc.says) {
			t.Errorf("%v ends with code %d: %v, which should say %q", tc.args, exitCode(err), err, tc.says)
		}
	}
}
