package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"quorate/sidecar/host/credentials"
)

func TestInitNamesTheWaysToCertificates(t *testing.T) {
	dir := t.TempDir()
	file, other := filepath.Join(dir, "region.yaml"), filepath.Join(dir, "other")
	if _, err := credentials.NewAuthority(other, "bank"); err != nil {
		t.Fatal(err)
	}
	for name, args := range map[string][]string{
		"to stdout":              {"--region", "r1"},
		"not the first peer":     {"--region", "r2", "--out", file},
		"another cluster's CA":   {"--region", "r1", "--out", file, "--ca-dir", other},
		"a file in the CA's way": {"--region", "r1", "--out", file, "--ca-dir", filepath.Join(other, "ca.crt")},
		"both flags":             {"--region", "r1", "--out", file, "--ca-dir", other, "--insecure"},
	} {
		_, err := execute(t, append(append([]string{"init"}, threePeers...), args...)...)
		if exitCode(err) != exitUsage || !strings.Contains(err.Error(), "--ca-dir") || !strings.Contains(err.Error(), "--insecure") {
			t.Errorf("%s: %v", name, err)
		}
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) != 1 {
		t.Errorf("the refused commands have left %v: %v", left, err)
	}
}

func TestInitKeepsTheCAPrivate(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "quorate")
	in := initial{cluster: "main", region: "r1", peers: []string{"r1=10.1.0.5:7460"}, address: "10.1.0.5:7460", founds: true, out: filepath.Join(dir, "region.yaml")}
	for range 2 { // as after an interruption
		if err := in.planCertificates(); err != nil {
			t.Fatal(err)
		}
		if err := in.certify(io.Discard); err != nil {
			t.Fatal(err)
		}
	}
	for name, want := range map[string]os.FileMode{".": 0o755, "ca": 0o700, "ca/ca.key": 0o600, "r1.key": 0o600, "paxosctl.key": 0o600} {
		if info, err := os.Stat(filepath.Join(dir, name)); err != nil {
			t.Error(err)
		} else if info.Mode().Perm() != want {
			t.Errorf("%s has mode %v, want %v", name, info.Mode().Perm(), want)
		}
	}
}
