package credentials

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// Role is what the holder of a certificate that belongs to no region may do.
type Role string

// The roles. On the admin port each of the first three may do what those before it may.
const (
	RoleRead    Role = "read"    // see how the regions are
	RoleOperate Role = "operate" // move the leadership, read the log, compare databases
	RoleAdmin   Role = "admin"   // also change members and data
	RoleFeed    Role = "feed"    // subscribe to the change feed, and nothing else
)

// Roles lists all roles.
func Roles() []Role { return []Role{RoleRead, RoleOperate, RoleAdmin, RoleFeed} }

// Includes reports whether a holder of r may do what the admin port asks needed for.
func (r Role) Includes(needed Role) bool {
	ranks := []Role{RoleRead, RoleOperate, RoleAdmin}
	has, needs := slices.Index(ranks, r), slices.Index(ranks, needed)
	return needs >= 0 && has >= needs
}

// Identity is whom a certificate belongs to: a region's sidecar or the holder of a
// role. A CA's names the cluster only.
type Identity struct {
	Cluster string
	Region  string
	Role    Role
	Invited string // the region that the holder of a token may become
}

const scheme = "quorate"

var namePattern = regexp.MustCompile(`^[a-z0-9_-]{1,32}$`) // of clusters and regions, as in region.yaml

// ValidName reports whether a cluster or a region can have a name.
func ValidName(name string) bool { return namePattern.MatchString(name) }

// URI returns the identity as certificates carry it.
func (i Identity) URI() *url.URL {
	u := &url.URL{Scheme: scheme, Host: i.Cluster}
	switch {
	case i.Region != "":
		u.Path = "/" + i.Region
	case i.Invited != "":
		u.Path = "/join/" + i.Invited
	case i.Role != "":
		u.Path = "/role/" + string(i.Role)
	}
	return u
}

func (i Identity) String() string { return i.URI().String() }

// ParseIdentity reads what URI returns.
func ParseIdentity(u *url.URL) (Identity, error) {
	i := Identity{Cluster: u.Host}
	path := strings.TrimPrefix(u.Path, "/")
	if role, ok := strings.CutPrefix(path, "role/"); ok {
		i.Role = Role(role)
		if !slices.Contains(Roles(), i.Role) {
			return Identity{}, fmt.Errorf("%s: %q is none of the roles %v", u, role, Roles())
		}
	} else if invited, ok := strings.CutPrefix(path, "join/"); ok && namePattern.MatchString(invited) {
		i.Invited = invited
	} else {
		i.Region = path
	}
	if !namePattern.MatchString(i.Cluster) || i.Region != "" && !namePattern.MatchString(i.Region) || i.String() != u.String() {
		return Identity{}, fmt.Errorf("%s is neither %s://CLUSTER/REGION nor %s://CLUSTER/role/ROLE", u, scheme, scheme)
	}
	return i, nil
}

// IdentityOf returns whom a certificate belongs to.
func IdentityOf(cert *x509.Certificate) (Identity, error) {
	var found []*url.URL
	for _, u := range cert.URIs {
		if u.Scheme == scheme {
			found = append(found, u)
		}
	}
	switch len(found) {
	case 0:
		return Identity{}, errors.New("the certificate names no region or role: it needs a URI such as " + scheme + "://CLUSTER/REGION among its subject alternative names")
	case 1:
		return ParseIdentity(found[0])
	}
	return Identity{}, fmt.Errorf("the certificate has several identities, %v: it may have one", found)
}
