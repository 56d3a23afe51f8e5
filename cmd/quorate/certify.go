package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"quorate/sidecar/host/credentials"
)

// planCertificates chooses where the CA and the certificates go. It refuses what can be known to fail before anything is changed.
func (in *initial) planCertificates() error {
	switch {
	case in.insecure && (in.caDir != "" || in.hosts != nil):
		return errors.New("--insecure makes no certificates, so it goes without --ca-dir and --host")
	case in.insecure:
		return nil
	case in.out == "":
		return errors.New("the certificates are written beside the file, so give --out or --start, with --ca-dir if you have a CA already; " + orInsecure)
	}
	if in.tls = in.certificateFiles(); in.caDir == "" {
		in.caDir = credentials.AuthorityBeside(in.out)
		// Its owner could read the key, and may have put a CA of their own there.
		var dir unix.Stat_t
		if unix.Lstat(in.caDir, &dir) == nil && int(dir.Uid) != os.Geteuid() {
			return uncertified(fmt.Errorf("%s belongs to another user", in.caDir))
		}
	}
	switch ca, err := credentials.OpenAuthority(in.caDir); {
	case errors.Is(err, fs.ErrNotExist) && in.creates():
	case errors.Is(err, fs.ErrNotExist): // the others would not trust a new one
		return fmt.Errorf("%s has no CA, and only the first --peer makes one: name a copy of that with --ca-dir, or begin with one region and use paxosctl member add; %s", in.caDir, orInsecure)
	case err != nil:
		return uncertified(err)
	case ca.Cluster != in.cluster:
		return uncertified(fmt.Errorf("the CA in %s is that of cluster %s, and --cluster is %s", in.caDir, ca.Cluster, in.cluster))
	}
	return nil
}

const orInsecure = "or give --insecure, which lets anyone who can reach the sidecar's ports read and change everything"

func uncertified(cause error) error {
	return fmt.Errorf("cannot make certificates: %w; correct that, or choose another --ca-dir or --out; %s", cause, orInsecure)
}

// certify makes the certificates that planCertificates has planned, and says where they are.
func (in *initial) certify(log io.Writer) error {
	if err := in.issue(); err != nil {
		return uncertified(err)
	}
	dir := filepath.Dir(in.tls.Cert)
	if _, err := credentials.Open(in.tls); err != nil {
		return fmt.Errorf("%w: move the certificates in %s away, and repeat the command", err, dir)
	}
	fmt.Fprintf(log, "-- certificates are in %s; move the CA in %s off this machine when the regions have joined\n", dir, in.caDir)
	if os.Geteuid() != 0 {
		fmt.Fprintf(log, "-- until then, let only root read its key: sudo chown -R root: %s\n", in.caDir)
	}
	return nil
}

// certificateLife is that of the certificates which init issues.
const certificateLife = 365 * 24 * time.Hour

// issue makes the CA, and the certificates of this region and of its administrator, unless they are there.
func (in *initial) issue() error {
	if err := in.makeDirectory(); err != nil { // before the CA's, which may be inside and which others cannot enter
		return err
	}
	ca, err := credentials.OpenAuthority(in.caDir)
	if errors.Is(err, fs.ErrNotExist) {
		ca, err = credentials.NewAuthority(in.caDir, in.cluster)
	}
	if err != nil {
		return err
	}
	dir := filepath.Dir(in.tls.Cert)
	host, _, _ := net.SplitHostPort(in.address) // file has checked it
	_, err = ca.Issue(dir, in.region, credentials.Identity{Region: in.region}, append([]string{host, "localhost", "127.0.0.1", "::1"}, in.hosts...), certificateLife)
	if err == nil || errors.Is(err, fs.ErrExist) {
		_, err = ca.Issue(dir, "paxosctl", credentials.Identity{Role: credentials.RoleAdmin}, nil, certificateLife)
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	if _, err := os.Stat(in.tls.CA); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	text, err := os.ReadFile(ca.CA())
	if err != nil {
		return err
	}
	return os.WriteFile(in.tls.CA, text, 0o644)
}
