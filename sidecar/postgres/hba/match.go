package hba

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// Client is what PostgreSQL knows of a connection when it looks for its line.
type Client struct {
	Address        netip.Addr // invalid: the Unix socket
	TLS            bool
	Role, Database string
	Physical       bool // it asks for physical replication, which has no database
}

// Facts answers what the lines alone do not.
type Facts interface {
	// IsMember reports whether a role exists, and is a group or one of its direct or indirect members.
	IsMember(role, group string) (bool, error)
	// Match applies a regular expression of PostgreSQL. first is what its first parentheses have matched, if anything.
	Match(pattern, text string) (matches bool, first *string, err error)
	// HostName returns the name of an address if that name leads back to it, and otherwise nothing. The error is
	// ErrSlowResolver if it has stopped waiting.
	HostName(netip.Addr) (string, error)
	// Interfaces returns the addresses of the server's machine, each with the length of its network.
	Interfaces() ([]netip.Prefix, error)
}

// ErrQuoted says that the result depends on which of a line's keywords are in quotes.
var ErrQuoted = errors.New("it has a keyword in quotes, which PostgreSQL's view of the file does not show")

// ErrSlowResolver says that the name of an address was not known in time. PostgreSQL waits longer, and may learn it.
var ErrSlowResolver = errors.New("DNS has not told the client's host name in time")

// UndecidedError is about a line that may match or not.
type UndecidedError struct {
	Place string
	Cause error
}

func (e *UndecidedError) Error() string {
	return fmt.Sprintf("%s cannot be evaluated: %v", e.Place, e.Cause)
}

func (e *UndecidedError) Unwrap() error { return e.Cause }

// First returns the line that decides about a client, or nil if none matches. An error is an *UndecidedError.
func (r *Rules) First(c Client, facts Facts) (*Line, error) {
	c.Address = c.Address.Unmap().WithZone("")
	var possible []*Line // these match if the client has their host name
	for i := range r.Lines {
		l := &r.Lines[i]
		if !l.fitsType(c) || l.Network.IsValid() && !l.hasInNetwork(c.Address) {
			continue
		}
		matches, err := every(
			func() (bool, error) { return r.HasDatabase(l, c, facts) },
			func() (bool, error) { return r.HasRole(l, c.Role, facts) },
			func() (bool, error) { return l.hasHost(c.Address, facts) })
		switch {
		case errors.Is(err, ErrSlowResolver) && l.Method != Reject:
			possible = append(possible, l)
		case err != nil:
			return nil, &UndecidedError{l.Place, err}
		case matches:
			if other := slices.IndexFunc(possible, l.demandsOtherThan); other >= 0 && l.Method != Reject {
				return nil, &UndecidedError{possible[other].Place, ErrSlowResolver}
			}
			return l, nil
		}
	}
	return nil, nil
}

// demandsOtherThan reports whether a client has to prove something else under one line than under the other.
func (l *Line) demandsOtherThan(other *Line) bool {
	return !l.AsksTheSameAs(other) || l.ClientCert != other.ClientCert || l.Map != other.Map || l.ByDN != other.ByDN
}

// AsksTheSameAs reports whether two lines check the same password in the same way, or both ask for none.
func (l *Line) AsksTheSameAs(other *Line) bool {
	return (l.Method == other.Method || l.Method.TakesSCRAM() && other.Method.TakesSCRAM()) && l.Options == other.Options
}

// every reports whether all tests hold. One that does not hold settles that, even if another has failed.
func every(tests ...func() (bool, error)) (bool, error) {
	var failed error
	for _, test := range tests {
		if holds, err := test(); err != nil {
			failed = err
		} else if !holds {
			return false, nil
		}
	}
	return failed == nil, failed
}

