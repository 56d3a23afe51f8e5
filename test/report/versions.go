package main

import (
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"

	"quorate/deploy/sandbox/postgres"
)

// serverVersion returns the directory of the PostgreSQL that the tests would start, and what its server calls its version.
func serverVersion() (bin, version string, err error) {
	if bin, err = postgres.BinDir(); err != nil {
		return "", "", err
	}
	said, err := exec.Command(filepath.Join(bin, "postgres"), "--version").Output()
	if err != nil {
		return "", "", fmt.Errorf("ask postgres in %s for its version: %v", bin, err)
	}
	return bin, strings.TrimSpace(string(said)), nil
}

func printVersions(out io.Writer) error {
	bin, version, err := serverVersion()
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(out, "%s; %s in %s\n", runtime.Version(), version, bin)
	return err
}
