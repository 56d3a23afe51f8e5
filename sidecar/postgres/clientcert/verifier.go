package clientcert

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"time"
)

// chainMax bounds the length of a chain.
const chainMax = 100

// Verifier judges chains by one Authority. It is safe for concurrent use.
type Verifier struct{ store *store }

// NewVerifier returns a Verifier that parses the files when it first needs them.
func NewVerifier(a Authority) *Verifier { return &Verifier{newStore(a)} }

// Asks reports whether the server asks its clients for certificates.
func (v *Verifier) Asks() bool { return len(v.store.Certificates) > 0 }

// Verify checks the chain that a client has presented, and returns the common name of its holder. An error of dir is
// returned as a *DirError.
func (v *Verifier) Verify(presented [][]byte, dir Dir, now time.Time) (holder string, err error) {
	s := &search{store: v.store, dir: dir, now: now}
	for _, der := range presented[:min(len(presented), chainMax)] {
		s.presented = append(s.presented, parseCertificate(der))
	}
	if len(s.presented) == 0 {
		return "", errors.New("there is none")
	}
	leaf := s.presented[0]
	if err := s.extend([]*certificate{leaf}, false); err != nil {
		return "", err
	}
	return leaf.subject.commonName()
}

// search is the state of one verification.
type search struct {
	*store
	dir       Dir
	now       time.Time
	presented []*certificate
}

// extend completes a chain, and checks it. As OpenSSL, it prefers the server's certificates, takes none of the client's
// above one of those, and does not go back to try another way. trusted says that the last certificate is the server's.
func (s *search) extend(chain []*certificate, trusted bool) error {
	last := chain[len(chain)-1]
	switch {
	case last.fault != nil:
		return fmt.Errorf("the certificate of %q %w", last.subject, last.fault)
	case trusted && last.isRoot():
		return s.check(chain)
	case len(chain) == chainMax:
		return errors.New("its chain is too long")
	}
	known, err := s.certificatesOf(last.issuer, s.dir)
	if err != nil {
		return err
	}
	issuers := s.issuersAmong(known, chain)
	if last.isRoot() {
		if slices.ContainsFunc(known, last.equals) {
			return s.check(chain)
		}
		return fmt.Errorf("the server does not trust %q", last.subject)
	}
	for _, issuer := range issuers {
		if err := s.extend(append(slices.Clip(chain), issuer), true); err != nil {
			return err
		}
	}
	if len(issuers) > 0 {
		return nil
	}
	if sent := s.issuersAmong(s.presented, chain); len(sent) > 0 && !trusted {
		return s.extend(append(chain, sent[0]), false)
	}
	return fmt.Errorf("the server does not know the CA %q", last.issuer)
}

// issuersAmong returns the candidates that may have issued the last certificate of a chain. It returns those that are
// out of date only if there are no others.
func (s *search) issuersAmong(candidates, chain []*certificate) []*certificate {
	var current, outdated []*certificate
	last := chain[len(chain)-1]
	for _, c := range candidates {
		switch {
		case !c.subject.equals(last.issuer) || slices.ContainsFunc(chain, c.equals):
		case c.Certificate == nil: // nothing rules it out
			current = append(current, c)
		case !last.authorityKey.fits(c):
		case c.isCurrent(s.now):
			current = append(current, c)
		default:
			outdated = append(outdated, c)
		}
	}
	if len(current) > 0 {
		return current
	}
	return outdated
}

// check judges a chain that ends with a root of the server. The signatures come first, so that a stranger's
// certificate causes no further work.
func (s *search) check(chain []*certificate) error {
	for i, c := range slices.Backward(chain[:len(chain)-1]) {
		if err := chain[i+1].CheckSignature(c.SignatureAlgorithm, c.RawTBSCertificate, c.Signature); err != nil {
			return fmt.Errorf("the signature on the certificate of %q is not valid: %w", c.subject, err)
		}
	}
	for i, c := range chain {
		if err := checkLink(chain, i, s.now); err != nil {
			return fmt.Errorf("the certificate of %q %w", c.subject, err)
		}
		if !s.checksRevocation() {
			continue
		}
		views, err := s.listsOf(c.issuer, s.dir)
		if err != nil {
			return err
		}
		for _, lists := range views {
			if err := checkRevocation(c, chain[min(i+1, len(chain)-1)], lists, s.now); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkLink judges one certificate in its place. The error continues a sentence about that certificate.
func checkLink(chain []*certificate, at int, now time.Time) error {
	c, top := chain[at], at == len(chain)-1
	between := 0 // the CAs between c and the client
	for _, lower := range chain[min(1, at):at] {
		if !lower.isSelfIssued() {
			between++
		}
	}
	switch {
	case !c.isCurrent(now):
		return errors.New("has expired or is not yet valid")
	case !c.servesClients(at == 0):
		return errors.New("is not meant for clients")
	case at > 0 && !c.mayIssue(top):
		return errors.New("is not that of a CA")
	case c.BasicConstraintsValid && c.MaxPathLen >= 0 && between > c.MaxPathLen:
		return errors.New("allows no chain of this length")
	case at > 0 && c.isSelfIssued():
		return nil
	}
	for _, ca := range chain[at+1:] {
		if err := ca.constraints.check(c, at == 0); err != nil {
			return fmt.Errorf("is not within the name constraints of %q: %w", ca.subject, err)
		}
	}
	return nil
}

func (c *certificate) equals(other *certificate) bool { return bytes.Equal(c.der, other.der) }