// some reports whether an entry of a field matches. One that matches settles that, even if another has failed.
// keyword tests an entry that is a keyword without quotes, and plain tests any other.
func some(entries, quoted []string, keyword, plain func(entry string) (bool, error)) (bool, error) {
	var failed error
	for _, entry := range entries {
		matches, err := plain(entry)
		if IsKeyword(entry) {
			asName := matches
			if matches, err = keyword(entry); err == nil && matches != asName && slices.Contains(quoted, entry) {
				err = ErrQuoted
			}
		}
		if err != nil {
			failed = err
		} else if matches {
			return true, nil
		}
	}
	return false, failed
}

func (l *Line) fitsType(c Client) bool {
	tcp := c.Address.IsValid()
	switch l.Type {
	case "local":
		return !tcp
	case "hostssl":
		return tcp && c.TLS
	case "hostnossl":
		return tcp && !c.TLS
	case "hostgssenc": // neither a gateway nor a sidecar encrypts in that way
		return false
	}
	return tcp
}

func (l *Line) hasInNetwork(address netip.Addr) bool {
	own, network, mask := address.AsSlice(), l.Network.AsSlice(), l.Mask.AsSlice()
	if len(own) != len(network) || len(own) != len(mask) {
		return false
	}
	for i := range own {
		if (own[i]^network[i])&mask[i] != 0 {
			return false
		}
	}
	return true
}

// hasHost is true for a line that is local or has a network.
func (l *Line) hasHost(address netip.Addr, facts Facts) (bool, error) {
	switch {
	case l.Host == "":
		return !l.hasEmptyHost(), nil
	case slices.Contains(l.Quoted, l.Host):
		return false, ErrQuoted
	case l.Host == "all":
		return true, nil
	case l.Host == "samehost" || l.Host == "samenet":
		own, err := facts.Interfaces()
		return slices.ContainsFunc(own, func(p netip.Prefix) bool {
			return p.Addr() == address || l.Host == "samenet" && p.Contains(address)
		}), err
	}
	name, err := facts.HostName(address)
	if err != nil && l.Method != Reject && !errors.Is(err, ErrSlowResolver) {
		return false, nil // as in PostgreSQL; but the server's resolver may work, and so a rejection is not passed over
	}
	name, host := strings.ToLower(name), strings.ToLower(l.Host)
	return name == host || host[0] == '.' && strings.HasSuffix(name, host), err
}

// HasDatabase reports whether a line's second field matches a client.
func (r *Rules) HasDatabase(l *Line, c Client, facts Facts) (bool, error) {
	plain := func(entry string) (bool, error) {
		if c.Physical {
			return false, nil
		}
		return r.names(entry, c.Database, facts)
	}
	return some(l.Databases, l.Quoted, func(keyword string) (bool, error) {
		switch {
		case c.Physical || keyword == "replication":
			return c.Physical && keyword == "replication", nil
		case keyword == "all":
			return true, nil
		case keyword == "sameuser":
			return c.Database == c.Role, nil
		case keyword == "samerole" || keyword == "samegroup":
			return facts.IsMember(c.Role, c.Database)
		}
		return plain(keyword)
	}, plain)
}

// HasRole reports whether a line's third field matches a role.
func (r *Rules) HasRole(l *Line, role string, facts Facts) (bool, error) {
	return r.hasRole(l.Roles, l.Quoted, role, facts)
}

func (r *Rules) hasRole(entries, quoted []string, role string, facts Facts) (bool, error) {
	return some(entries, quoted, func(keyword string) (bool, error) {
		if group, is := strings.CutPrefix(keyword, "+"); is {
			return facts.IsMember(role, group)
		}
		return keyword == "all" || keyword == role, nil
	}, func(entry string) (bool, error) { return r.names(entry, role, facts) })
}

// names reports whether an entry that is no keyword stands for a name.
func (r *Rules) names(entry, name string, facts Facts) (bool, error) {
	if pattern, is := strings.CutPrefix(entry, "/"); is && r.Patterns {
		matches, _, err := facts.Match(pattern, name)
		return matches, err
	}
	return entry == name, nil
}
