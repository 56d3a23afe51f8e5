package postgres

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// defaults are the settings of a server to which neither Settings nor its user gives another
// value.
var defaults = map[string]string{
	"wal_level":                 "logical",
	"max_wal_senders":           "10",
	"max_replication_slots":     "24",
	"max_connections":           "200",
	"shared_buffers":            "128MB",
	"max_prepared_transactions": "0",
	"shared_preload_libraries":  "plpgsql", // see "From files that you write" in docs/guides/installation.md
	"log_line_prefix":           "%m [%p] %a ",
	"timezone":                  "UTC",
}

// originsSetting bounds the replication origins from version 18 on. Before that
// max_replication_slots does.
const originsSetting = "max_active_replication_origins"

// arguments returns the settings for the command line, which no file and no ALTER SYSTEM
// overrides: where the server is found, and Settings.
func (s *Server) arguments() ([]string, error) {
	fixed := map[string]string{
		"listen_addresses":        "127.0.0.1",
		"port":                    strconv.Itoa(s.Port),
		"unix_socket_directories": s.SocketDir(),
	}
	origins, err := s.boundsOrigins()
	if err != nil {
		return nil, err
	}
	if slots, given := s.Settings["max_replication_slots"]; given && origins {
		fixed[originsSetting] = slots
	}
	maps.Copy(fixed, s.Settings)
	args := []string{"-D", s.DataDir()}
	for _, name := range slices.Sorted(maps.Keys(fixed)) {
		args = append(args, "-c", name+"="+fixed[name])
	}
	return args, nil
}

func (s *Server) boundsOrigins() (bool, error) {
	version, err := os.ReadFile(filepath.Join(s.DataDir(), "PG_VERSION"))
	major, _ := strconv.Atoi(strings.TrimSpace(string(version)))
	return major >= 18, err
}

const defaultsHeading = "\n# Defaults of the sandbox, which writes them once.\n"

// writeDefaults adds the defaults to the server's file unless it has them already.
func (s *Server) writeDefaults() error {
	path := filepath.Join(s.DataDir(), "postgresql.conf")
	text, err := os.ReadFile(path)
	if err != nil || bytes.Contains(text, []byte(defaultsHeading)) {
		return err
	}
	lasting := maps.Clone(defaults)
	if s.Wear != nil {
		lasting["timezone"] = wornTimeZone
	}
	origins, err := s.boundsOrigins()
	if err != nil {
		return err
	}
	if origins {
		lasting[originsSetting] = lasting["max_replication_slots"]
	}
	names := slices.Sorted(maps.Keys(lasting))
	// Beside another value on the command line the server would log an error at each reload.
	// So those of initdb go too.
	text = regexp.MustCompile(`(?m)^(`+strings.Join(names, "|")+`)\b`).ReplaceAll(text, []byte("#$1"))
	text = append(text, defaultsHeading...)
	for _, name := range names {
		if _, given := s.Settings[name]; !given {
			text = fmt.Appendf(text, "%s = '%s'\n", name, lasting[name])
		}
	}
	return os.WriteFile(path, text, 0o600) // it stays the file of the server's user
}
