package globals

import "slices"

// With returns the whole State that a partial one makes of s. All but the roles that it leaves out, and
// their memberships and settings, is that of partial.
func (s State) With(partial State) State {
	only, sent := setOf(partial.Only), index(partial.Roles)
	rest := s.ofRoles(func(role string) bool { return !only[role] })
	partial.Roles = append(without(s.Roles, func(r Role) bool { return only[r.Name] || sent[r.Name] != nil }), partial.Roles...)
	partial.Memberships = append(rest.Memberships, partial.Memberships...)
	ofAllRoles := func(x Setting) bool { return x.Role == nil }
	partial.Settings = append(without(rest.Settings, ofAllRoles), partial.Settings...)
	partial.QuorateSettings = append(append([]Setting{}, without(rest.QuorateSettings, ofAllRoles)...), partial.QuorateSettings...)
	if partial.Server != nil && rest.Server != nil {
		server := *partial.Server
		server.Settings = append(rest.Server.Settings, server.Settings...)
		partial.Server = &server
	}
	partial.Only = nil
	return partial
}

// Among returns s without the roles that have none of these names, except the server's own.
func (s State) Among(names []string) State {
	among := setOf(names)
	s.Roles = without(s.Roles, func(r Role) bool { return !among[r.Name] && !r.Own })
	return s.ofRoles(func(role string) bool { return among[role] })
}

// ofRoles returns s without the memberships and settings of the roles that keep rejects.
func (s State) ofRoles(keep func(role string) bool) State {
	ofOther := func(x Setting) bool { return x.Role != nil && !keep(*x.Role) }
	s.Memberships = without(s.Memberships, func(m Membership) bool { return !keep(m.Member) })
	s.Settings = without(s.Settings, ofOther)
	if s.QuorateSettings != nil {
		s.QuorateSettings = append([]Setting{}, without(s.QuorateSettings, ofOther)...)
	}
	if s.Server != nil {
		server := *s.Server
		server.Settings = without(server.Settings, func(x DatabaseSetting) bool { return !keep(x.Role) })
		s.Server = &server
	}
	return s
}

// SameDatabases reports whether two States name the same other databases.
func (s State) SameDatabases(other State) bool {
	return s.Server != nil && other.Server != nil && slices.Equal(s.Server.Databases, other.Server.Databases)
}

// compareOnly has the application compare only the roles with these names, and take the others to be
// as wanted. It returns what is left to compare of want. before is what the server has.
func (a *application) compareOnly(names []string, before, want State) State {
	only := setOf(names)
	compared := func(role string) bool { return only[role] }
	want = want.ofRoles(compared)
	needed := setOf(slices.Concat(names, want.mentioned(), before.ofRoles(compared).mentioned()))
	want.Roles = without(want.Roles, func(r Role) bool { return !needed[r.Name] && !r.Own })
	a.only, a.others = slices.Clone(names), without(want.Roles, func(r Role) bool { return only[r.Name] })
	return want
}

// mentioned returns the roles that s names outside Roles and the settings.
func (s State) mentioned() []string {
	roles := []string{s.Owner}
	for _, m := range s.Memberships {
		roles = append(roles, m.Role, deref(m.Grantor))
	}
	for _, p := range slices.Concat(s.Privileges, s.Parameters) {
		roles = append(roles, p.Grantee, p.Grantor)
	}
	for _, e := range s.EventTriggers {
		roles = append(roles, e.Owner)
	}
	return roles
}

// read returns the State of the server, as far as it is compared.
func (a *application) read() (State, error) {
	have, err := read(a.ctx, a.conn, a.query, a.only)
	if err == nil && a.withTopics {
		have.ownTopics, err = readTopics(a.ctx, a.conn)
	}
	if a.only != nil {
		found := index(have.Roles)
		have.Roles = append(without(a.others, func(r Role) bool { return found[r.Name] != nil }), have.Roles...)
	}
	return have, err
}

func setOf(names []string) map[string]bool {
	set := make(map[string]bool, len(names))
	for _, name := range names {
		set[name] = true
	}
	return set
}
