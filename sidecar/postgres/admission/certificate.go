package admission

import (
	"bytes"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"time"
)

// rsaBitsMin is the shortest RSA key that OpenSSL accepts in a chain at security level 2. That is the default of current
// distributions, and the server does not tell its level.
const rsaBitsMin = 2048

// Authority is what a server verifies clients' certificates with.
type Authority struct {
	Certificates  []byte // the content of ssl_ca_file; empty: the server asks for no certificate
	Revocations   []byte // that of ssl_crl_file
	RevocationDir string // ssl_crl_dir, whose files count without a reload
}

// blocksOf returns the PEM blocks of a type, or of all types.
func blocksOf(text []byte, kind string) (all [][]byte) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if kind == "" || block.Type == kind {
			all = append(all, block.Bytes)
		}
	}
	return all
}

// verify checks a client's chain as OpenSSL does for the server, and returns the common name of its holder. inDir has
// the files of RevocationDir.
func (a *Authority) verify(presented [][]byte, inDir []byte, now time.Time) (holder string, err error) {
	o := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}, CurrentTime: now}
	for _, der := range blocksOf(a.Certificates, "CERTIFICATE") {
		switch c, err := x509.ParseCertificate(der); {
		case err != nil: // it vouches for nobody, and the others still do
		case bytes.Equal(c.RawSubject, c.RawIssuer):
			o.Roots.AddCert(c)
		default: // OpenSSL does not let a chain end at it
			o.Intermediates.AddCert(c)
		}
	}
	sent, err := x509.ParseCertificates(slices.Concat(presented...))
	if err != nil || len(sent) == 0 {
		return "", errors.New("it cannot be read")
	}
	for _, c := range sent[1:] {
		o.Intermediates.AddCert(c)
	}
	leaf := sent[0]
	if leaf.KeyUsage != 0 && leaf.KeyUsage&(x509.KeyUsageDigitalSignature|x509.KeyUsageKeyAgreement) == 0 ||
		len(leaf.ExtKeyUsage) > 0 && !slices.Contains(leaf.ExtKeyUsage, x509.ExtKeyUsageClientAuth) {
		return "", errors.New("it is not meant for clients")
	}
	chains, err := leaf.Verify(o)
	if err != nil {
		return "", err
	}
	for _, c := range chains[0] {
		if key, is := c.PublicKey.(*rsa.PublicKey); is && key.N.BitLen() < rsaBitsMin {
			return "", fmt.Errorf("the RSA key of %q has fewer than %d bits", c.Subject, rsaBitsMin)
		}
	}
	if len(a.Revocations) > 0 || a.RevocationDir != "" {
		lists := slices.Concat(blocksOf(a.Certificates, "X509 CRL"), blocksOf(a.Revocations, "X509 CRL"), blocksOf(inDir, "X509 CRL"))
		chain := chains[0]
		for i, c := range chain {
			if err := checkRevocation(c, chain[min(i+1, len(chain)-1)], lists, now); err != nil {
				return "", err
			}
		}
	}
	return commonName(leaf), nil
}

// checkRevocation demands a current list of the issuer, and that no list of the issuer has the certificate.
func checkRevocation(c, issuer *x509.Certificate, lists [][]byte, now time.Time) error {
	covered := false
	for _, der := range lists {
		//lint:ignore SA1019 ParseRevocationList refuses lists of version 1, which openssl ca writes by default.
		list, err := x509.ParseDERCRL(der)
		//lint:ignore SA1019 It is the check for what ParseDERCRL returns.
		if err != nil || issuer.CheckCRLSignature(list) != nil {
			continue
		}
		content := &list.TBSCertList
		for _, revoked := range content.RevokedCertificates {
			if revoked.SerialNumber.Cmp(c.SerialNumber) == 0 {
				return fmt.Errorf("the certificate of %q is revoked", c.Subject)
			}
		}
		partial := slices.ContainsFunc(content.Extensions, func(e pkix.Extension) bool { return e.Critical })
		covered = covered || !partial && !now.Before(content.ThisUpdate) && (content.NextUpdate.IsZero() || now.Before(content.NextUpdate))
	}
	if !covered {
		return fmt.Errorf("the server has no current and complete revocation list of %q", issuer.Subject)
	}
	return nil
}

// commonName returns the first one, as PostgreSQL does. Package pkix would take the last.
func commonName(c *x509.Certificate) string {
	for _, attribute := range c.Subject.Names {
		if name, isText := attribute.Value.(string); isText && attribute.Type.Equal(asn1.ObjectIdentifier{2, 5, 4, 3}) {
			return name
		}
	}
	return ""
}
