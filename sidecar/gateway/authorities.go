package gateway

import (
	"crypto/x509"
	"slices"
)

// authorityBytesMax is what the names of the CAs may take in a handshake, whose field for them holds less than 64 KiB.
const authorityBytesMax = 60 << 10

// acceptableAuthorities returns the CAs that the handshake names, as a server's does. Some drivers choose their certificate
// by them, or withhold it. Which region will serve the client is not known yet, so they are those of all regions.
// The pool has only their names, and verifies nothing. Without any, a client may send every certificate.
func (g *Gateway) acceptableAuthorities() *x509.CertPool {
	names := g.local.Authorities()
	if g.cfg.Authorities != nil {
		names = slices.Concat(names, g.cfg.Authorities())
	}
	pool, size, named := x509.NewCertPool(), 0, map[string]bool{}
	for _, name := range names {
		if !named[string(name)] {
			named[string(name)], size = true, size+2+len(name)
			pool.AddCert(&x509.Certificate{Raw: name, RawSubject: name})
		}
	}
	if size == 0 || size > authorityBytesMax {
		return nil
	}
	return pool
}
