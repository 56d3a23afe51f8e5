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

func printVersions(out io.Writer) error {
	bin, err := postgres.BinDir()
	if err != nil {
		return err
	}
	version, err := exec.Command(filepath.Join(bin, "postgres"), "--version").Output()
	if err != nil {
		return fmt.Errorf("ask postgres in %s for its version: %v", bin, err)
	}
	_, err = fmt.Fprintf(out, "%s; %s in %s\n", runtime.Version(), strings.TrimSpace(string(version)), bin)
	return err
}
