package main

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/shard/durablelog"
)

// checkDirectories returns what a start would find wrong with the directories that the
// configuration names, each fault with its setting. The warnings are about what it can do
// without.
func checkDirectories(cfg config.Config) (warnings []error, err error) {
	if err := checkDirectory(cfg.DataDir); err != nil {
		return nil, fmt.Errorf("data_dir: %w", err)
	}
	var faults []error
	id, err := cluster.LoadIdentity(cfg.DataDir)
	switch {
	case err != nil:
		faults = append(faults, fmt.Errorf("data_dir: %w", err))
	case id != nil && (id.Cluster != cfg.Cluster || id.Region != cfg.Region):
		faults = append(faults, fmt.Errorf("data_dir: %s belongs to region %s of cluster %s; each sidecar needs its own", cfg.DataDir, id.Region, id.Cluster))
	}
	warnings, err = checkLog(cfg.Log, id != nil && id.Began)
	if err != nil {
		faults = append(faults, err)
	}
	if bin := cfg.Postgres.BinDir; bin != "" && cfg.Own().HasDatabase() {
		if _, err := os.Stat(filepath.Join(bin, "pg_dump")); err != nil {
			faults = append(faults, fmt.Errorf("postgres.bin_dir: no pg_dump there: %w", err))
		}
	}
	if cfg.Backup.Enabled() {
		if _, err := cfg.Backup.Open(nil, 0); err != nil {
			faults = append(faults, err)
		}
		if err := checkStore(cfg.Backup.Store); err != nil {
			warnings = append(warnings, fmt.Errorf("backup.store: %w", err))
		}
	}
	return warnings, errors.Join(faults...)
}

// checkStore reports whether backups can be stored, if the store is a directory. The sidecar runs without it.
func checkStore(location string) error {
	if !filepath.IsAbs(location) {
		return nil
	}
	if _, err := os.Stat(location); err != nil {
		return fmt.Errorf("%w: create or mount it", err)
	}
	return checkDirectory(location)
}

// checkLog returns what a start would find wrong with the log's directories. The region has
// a log if it began. Of several directories it can do without some.
func checkLog(l config.Log, began bool) (warnings []error, err error) {
	setting := "log.dirs"
	if len(l.Dirs) == 0 {
		setting = "log.dir"
		if err := checkDirectory(l.Dir); err != nil {
			return nil, fmt.Errorf("%s: %w", setting, err)
		}
	}
	lost, err := durablelog.Check(l)
	for _, one := range lost {
		warnings = append(warnings, fmt.Errorf("%s: %w", setting, one))
	}
	if err != nil {
		return warnings, fmt.Errorf("%s: %w", setting, err)
	}
	if began && !slices.ContainsFunc(l.Directories(), holdsLog) {
		return warnings, fmt.Errorf("%s: there is no log in %s, and this region has one: name its directory, or stop the sidecar and move the log", setting, strings.Join(l.Directories(), ", "))
	}
	return warnings, nil
}

// checkDirectory reports whether the sidecar can keep files in dir, which it makes if
// that is missing.
func checkDirectory(dir string) error {
	info, err := os.Stat(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if !info.IsDir() {
		return fmt.Errorf("%s is no directory", dir)
	}
	if err := unix.Access(dir, unix.R_OK|unix.W_OK|unix.X_OK); err != nil {
		return fmt.Errorf("%s cannot be written by this user: %w; run the check as the user of the sidecar", dir, err)
	}
	return nil
}

// holdsLog reports whether dir has files of a log. A new disk has others.
func holdsLog(dir string) bool {
	files, err := fs.Glob(os.DirFS(dir), "*.log")
	return err == nil && len(files) > 0
}

// foreignAddresses returns the settings of section listen whose address is not this
// machine's, so that the sidecar could not listen there.
func foreignAddresses(l config.Listen) []string {
	var foreign []string
	for _, a := range []struct{ setting, address string }{
		{"peer", l.Peer}, {"admin", l.Admin}, {"probes", l.Probes}, {"postgres", l.Postgres}, {"postgres_read", l.PostgresRead},
	} {
		host, _, err := net.SplitHostPort(a.address)
		if err != nil {
			continue // empty
		}
		if _, err := netip.ParseAddr(host); err != nil {
			continue // a name, or every address
		}
		socket, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
		if errors.Is(err, unix.EADDRNOTAVAIL) {
			foreign = append(foreign, fmt.Sprintf("listen.%s: %s is not an address of this machine: the sidecar will not start here", a.setting, host))
		}
		if err == nil {
			socket.Close()
		}
	}
	return foreign
}
