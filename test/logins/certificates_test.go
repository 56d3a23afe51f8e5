package logins

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"testing"
	"time"
)

// certificate describes the one that a client presents. The zero value is none.
type certificate struct{ name, kind string }

// The kinds of certificate. The server accepts the first two.
const (
	valid          = "valid"
	ofBranch       = "of an intermediate CA"
	ofClosedBranch = "of a revoked intermediate CA"
	revoked        = "revoked"
	outdated       = "expired"
	foreign        = "of another CA"
	withheld       = "of another CA, which the client sends only if that CA is acceptable"
	forServers     = "only for servers"
)

// revokedSerial is in the root's list of revocations.
const revokedSerial = 13

// authority is the company's CA, which the servers trust.
type authority struct {
	t       *testing.T
	root    *tls.Certificate
	issuers map[string]*tls.Certificate // by the kind of certificate, unless the root issues that
	issued  map[certificate]*tls.Certificate
	serial  int64

	usualCAs   string // the content of ssl_ca_file, unless a round has drawn another
	usualLists drawnLists
}

// newAuthority writes the servers' certificate, the CA and its revocations. It returns the lines for postgresql.conf.
func newAuthority(s *site) (a *authority, settings string) {
	a = &authority{t: s.t, issued: map[certificate]*tls.Certificate{}, serial: revokedSerial}
	newCA := func(name string, issuer *tls.Certificate, serial *big.Int) *tls.Certificate {
		return a.sign(&x509.Certificate{Subject: pkix.Name{CommonName: name}, SerialNumber: serial, IsCA: true, BasicConstraintsValid: true,
			KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign}, issuer)
	}
	a.root = newCA("root", nil, nil)
	stranger := newCA("stranger", nil, nil)
	a.issuers = map[string]*tls.Certificate{
		ofBranch: newCA("branch", a.root, nil), ofClosedBranch: newCA("closed branch", a.root, big.NewInt(revokedSerial)), foreign: stranger, withheld: stranger,
	}
	a.usualCAs, a.usualLists = inPEM("CERTIFICATE", a.root.Leaf.Raw), drawnLists{place: listsInFile}
	for _, ca := range []*tls.Certificate{a.root, a.issuers[ofBranch], a.issuers[ofClosedBranch]} {
		list, err := x509.CreateRevocationList(rand.Reader, &x509.RevocationList{Number: big.NewInt(1), ThisUpdate: ca.Leaf.NotBefore, NextUpdate: ca.Leaf.NotAfter,
			RevokedCertificateEntries: []x509.RevocationListEntry{{SerialNumber: big.NewInt(revokedSerial), RevocationTime: ca.Leaf.NotBefore}}}, ca.Leaf, ca.PrivateKey.(*ecdsa.PrivateKey))
		must(s.t, err)
		a.usualLists.texts = append(a.usualLists.texts, inPEM("X509 CRL", list))
	}
	server := a.get(certificate{"db", forServers})
	s.writePKI(a.usualCAs, a.usualLists)
	s.write(s.path("company-cert.pem"), inPEM("CERTIFICATE", server.Leaf.Raw))
	s.write(s.path("company-key.pem"), a.keyOf(server))
	settings = fmt.Sprintf("ssl = on\ninclude '%s'\n", s.path("lists.conf"))
	for _, file := range []string{"ca", "cert", "key"} {
		settings += fmt.Sprintf("ssl_%s_file = '%s'\n", file, s.path("company-"+file+".pem"))
	}
	return a, settings
}

func inPEM(kind string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
}

func (a *authority) keyOf(c *tls.Certificate) string {
	key, err := x509.MarshalPKCS8PrivateKey(c.PrivateKey)
	must(a.t, err)
	return inPEM("PRIVATE KEY", key)
}

func (a *authority) get(c certificate) *tls.Certificate {
	if c == (certificate{}) {
		return &tls.Certificate{}
	}
	if a.issued[c] != nil {
		return a.issued[c]
	}
	template := &x509.Certificate{Subject: pkix.Name{CommonName: c.name, Organization: []string{"Corp"}}, KeyUsage: x509.KeyUsageDigitalSignature}
	switch c.kind {
	case revoked:
		template.SerialNumber = big.NewInt(revokedSerial)
	case outdated:
		template.NotAfter = time.Now().Add(-time.Hour)
	case forServers:
		template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
	}
	issuer := a.issuers[c.kind]
	if issuer == nil {
		issuer = a.root
	}
	a.issued[c] = a.sign(template, issuer)
	return a.issued[c]
}

// sign returns a certificate with a new key and its chain. Without an issuer it signs itself.
func (a *authority) sign(template *x509.Certificate, issuer *tls.Certificate) *tls.Certificate {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(a.t, err)
	if a.serial++; template.SerialNumber == nil {
		template.SerialNumber = big.NewInt(a.serial)
	}
	if template.NotBefore = time.Now().Add(-24 * time.Hour); template.NotAfter.IsZero() {
		template.NotAfter = time.Now().Add(30 * 24 * time.Hour)
	}
	if issuer == nil {
		issuer = &tls.Certificate{Leaf: template, PrivateKey: key}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, issuer.Leaf, key.Public(), issuer.PrivateKey)
	must(a.t, err)
	leaf, err := x509.ParseCertificate(der)
	must(a.t, err)
	return &tls.Certificate{Certificate: append([][]byte{der}, issuer.Certificate...), PrivateKey: key, Leaf: leaf}
}
