// Package machine checks a machine against the cluster that it joins or belongs to. paxosctl member, quorate join,
// the sidecar and paxosctl doctor each know a part of both. What a caller leaves empty is not checked.
package machine

import (
	"bytes"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/host/config"
	"quorate/sidecar/host/fixes"
	"quorate/sidecar/status/health"
)

// Machine is what a region's machine has, or is about to be given.
type Machine struct {
	Region    string
	Kind      string // that its region.yaml gives it
	Address   string // at which the other regions reach it
	Database  string // name of the replicated one
	Authority []byte // certificate of the CA that certifies it, as DER
	DataDir   string
	Replica   int // whose identity is in DataDir
}

// Cluster is what the other regions expect.
type Cluster struct {
	Database    string
	Authorities []byte // certificates of the CAs that they trust, as PEM
	Record      *config.Record
}

// Check returns what would keep the machine from doing a region's work.
func Check(m Machine, c Cluster) (problems []health.Problem) {
	if m.Database != "" && c.Database != "" && m.Database != c.Database {
		problems = append(problems, health.Of(
			fmt.Sprintf("the database of region %s is named %s, and the cluster's is named %s: applications would not find it while that region leads", m.Region, m.Database, c.Database),
			fmt.Sprintf("ALTER DATABASE %s RENAME TO %s; -- in database postgres, while no sidecar runs; then name it in postgres.dsn", pgx.Identifier{m.Database}.Sanitize(), pgx.Identifier{c.Database}.Sanitize())))
	}
	if len(m.Authority) > 0 && len(c.Authorities) > 0 && !holds(c.Authorities, m.Authority) {
		problems = append(problems, health.Of("the regions do not trust this CA, and would refuse the certificate of region "+m.Region,
			fixes.ShowAuthority.Text()+" # give the directory that has this file as --ca-dir"))
	}
	if host, _, err := net.SplitHostPort(m.Address); err == nil && unspecified(host) {
		problems = append(problems, health.Of(fmt.Sprintf("%s is no address at which other regions can reach region %s", m.Address, m.Region),
			"hostname -I # on that machine; give one of these addresses as --peer"))
	}
	if r := c.Record.Region(m.Region); r != nil && m.Kind != "" && (m.Kind == config.KindGateway) != r.Region().IsGateway() {
		problems = append(problems, health.Of(fmt.Sprintf("region %s is a %s in its region.yaml, and a %s in the cluster record", m.Region, m.Kind, r.Kind),
			fixes.EditConfig.Text("correct its kind; or remove the region, and add it again with another --kind")))
	}
	if r := c.Record.Region(m.Region); r != nil && r.Invitation != nil && m.Replica != 0 && m.Replica < r.Invitation.FirstReplica {
		problems = append(problems, health.Of(
			fmt.Sprintf("data_dir %s is that of an earlier replica of region %s, and the cluster waits for a new one: if this machine is to be the region, move data_dir and the log away", m.DataDir, m.Region),
			fixes.MoveDataDir.Text(m.DataDir)))
	}
	return problems
}

// Refusal returns the problems that Check finds as one error; nil if there are none.
func Refusal(m Machine, c Cluster) error {
	var errs []error
	for _, p := range Check(m, c) {
		errs = append(errs, fmt.Errorf("%s\n  fix: %s", p.Text, p.Fix))
	}
	return errors.Join(errs...)
}

func unspecified(host string) bool {
	ip, err := netip.ParseAddr(host)
	return host == "" || err == nil && ip.IsUnspecified()
}

// holds reports whether a PEM text has a certificate.
func holds(text, certificate []byte) bool {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if bytes.Equal(block.Bytes, certificate) {
			return true
		}
	}
	return false
}
