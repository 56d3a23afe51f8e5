package main

import (
	"cmp"
	"errors"
	"io/fs"
	"os"

	"github.com/spf13/cobra"

	"quorate/sidecar/host/credentials"
)

// authorityOfInit returns the directory of the CA that quorate init has made beside paxosctl's certificate. It is
// empty if there is none, or if the CA's key has been moved away.
func (a *addressing) authorityOfInit(cmd *cobra.Command) (string, error) {
	endpoints, err := a.endpoints(cmd)
	if err != nil || endpoints[0].in != nil || endpoints[0].how == nil {
		return "", err
	}
	dir := credentials.AuthorityBeside(cmp.Or(a.certificate.files.Cert, os.Getenv(environment+"CERT"), siteOf(cmd).ConfigFile()))
	switch _, err := credentials.OpenAuthority(dir); {
	case errors.Is(err, fs.ErrPermission):
		return "", coded(exitUsage, `this user cannot read the CA in %s: use sudo, or give --ca-dir "" if the machine has its certificate already`, dir)
	case err == nil:
		return dir, nil
	}
	return "", nil // The command then tells the machine to bring its own certificate.
}
