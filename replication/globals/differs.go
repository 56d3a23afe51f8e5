package globals

import (
	"reflect"
	"slices"
)

// Differs reports whether two States of one server differ in something that applying the
// leader's would set back. That leaves out the server's own roles, and those named local.
func Differs(a, b State, local []string, withoutRoles bool) bool {
	a, b = common(a, b)
	if a.Labels == nil || b.Labels == nil {
		a, b = a.withoutLabels(), b.withoutLabels()
	}
	return !reflect.DeepEqual(a.replicated(local, withoutRoles), b.replicated(local, withoutRoles))
}

func (s State) replicated(local []string, withoutRoles bool) State {
	roles := index(s.Roles)
	stays := func(role string) bool {
		return withoutRoles || slices.Contains(local, role) || roles[role] != nil && roles[role].Own
	}
	granted := func(p Privilege) bool { return p.Grantee != "" && !withoutRoles && stays(p.Grantee) }
	s.Memberships = without(s.Memberships, func(m Membership) bool { return stays(m.Member) || slices.Contains(local, m.Role) })
	ofStaying := func(x Setting) bool { return x.Role != nil && stays(*x.Role) }
	s.Settings, s.QuorateSettings = without(s.Settings, ofStaying), without(s.QuorateSettings, ofStaying)
	if s.Server != nil {
		s.Server = &Server{ConnectionLimit: s.Server.ConnectionLimit, Settings: without(s.Server.Settings, func(x DatabaseSetting) bool { return stays(x.Role) })}
	}
	s.Parameters = without(s.Parameters, func(p Privilege) bool { return withoutRoles || granted(p) })
	s.Privileges = without(s.Privileges, granted)
	s.Roles = without(s.Roles, func(r Role) bool { return stays(r.Name) })
	return s
}

func without[T any](all []T, out func(T) bool) (rest []T) {
	for _, x := range all {
		if !out(x) {
			rest = append(rest, x)
		}
	}
	return rest
}
