package clientcert

import (
	"bytes"
	"encoding/asn1"
	"errors"
	"regexp"
	"slices"
	"strings"
)

// constraints are a CA's name constraints. OpenSSL applies them whether they are critical or not.
type constraints struct {
	Permitted []subtree `asn1:"optional,tag:0"`
	Excluded  []subtree `asn1:"optional,tag:1"`
}

type subtree struct {
	Base    generalName
	Minimum int           `asn1:"optional,tag:0"`
	Maximum asn1.RawValue `asn1:"optional,tag:1"`
}

var errUnjudged = errors.New("the gateway cannot compare one of its names with them")

// oidMailbox is the kind of other name to which constraints on e-mail addresses apply.
const oidMailbox = "1.3.6.1.5.5.7.8.9"

var (
	// likeHost matches a common name that OpenSSL takes for the name of a host.
	likeHost = regexp.MustCompile(`^\w([\w-]*\w)?(\.\w([\w-]*\w)?)+$`)
	// plainURI matches those in which all versions of OpenSSL find the same host.
	plainURI = regexp.MustCompile(`^[a-zA-Z][\w+.-]*://([\w.-]+)(:\d+)?(/[^:@]*)?$`)
)

// check judges all names of a certificate.
func (cs constraints) check(c *certificate, leaf bool) error {
	if len(cs.Permitted)+len(cs.Excluded) == 0 {
		return nil
	}
	for _, n := range constrainedNames(c, leaf) {
		permitted, limited, err := anyContains(cs.Permitted, n)
		excluded, _, failed := anyContains(cs.Excluded, n)
		switch {
		case err != nil || failed != nil:
			return errUnjudged
		case limited && !permitted:
			return errors.New("one of its names is not permitted")
		case excluded:
			return errors.New("one of its names is excluded")
		}
	}
	return nil
}

// constrainedNames returns the names of a certificate to which constraints apply.
func constrainedNames(c *certificate, leaf bool) []generalName {
	names := slices.Clone(c.alternatives)
	if len(c.subject.attributes) > 0 {
		names = append(names, generalName{Tag: directoryName, Bytes: c.subject.der})
	}
	for _, a := range c.subject.all(oidEmail) {
		names = append(names, generalName{Tag: emailAddress, Bytes: a.Value.Bytes})
	}
	for _, n := range c.alternatives {
		var kind asn1.ObjectIdentifier
		if _, err := asn1.Unmarshal(n.Bytes, &kind); n.Tag == otherName && (err != nil || kind.String() == oidMailbox) {
			names = append(names, generalName{Tag: emailAddress}) // an empty address cannot be judged
		}
	}
	if leaf && !slices.ContainsFunc(c.alternatives, func(n generalName) bool { return n.Tag == hostName }) {
		for _, a := range c.subject.all(oidCommonName) {
			if text, _ := a.text(); likeHost.MatchString(strings.TrimRight(text, "\x00")) {
				names = append(names, generalName{Tag: hostName, Bytes: []byte(text)})
			}
		}
	}
	return names
}

// anyContains compares a name with the subtrees of its kind. limited says that there is one.
func anyContains(subtrees []subtree, n generalName) (contains, limited bool, err error) {
	for _, s := range subtrees {
		if s.Base.Tag != n.Tag {
			continue
		}
		is, err := s.contains(n.Bytes)
		if err != nil {
			return false, true, err
		}
		contains, limited = contains || is, true
	}
	return contains, limited, nil
}

// isJudged reports whether contains knows this kind of subtree.
func (s subtree) isJudged() bool {
	return s.Minimum == 0 && s.Maximum.FullBytes == nil && slices.Contains([]int{emailAddress, hostName, directoryName, uri, ipAddress}, s.Base.Tag)
}

// contains takes the content of a name of the subtree's kind.
func (s subtree) contains(content []byte) (bool, error) {
	if !s.isJudged() {
		return false, errUnjudged
	}
	base, text := string(s.Base.Bytes), string(content)
	switch s.Base.Tag {
	case directoryName:
		top, err := parseName(s.Base.Bytes)
		own, failed := parseName(content)
		return bytes.HasPrefix(own.canonical, top.canonical), errors.Join(err, failed)
	case ipAddress:
		return inNetwork(content, s.Base.Bytes), nil
	case hostName:
		return base == "" || folded(text) == folded(base) || strings.HasSuffix(folded(text), "."+strings.TrimPrefix(folded(base), ".")), nil
	case uri:
		if m := plainURI.FindStringSubmatch(text); m != nil {
			return isHost(m[1], base), nil
		}
	case emailAddress:
		if at := strings.LastIndex(text, "@"); at >= 0 {
			if own := strings.LastIndex(base, "@"); own >= 0 {
				return (own == 0 || base[:own] == text[:at]) && folded(base[own:]) == folded(text[at:]), nil
			}
			return isHost(text[at+1:], base), nil
		}
	}
	return false, errUnjudged
}

// isHost compares the host of an address with a constraint. Only one that begins with a dot stands for a domain.
func isHost(host, base string) bool {
	if strings.HasPrefix(base, ".") {
		return len(host) > len(base) && strings.HasSuffix(folded(host), folded(base))
	}
	return folded(host) == folded(base)
}

// inNetwork takes a network as its address, followed by its mask.
func inNetwork(address, network []byte) bool {
	if len(network) != 2*len(address) {
		return false
	}
	for i := range address {
		if (address[i]^network[i])&network[len(address)+i] != 0 {
			return false
		}
	}
	return true
}
