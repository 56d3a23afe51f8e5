package main

import (
	"cmp"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	grpccredentials "google.golang.org/grpc/credentials"

	"quorate/deploy/sandbox"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/credentials"
)

const (
	configurationDir = "/etc/quorate" // the usual directory of region.yaml
	operatorName     = "paxosctl"     // name of the files in that directory
	environment      = "PAXOSCTL_"    // CA, CERT and KEY follow

	certificateHelp = `Where regions use TLS, --cert, --key and --ca name this operator's certificate. For a
sandbox its own is the default, otherwise that of PAXOSCTL_CERT, PAXOSCTL_KEY and
PAXOSCTL_CA, or else ` + configurationDir + `/` + operatorName + `.crt, if that exists. Beside NAME.crt, the
key defaults to NAME.key and the CA to ca.crt. Without any of these, paxosctl uses the
certificate in ` + configurationDir + `/region.yaml, which the sidecar accepts from its own machine.
An instance has these files in /etc/quorate-instances/NAME.`
)

// certificate is what paxosctl presents to sidecars.
type certificate struct {
	files      credentials.Files
	allowPlain bool
}

func (c *certificate) addFlags(cmd *cobra.Command) {
	f := cmd.PersistentFlags()
	f.StringVar(&c.files.Cert, "cert", "", "this operator's certificate, a PEM `file`")
	f.StringVar(&c.files.Key, "key", "", "its key, a PEM `file`")
	f.StringVar(&c.files.CA, "ca", "", "the CA of the cluster's certificates, a PEM `file`")
	f.BoolVar(&c.allowPlain, "allow-plain", false, "go without TLS where a region does not speak it yet")
}

// ownRegion is the sidecar of this machine. It is zero if there is none, or this user cannot read its configuration.
type ownRegion struct {
	admin string
	files credentials.Files
}

func readOwnRegion(dir string) ownRegion {
	cfg, err := config.Load(filepath.Join(dir, "region.yaml"))
	if err != nil {
		return ownRegion{}
	}
	own := ownRegion{admin: cfg.Listen.Admin, files: credentials.Files{CA: cfg.TLS.CA, Cert: cfg.TLS.Cert, Key: cfg.TLS.Key}}
	if host, port, err := net.SplitHostPort(own.admin); err == nil && (host == "" || net.ParseIP(host).IsUnspecified()) {
		own.admin = net.JoinHostPort("127.0.0.1", port)
	}
	return own
}

// defaultFiles returns the operator's certificate in dir if it can be used, and otherwise that of the region.
func defaultFiles(dir string, region credentials.Files) credentials.Files {
	operator := credentials.Files{CA: filepath.Join(dir, "ca.crt"), Cert: filepath.Join(dir, operatorName+".crt"), Key: filepath.Join(dir, operatorName+".key")}
	if _, err := os.Stat(operator.Cert); errors.Is(err, fs.ErrNotExist) {
		return region
	}
	if _, err := credentials.Open(operator); err != nil && region.Cert != "" {
		return region
	}
	return operator
}

// transport returns the credentials for connections to sidecars, those of a sandbox if it
// is given. It returns nil if there is no certificate. region is the last resort, and may be zero.
func (c *certificate) transport(in *sandbox.Description, sandboxDir, configDir string, region credentials.Files) (grpccredentials.TransportCredentials, error) {
	files := c.files
	if files == (credentials.Files{}) { // flags and environment are not mixed
		if in != nil {
			return in.Transport(sandboxDir)
		}
		files = credentials.Files{CA: os.Getenv(environment + "CA"), Cert: os.Getenv(environment + "CERT"), Key: os.Getenv(environment + "KEY")}
	}
	if files == (credentials.Files{}) {
		if files = defaultFiles(configDir, region); files.Cert == "" {
			return nil, nil
		}
	}
	if files.Cert == "" {
		return nil, coded(exitUsage, "a key or a CA is given, and no certificate: --cert is missing")
	}
	files.Key = cmp.Or(files.Key, strings.TrimSuffix(files.Cert, filepath.Ext(files.Cert))+".key")
	files.CA = cmp.Or(files.CA, filepath.Join(filepath.Dir(files.Cert), "ca.crt"))
	keeper, err := credentials.Open(files)
	if err != nil {
		return nil, err
	}
	return keeper.ClientTransport(credentials.AnyRegion, c.allowPlain), nil
}
