package credentials

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
)

// Check refuses a side of a connection by an error.
type Check func(Identity) error

// AnyRegion accepts the sidecars of the cluster's regions.
func AnyRegion(other Identity) error {
	if other.Region == "" {
		return fmt.Errorf("%s is no region", other)
	}
	return nil
}

// Region accepts one region's sidecar.
func Region(name string) Check {
	return func(other Identity) error {
		if other.Region != name {
			return fmt.Errorf("%s answers where region %s is expected: correct the address", other, name)
		}
		return nil
	}
}

// AnyRole accepts the holders of roles.
func AnyRole(other Identity) error {
	if other.Role == "" {
		return fmt.Errorf("%s has no role", other)
	}
	return nil
}

// Server returns what a listener needs, which talks to clients that pass check.
func (k *Keeper) Server(check Check) *tls.Config {
	c := k.config(check, x509.ExtKeyUsageClientAuth)
	c.NextProtos = []string{"h2", "http/1.1"} // clients add what they speak
	return c
}

// Anyone returns what a listener needs for clients that need no certificate, and know
// another way to say who they are. shown is called with the certificate that the client
// was shown.
func (k *Keeper) Anyone(shown func(*x509.Certificate)) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS12, // as PostgreSQL's
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			pair := &k.now.Load().pair
			shown(pair.Leaf)
			return pair, nil
		},
		SessionTicketsDisabled: true, // a resumed session shows no certificate
	}
}

// Client returns what a client needs, which talks to servers that pass check.
func (k *Keeper) Client(check Check) *tls.Config { return k.config(check, x509.ExtKeyUsageServerAuth) }

// Both returns what a server needs that also connects to others of its kind.
func (k *Keeper) Both(check Check) *tls.Config {
	return k.config(check, x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth)
}

func (k *Keeper) config(check Check, usage ...x509.ExtKeyUsage) *tls.Config {
	return &tls.Config{
		MinVersion:           tls.VersionTLS13,
		GetCertificate:       func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &k.now.Load().pair, nil },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &k.now.Load().pair, nil },
		ClientAuth:           tls.RequireAnyClientCert,
		// Both only switch off the checks of the library, which know host names and not
		// identities, and the CAs as they were when the listener was made.
		// VerifyConnection makes the checks, also of sessions that are resumed.
		InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			if err := k.now.Load().verify(state.PeerCertificates, usage...); err != nil {
				return err
			}
			other, err := IdentityOf(state.PeerCertificates[0])
			if err != nil {
				return err
			}
			if other.Cluster != k.identity.Cluster {
				return fmt.Errorf("%s belongs to another cluster than %s", other, k.identity)
			}
			return check(other)
		},
	}
}

// Of returns whom the other side of a call's connection belongs to, by the certificate
// that the handshake verified; false: the connection is not encrypted.
func Of(ctx context.Context) (Identity, bool) {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return Identity{}, false
	}
	info, ok := p.AuthInfo.(credentials.TLSInfo)
	if !ok || len(info.State.PeerCertificates) == 0 {
		return Identity{}, false
	}
	identity, err := IdentityOf(info.State.PeerCertificates[0])
	return identity, err == nil
}
