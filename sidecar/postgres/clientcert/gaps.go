package clientcert

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// Gaps describes the CAs and lists of the server's files because of which Verify may refuse a client whom OpenSSL accepts.
func (v *Verifier) Gaps(dir Dir, now time.Time) (gaps []string, err error) {
	s := v.store
	certificates, lists := slices.Clone(s.files().certificates), slices.Clone(s.files().lists)
	if strings.Contains(s.RevocationDir, ":") {
		gaps = append(gaps, "ssl_crl_dir names several directories, which the gateway does not support")
	} else if s.RevocationDir != "" {
		files, err := dir(s.RevocationDir, "^[0-9a-f]{8}[.]r?[0-9]+$")
		if err != nil {
			return nil, &DirError{err}
		}
		dangling := map[string]string{} // by the file's name without its number
		for _, file := range slices.Sorted(maps.Keys(files)) {
			b, series := s.parsed(file, files[file]), strings.TrimRight(file, "0123456789")
			if files[file] == nil {
				dangling[series] = file
			} else if link := dangling[series]; link != "" && len(b.lists) > 0 {
				gaps = append(gaps, fmt.Sprintf("a revocation list of %q comes after the link %s, which leads nowhere: run openssl rehash", b.lists[0].issuer, link))
			} else if link != "" {
				gaps = append(gaps, fmt.Sprintf("the file %s comes after the link %s, which leads nowhere: run openssl rehash", file, link))
			}
			certificates, lists = append(certificates, b.certificates...), append(lists, b.lists...)
		}
	}
	for i, c := range certificates {
		if err := c.gap(certificates[:i], now); err != nil {
			gaps = append(gaps, fmt.Sprintf("the certificate of the CA %q %v", c.subject, err))
		} else if s.checksRevocation() && c.isUncoveredRoot(lists, now) {
			gaps = append(gaps, fmt.Sprintf("the root %q is not cleared by a revocation list of its own, which the gateway and older versions of OpenSSL demand", c.subject))
		}
	}
	for _, l := range lists {
		if err := l.gap(certificates); err != nil && s.checksRevocation() {
			gaps = append(gaps, fmt.Sprintf("a revocation list of %q %v", l.issuer, err))
		}
	}
	return slices.Compact(gaps), nil
}

func (c *certificate) gap(earlier []*certificate, now time.Time) error {
	rival := func(other *certificate) bool {
		if other.fault != nil || !other.subject.equals(c.subject) || !other.isCurrent(now) {
			return false
		}
		toldApart := c.SubjectKeyId != nil && other.SubjectKeyId != nil && !bytes.Equal(c.SubjectKeyId, other.SubjectKeyId)
		renewed := other.issuer.equals(c.issuer) && bytes.Equal(c.RawSubjectPublicKeyInfo, other.RawSubjectPublicKeyInfo)
		return !toldApart && !renewed
	}
	switch {
	case c.Certificate != nil && !c.isCurrent(now): // the server refuses its clients too
		return nil
	case c.fault != nil:
		return c.fault
	case slices.ContainsFunc(slices.Concat(c.constraints.Permitted, c.constraints.Excluded), func(s subtree) bool { return !s.isJudged() }):
		return errors.New("has constraints on a kind of name that the gateway cannot compare, such as a UPN")
	case slices.ContainsFunc(earlier, rival):
		return errors.New("has a twin with another issuer or key, and the gateway demands that a client is valid under both")
	}
	return nil
}

// isUncoveredRoot reports whether the clients of a root are accepted only by an OpenSSL that does not check whether
// roots are revoked. Without any list, a CA has no clients in any version.
func (c *certificate) isUncoveredRoot(lists []*list, now time.Time) bool {
	if c.fault != nil || !c.isRoot() || !c.isCurrent(now) {
		return false
	}
	own := slices.DeleteFunc(slices.Clone(lists), func(l *list) bool { return !l.issuer.equals(c.subject) })
	hasCurrent := slices.ContainsFunc(own, func(l *list) bool { return l.fault == nil && l.isCurrent(now) })
	return (hasCurrent && c.allows(x509.KeyUsageCRLSign) || !c.mayIssue(true)) && checkRevocation(c, c, own, now) != nil
}

func (l *list) gap(certificates []*certificate) error {
	switch {
	case l.fault != nil:
		return l.fault
	case l.delta:
		return errors.New("is a delta list, which the server takes for a complete one, while the gateway also demands a current complete list")
	}
	for _, c := range certificates {
		if c.fault == nil && c.subject.equals(l.issuer) {
			err := l.checkSignature(c)
			if _, weak := errors.AsType[x509.InsecureAlgorithmError](err); weak || errors.Is(err, x509.ErrUnsupportedAlgorithm) {
				return errors.New("has a signature that is weak, or that the gateway does not support")
			}
		}
	}
	return nil
}
