package clientcert

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"time"
)

// rsaBitsMin is the shortest RSA key of security level 2.
const rsaBitsMin = 2048

// The extensions of certificates that the code looks at.
const (
	oidKeyUsage           = "2.5.29.15"
	oidAlternativeNames   = "2.5.29.17"
	oidNameConstraints    = "2.5.29.30"
	oidDistributionPoints = "2.5.29.31"
	oidAuthorityKey       = "2.5.29.35"
	oidExtendedKeyUsage   = "2.5.29.37"
	oidNetscapeType       = "2.16.840.1.113730.1.1"
)

// mayBeCritical has the extensions that OpenSSL accepts as critical. Beside the named ones these are the basic
// constraints, ocsp-nocheck, and four about policies, which PostgreSQL does not have OpenSSL check.
var mayBeCritical = []string{oidKeyUsage, oidAlternativeNames, oidNameConstraints, oidDistributionPoints, oidExtendedKeyUsage, oidNetscapeType,
	"2.5.29.19", "1.3.6.1.5.5.7.48.1.5", "2.5.29.32", "2.5.29.33", "2.5.29.36", "2.5.29.54"}

// unjudged has the extensions by which OpenSSL judges a chain, and this package cannot.
var unjudged = map[string]string{"1.3.6.1.5.5.7.1.7": "blocks of IP addresses", "1.3.6.1.5.5.7.1.8": "numbers of autonomous systems", "1.3.6.1.5.5.7.1.14": "the rights of a proxy"}

// The bits of a Netscape certificate type.
const (
	netscapeClient = 0
	netscapeCA     = 5
)

// certificate is one with the extensions that crypto/x509 does not show whole.
type certificate struct {
	*x509.Certificate // nil if it cannot be read

	der             []byte
	subject, issuer name
	fault           error // why no chain with it is accepted; it continues a sentence about the certificate

	authorityKey authorityKey
	alternatives []generalName
	constraints  constraints
	points       []distributionPoint
	netscapeType asn1.BitString
}

// parseCertificate returns at least the subject of most certificates that it cannot read. OpenSSL may choose such a one
// as an issuer, and so it must not be passed over.
func parseCertificate(der []byte) *certificate {
	c := &certificate{der: der}
	var outline struct {
		Content struct {
			Version                                      int `asn1:"optional,explicit,tag:0"`
			Serial, Algorithm, Issuer, Validity, Subject asn1.RawValue
		}
	}
	_, err := asn1.Unmarshal(der, &outline)
	if err == nil {
		c.subject, err = parseName(outline.Content.Subject.FullBytes)
	}
	if err == nil {
		c.issuer, err = parseName(outline.Content.Issuer.FullBytes)
	}
	if err == nil {
		c.Certificate, err = x509.ParseCertificate(der)
	}
	if err != nil {
		c.fault = fmt.Errorf("cannot be read (%w)", err)
		return c
	}
	for _, e := range c.Extensions {
		if c.fault == nil {
			c.fault = c.take(e)
		}
	}
	if c.fault == nil {
		c.fault = c.checkAlgorithms()
	}
	return c
}

func (c *certificate) take(e pkix.Extension) (err error) {
	switch id := e.Id.String(); {
	case unjudged[id] != "":
		return fmt.Errorf("has %s, which the gateway does not support", unjudged[id])
	case e.Critical && !slices.Contains(mayBeCritical, id):
		return fmt.Errorf("has the unknown critical extension %s", id)
	case id == oidAuthorityKey:
		err = unmarshal(e.Value, &c.authorityKey)
	case id == oidAlternativeNames:
		err = unmarshal(e.Value, &c.alternatives)
	case id == oidNameConstraints:
		err = unmarshal(e.Value, &c.constraints)
	case id == oidDistributionPoints:
		err = unmarshal(e.Value, &c.points)
	case id == oidNetscapeType:
		err = unmarshal(e.Value, &c.netscapeType)
	}
	if err != nil {
		return fmt.Errorf("has the extension %s, which cannot be read", e.Id)
	}
	return nil
}

