package sandbox

import (
	"errors"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"time"

	grpccredentials "google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"quorate/sidecar/host/credentials"
)

const (
	operator        = "paxosctl" // the name of its certificate's files
	feedClient      = "feed"
	certificateLife = 5 * 365 * 24 * time.Hour
)

// CertificateDir holds the certificates of a sandbox with TLS: its CA's, those of the
// regions by their names, paxosctl's, and feed.crt for clients of the change feed.
func CertificateDir(dir string) string { return filepath.Join(dir, "tls") }

func certificateFiles(dir, name string) credentials.Files {
	at := CertificateDir(dir)
	return credentials.Files{CA: filepath.Join(at, "ca.crt"), Cert: filepath.Join(at, name+".crt"), Key: filepath.Join(at, name+".key")}
}

// certify makes the certificates that are missing.
func (d *Description) certify(dir string) error {
	at := CertificateDir(dir)
	ca, err := credentials.OpenAuthority(at)
	if errors.Is(err, fs.ErrNotExist) {
		ca, err = credentials.NewAuthority(at, d.Cluster)
	}
	if err != nil {
		return err
	}
	holders := map[string]credentials.Identity{operator: {Role: credentials.RoleAdmin}, feedClient: {Role: credentials.RoleFeed}}
	for _, r := range d.Regions {
		holders[r.Name] = credentials.Identity{Region: r.Name}
	}
	for name, holder := range holders {
		if _, err := os.Stat(certificateFiles(dir, name).Cert); err == nil {
			continue
		}
		if err := forget(certificateFiles(dir, name).Key); err != nil { // of an attempt that was broken off
			return err
		}
		if _, err := ca.Issue(at, name, holder, []string{"localhost", "127.0.0.1"}, certificateLife); err != nil {
			return err
		}
	}
	return nil
}

// Transport returns the credentials with which the sidecars of the sandbox in dir are
// administered.
func (d *Description) Transport(dir string) (grpccredentials.TransportCredentials, error) {
	if !d.TLS {
		return insecure.NewCredentials(), nil
	}
	keeper, err := credentials.Open(certificateFiles(dir, operator))
	if err != nil {
		return nil, err
	}
	return keeper.ClientTransport(credentials.AnyRegion, false), nil
}

// plainClient keeps no connection: what it asks may be killed between two questions.
var plainClient = &http.Client{Transport: &http.Transport{DisableKeepAlives: true, Proxy: nil}}

// keptConnection lets a wait that asks twenty times a second do with one handshake, which costs more than the answer.
// The next wait connects again, and so meets the certificate that the sidecar has by then.
const keptConnection = 600 * time.Millisecond

// pages is how the sidecars' pages are asked for.
type pages struct {
	scheme string
	client *http.Client
}

func (d *Description) pages(dir string) (pages, error) {
	if !d.TLS {
		return pages{"http", plainClient}, nil
	}
	keeper, err := credentials.Open(certificateFiles(dir, operator))
	if err != nil {
		return pages{}, err
	}
	return pages{"https", &http.Client{Transport: &http.Transport{
		IdleConnTimeout: keptConnection, Proxy: nil, TLSClientConfig: keeper.Client(credentials.AnyRegion),
	}}}, nil
}
