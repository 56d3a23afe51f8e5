package hba

import (
	"net/netip"
	"slices"
	"strings"
)

// Rules are the lines of both files, in their order.
type Rules struct {
	Lines    []Line
	Mappings []Mapping
	// Patterns is true from PostgreSQL 16 on. Names of roles and databases can then be regular expressions, and a map
	// can name all roles or a group.
	Patterns bool
}

// Line is a line of pg_hba.conf.
type Line struct {
	Place            string // such as "pg_hba.conf line 12"
	Type             string // local, host, hostssl, …
	Databases, Roles []string
	Network, Mask    netip.Addr // invalid if the line is local, or has a Host
	Host             string     // all, samehost, samenet, or the name of a host or domain
	Method           Method
	Map              string
	ClientCert       string // empty, VerifyCA or VerifyFull

	// Options is a digest of the method's options, which may hold a password.
	Options string
	// Written has the same options as the file has them, without such a password.
	Written []string
	// Quoted has the keywords that the line has in quotes somewhere, which makes them plain names. The view does not say where.
	Quoted []string
	// ByDN says that the line has clientname=DN.
	ByDN bool
}

// The values of the option clientcert.
const (
	VerifyCA   = "verify-ca"
	VerifyFull = "verify-full"
)

// Method is a method of authentication.
type Method string

// The methods that the gateway can follow, and the one by which the sidecar vouches for a certificate.
const (
	Reject   Method = "reject"
	Trust    Method = "trust"
	SCRAM    Method = "scram-sha-256"
	MD5      Method = "md5"
	Password Method = "password"
	LDAP     Method = "ldap"
	Cert     Method = "cert"
	Peer     Method = "peer"
)

// TakesSCRAM reports whether the proof of a SCRAM password satisfies the method.
func (m Method) TakesSCRAM() bool { return m == Trust || m == SCRAM || m == MD5 }

// TakesPassword reports whether the method asks for the password itself.
func (m Method) TakesPassword() bool { return m == Password || m == LDAP }

var methodNames = map[Method]string{"gss": "Kerberos (gss)", "sspi": "SSPI", "pam": "PAM", "radius": "RADIUS", "oauth": "OAuth", "bsd": "BSD authentication"}

// Lacks names what the line demands of a client and the gateway cannot check. It is empty if there is nothing.
func (l *Line) Lacks() string {
	switch m := l.Method; {
	case m == Reject:
		return ""
	case l.ByDN && l.ClientCert == VerifyFull:
		return "clientname=DN"
	case m.TakesSCRAM() || m.TakesPassword() || m == Cert:
		return ""
	case methodNames[m] != "":
		return methodNames[m]
	}
	return string(l.Method)
}

// IsKeyword reports whether a word means more than a name when it has no quotes.
func IsKeyword(word string) bool {
	return strings.HasPrefix(word, "+") || slices.Contains([]string{"all", "sameuser", "samerole", "samegroup", "replication", "samehost", "samenet"}, word)
}

// String returns the line as it could stand in the file.
func (l *Line) String() string {
	fields := []string{l.Type, list(l.Databases), list(l.Roles), l.address(), string(l.Method)}
	if l.ClientCert != "" && l.Method != Cert {
		fields = append(fields, "clientcert="+l.ClientCert)
	}
	return strings.Join(slices.DeleteFunc(append(fields, l.Written...), func(f string) bool { return f == "" }), " ")
}

// hasEmptyHost reports whether the line's address is "", as a template writes it for a variable without a value.
// PostgreSQL takes that for a host name that no client has.
func (l *Line) hasEmptyHost() bool { return l.Type != "local" && l.Host == "" && !l.Network.IsValid() }

func (l *Line) address() string {
	if l.hasEmptyHost() {
		return `""`
	}
	if network, is := l.prefix(); is {
		return network.String()
	}
	if l.Network.IsValid() {
		return l.Network.String() + " " + l.Mask.String()
	}
	return l.Host
}

// prefix returns the line's network, unless it has none, or its mask has gaps.
func (l *Line) prefix() (_ netip.Prefix, is bool) {
	ones, mask := 0, l.Mask.AsSlice()
	for i := range 8 * len(mask) {
		if mask[i/8]&(0x80>>(i%8)) == 0 {
			continue
		}
		if ones++; ones != i+1 {
			return netip.Prefix{}, false
		}
	}
	network := netip.PrefixFrom(l.Network, ones).Masked()
	return network, network.IsValid()
}

func list(names []string) string {
	written := make([]string, len(names))
	for i, name := range names {
		written[i] = Quote(name)
	}
	return strings.Join(written, ",")
}

// Quote returns a name as the files need it.
func Quote(name string) string {
	if strings.ContainsAny(name, " \t,#\"") || strings.HasPrefix(name, "@") {
		return `"` + strings.ReplaceAll(name, `"`, `""`) + `"`
	}
	return name
}