func unmarshal(der []byte, into any) error {
	rest, err := asn1.Unmarshal(der, into)
	if err == nil && len(rest) > 0 {
		return errors.New("it has trailing data")
	}
	return err
}

func (c *certificate) checkAlgorithms() error {
	switch key := c.PublicKey.(type) {
	case *rsa.PublicKey:
		if key.N.BitLen() < rsaBitsMin {
			return fmt.Errorf("has an RSA key of fewer than %d bits", rsaBitsMin)
		}
	case *ecdsa.PublicKey, ed25519.PublicKey:
	default:
		return errors.New("has a kind of key that the gateway does not support, such as RSA-PSS, DSA or Ed448")
	}
	if !c.isRoot() && !slices.Contains(strongSignatures, c.SignatureAlgorithm) { // nobody checks the signature of a root
		return errors.New("has a signature that is weak, or that the gateway does not support")
	}
	return nil
}

var strongSignatures = []x509.SignatureAlgorithm{x509.SHA256WithRSA, x509.SHA384WithRSA, x509.SHA512WithRSA, x509.SHA256WithRSAPSS, x509.SHA384WithRSAPSS,
	x509.SHA512WithRSAPSS, x509.ECDSAWithSHA256, x509.ECDSAWithSHA384, x509.ECDSAWithSHA512, x509.PureEd25519}

func (c *certificate) has(extension string) bool {
	return slices.ContainsFunc(c.Extensions, func(e pkix.Extension) bool { return e.Id.String() == extension })
}

// allows reports whether the key may be used in one of some ways.
func (c *certificate) allows(usages x509.KeyUsage) bool {
	return c.KeyUsage&usages != 0 || !c.has(oidKeyUsage)
}

func (c *certificate) isCurrent(now time.Time) bool {
	return !now.Before(c.NotBefore) && now.Before(c.NotAfter)
}

func (c *certificate) isSelfIssued() bool { return c.subject.equals(c.issuer) }

func (c *certificate) isRoot() bool { return c.isSelfIssued() && c.authorityKey.fits(c) }

// servesClients is OpenSSL's purpose "SSL client", for which anyExtendedKeyUsage is not enough.
func (c *certificate) servesClients(leaf bool) bool {
	if c.has(oidExtendedKeyUsage) && !slices.Contains(c.ExtKeyUsage, x509.ExtKeyUsageClientAuth) {
		return false
	}
	return !leaf || c.allows(x509.KeyUsageDigitalSignature|x509.KeyUsageKeyAgreement) && (!c.has(oidNetscapeType) || c.netscapeType.At(netscapeClient) == 1)
}

// mayIssue reports whether the certificate is that of a CA. Only a root may show that in one of the older ways.
func (c *certificate) mayIssue(root bool) bool {
	switch {
	case !c.allows(x509.KeyUsageCertSign):
		return false
	case c.BasicConstraintsValid:
		return c.IsCA
	}
	return root && (c.Version == 1 || c.has(oidKeyUsage) || c.netscapeType.At(netscapeCA) == 1)
}

// authorityKey is what a certificate or a list says of its issuer's certificate. Each field may be missing.
type authorityKey struct {
	ID     []byte        `asn1:"optional,tag:0"`
	Issuer []generalName `asn1:"optional,tag:1"`
	Serial *big.Int      `asn1:"optional,tag:2"`
}

func (k authorityKey) fits(issuer *certificate) bool {
	if k.ID != nil && issuer.SubjectKeyId != nil && !bytes.Equal(k.ID, issuer.SubjectKeyId) || k.Serial != nil && k.Serial.Cmp(issuer.SerialNumber) != 0 {
		return false
	}
	first := slices.IndexFunc(k.Issuer, func(n generalName) bool { return n.Tag == directoryName })
	return first < 0 || isName(k.Issuer[first], issuer.issuer)
}
