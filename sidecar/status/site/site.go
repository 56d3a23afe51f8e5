package site

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"

	"github.com/jackc/pgx/v5/pgconn"
)

const (
	// InstanceVariable names the instance where no flag does.
	InstanceVariable = "QUORATE_INSTANCE"
	// RootVariable names a directory that stands for / in the paths of all sites.
	RootVariable = "QUORATE_ROOT"
)

const (
	usualDirectory     = "quorate"
	instancesDirectory = "quorate-instances"
	configName         = "region.yaml"
)

// Site is where a sidecar runs.
type Site struct {
	Instance     string // empty: the usual installation
	PostgresPort uint16 // of its server; 0: not known
	Pod          string // empty: it runs on a machine
}

// Here returns the site that the environment of this process describes.
func Here() Site { return Site{Instance: os.Getenv(InstanceVariable), Pod: os.Getenv(PodVariable)} }

// WithServer returns the site with the port of the server at dsn, which is empty in a region without a database.
func (s Site) WithServer(dsn string) Site {
	if parsed, err := pgconn.ParseConfig(dsn); dsn != "" && err == nil {
		s.PostgresPort = parsed.Port
	}
	return s
}

// instanceName needs no escaping in a path, in the name of a systemd unit or in a shell.
var instanceName = regexp.MustCompile(`^[a-z0-9][a-z0-9_-]{0,31}$`)

// Validate returns an error if the instance or the pod has a name that cannot be used.
func (s Site) Validate() error {
	if s.Instance != "" && !instanceName.MatchString(s.Instance) {
		return fmt.Errorf("%q cannot be the name of an instance: use at most 32 lower-case letters, digits, _ and -, and begin with a letter or a digit", s.Instance)
	}
	if s.Pod != "" && !podName.MatchString(s.Pod) {
		return fmt.Errorf("%s: %q is not the name of a pod", PodVariable, s.Pod)
	}
	return nil
}

func (s Site) String() string {
	if s.Instance == "" {
		return "the sidecar without an instance name"
	}
	return "instance " + s.Instance
}

// Unit is the name of the sidecar's systemd unit.
func (s Site) Unit() string {
	if s.Instance == "" {
		return "quorate"
	}
	return "quorate@" + s.Instance
}

// ConfigDir holds the configuration and the certificates.
func (s Site) ConfigDir() string { return s.directory("etc") }

// ConfigFile is the file that the systemd unit reads.
func (s Site) ConfigFile() string { return filepath.Join(s.ConfigDir(), configName) }

// DataDir is the directory that the systemd unit may write to.
func (s Site) DataDir() string { return s.directory("var/lib") }

func (s Site) directory(parent string) string {
	if s.Instance == "" {
		return filepath.Join(root(), parent, usualDirectory)
	}
	return filepath.Join(root(), parent, instancesDirectory, s.Instance)
}

func root() string { return cmp.Or(os.Getenv(RootVariable), "/") }

// OfFile returns the site whose configuration file this is, if it is any site's.
func OfFile(file string) (s Site, ok bool) {
	file, err := filepath.Abs(file)
	if err != nil {
		return Site{}, false
	}
	if file == s.ConfigFile() {
		return s, true
	}
	s.Instance = filepath.Base(filepath.Dir(file))
	return s, s.Validate() == nil && file == s.ConfigFile()
}

// Configured lists the sites of this machine that have a configuration file, the usual installation first.
func Configured() ([]Site, error) {
	entries, err := os.ReadDir(filepath.Join(root(), "etc", instancesDirectory))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("list the instances: %w", err)
	}
	var sites []Site
	add := func(s Site) {
		if s.Validate() == nil && s.IsConfigured() {
			sites = append(sites, s)
		}
	}
	add(Site{})
	for _, e := range entries {
		add(Site{Instance: e.Name()})
	}
	return sites, nil
}

// InstanceNames lists the named instances of this machine, as far as this user can see them.
func InstanceNames() (names []string) {
	sites, _ := Configured()
	for _, s := range sites {
		if s.Instance != "" {
			names = append(names, s.Instance)
		}
	}
	return names
}

// IsConfigured reports whether the site has a configuration file, or may have one that this user cannot see.
func (s Site) IsConfigured() bool {
	_, err := os.Stat(s.ConfigFile())
	return err == nil || errors.Is(err, fs.ErrPermission)
}
