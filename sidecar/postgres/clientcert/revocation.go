package clientcert

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"fmt"
	"slices"
	"time"
)

// The extensions of lists and of their entries that the code looks at.
const (
	oidReason            = "2.5.29.21"
	oidDelta             = "2.5.29.27"
	oidIssuingPoint      = "2.5.29.28"
	oidCertificateIssuer = "2.5.29.29"
)

// removeFromCRL is the reason of an entry that takes a revocation back.
const removeFromCRL = 8

// list is a list of revocations.
type list struct {
	// x509.RevocationList cannot hold a list of version 1, which openssl ca writes by default.
	*pkix.CertificateList // nil if it cannot be read

	issuer name
	fault  error // why no certificate of its issuer is accepted; it continues a sentence about the list

	authorityKey authorityKey
	scope        issuingPoint
	delta        bool
	unknown      bool            // it has a critical extension that OpenSSL does not know either
	revoked      map[string]bool // by the serial number
}

// pointName names a distribution point.
type pointName struct {
	Full     []generalName `asn1:"optional,tag:0"`
	Relative asn1.RawValue `asn1:"optional,tag:1"`
}

// distributionPoint is where a certificate says that its list is.
type distributionPoint struct {
	Name    pointName      `asn1:"optional,tag:0"`
	Reasons asn1.BitString `asn1:"optional,tag:1"`
	Issuers []generalName  `asn1:"optional,tag:2"`
}

// issuingPoint says which certificates a list is about. The zero value stands for all of its issuer.
type issuingPoint struct {
	Name           pointName      `asn1:"optional,tag:0"`
	OnlyUsers      bool           `asn1:"optional,tag:1"`
	OnlyCAs        bool           `asn1:"optional,tag:2"`
	Reasons        asn1.BitString `asn1:"optional,tag:3"`
	Indirect       bool           `asn1:"optional,tag:4"`
	OnlyAttributes bool           `asn1:"optional,tag:5"`
}

func parseList(der []byte) *list {
	l := &list{revoked: map[string]bool{}}
	var outline struct {
		Content struct {
			Version           int `asn1:"optional"`
			Algorithm, Issuer asn1.RawValue
		}
	}
	_, err := asn1.Unmarshal(der, &outline)
	if err == nil {
		l.issuer, err = parseName(outline.Content.Issuer.FullBytes)
	}
	if err == nil {
		//lint:ignore SA1019 See list.
		l.CertificateList, err = x509.ParseDERCRL(der)
	}
	if err == nil {
		err = l.takeExtensions()
	}
	switch {
	case err != nil:
		l.fault = fmt.Errorf("cannot be read (%w)", err)
	case l.scope.Name.Relative.FullBytes != nil:
		l.fault = errors.New("has a distribution point with a relative name, which the gateway does not support")
	}
	return l
}

func (l *list) takeExtensions() (err error) {
	for _, e := range l.TBSCertList.Extensions {
		switch e.Id.String() {
		case oidAuthorityKey:
			err = errors.Join(err, unmarshal(e.Value, &l.authorityKey))
		case oidIssuingPoint:
			err = errors.Join(err, unmarshal(e.Value, &l.scope))
		case oidDelta:
			l.delta = true
		default:
			l.unknown = l.unknown || e.Critical
		}
	}
	for _, entry := range l.TBSCertList.RevokedCertificates {
		var reason asn1.Enumerated
		for _, e := range entry.Extensions {
			id := e.Id.String()
			l.unknown = l.unknown || e.Critical && id != oidCertificateIssuer
			if id == oidReason && err == nil {
				err = unmarshal(e.Value, &reason)
			}
		}
		if reason != removeFromCRL {
			l.revoked[entry.SerialNumber.String()] = true
		}
	}
	return err
}

func (l *list) isCurrent(now time.Time) bool {
	content := &l.TBSCertList
	return !now.Before(content.ThisUpdate) && (content.NextUpdate.IsZero() || now.Before(content.NextUpdate))
}

func (l *list) checkSignature(issuer *certificate) error {
	return issuer.CheckCRLSignature(l.CertificateList)
}

// covers reports whether a certificate is within the list's scope. The error says that the list cannot settle the matter.
func (l *list) covers(c *certificate) (bool, error) {
	s := l.scope
	if s.Indirect || s.Reasons.Bytes != nil || s.OnlyAttributes || s.OnlyUsers && c.IsCA || s.OnlyCAs && !c.IsCA {
		return false, nil
	}
	for _, p := range c.points {
		switch {
		case p.Issuers != nil && !slices.ContainsFunc(p.Issuers, func(n generalName) bool { return isName(n, l.issuer) }):
		case s.Name.Full != nil && p.Name.Relative.FullBytes != nil:
			return true, errors.New("has a distribution point with a relative name, which the gateway does not support")
		case s.Name.Full != nil && p.Name.Full != nil && !shareAName(s.Name.Full, p.Name.Full):
		case p.Reasons.Bytes != nil:
			return true, errors.New("has a distribution point for only some reasons of revocation")
		default:
			return true, nil
		}
	}
	return s.Name.Full == nil, nil
}

func shareAName(some, others []generalName) bool {
	return slices.ContainsFunc(some, func(a generalName) bool {
		return slices.ContainsFunc(others, func(b generalName) bool { return sameName(a, b) })
	})
}

// checkRevocation judges a certificate by the newest current list that covers it, as OpenSSL does. OpenSSL takes a
// delta list for a complete one, and so forgets the earlier revocations. Here the newest complete list counts as well.
func checkRevocation(c, issuer *certificate, lists []*list, now time.Time) error {
	var usable []*list
	var newest *time.Time // of the complete ones
	for _, l := range lists {
		if l.fault != nil {
			return fmt.Errorf("a revocation list of %q %w", l.issuer, l.fault)
		}
		if l.unknown || !l.isCurrent(now) || !l.authorityKey.fits(issuer) {
			continue
		}
		switch covers, err := l.covers(c); {
		case err != nil:
			return fmt.Errorf("the certificate of %q %w", c.subject, err)
		case !covers:
			continue
		}
		usable = append(usable, l)
		if at := &l.TBSCertList.ThisUpdate; !l.delta && (newest == nil || at.After(*newest)) {
			newest = at
		}
	}
	switch {
	case newest == nil:
		return fmt.Errorf("the server has no current and complete revocation list of %q that covers %q", issuer.subject, c.subject)
	case !issuer.allows(x509.KeyUsageCRLSign):
		return fmt.Errorf("the certificate of %q does not allow it to sign revocation lists", issuer.subject)
	}
	for _, l := range usable {
		if l.TBSCertList.ThisUpdate.Before(*newest) {
			continue
		}
		if err := l.checkSignature(issuer); err != nil {
			return fmt.Errorf("the signature on a revocation list of %q is not valid: %w", issuer.subject, err)
		}
		if l.revoked[c.SerialNumber.String()] {
			return fmt.Errorf("the certificate of %q is revoked", c.subject)
		}
	}
	return nil
}
