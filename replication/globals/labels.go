package globals

import (
	"maps"
	"slices"
)

// Labels are the security labels of a role or a database, by their provider.
type Labels map[string]string

// labels makes the labels of one object equal, if the sender of the State has told any. catalog is the object's, and
// column has its name.
//
// It writes to the catalog. SECURITY LABEL needs the provider's library in the sidecar's session, and where that is missing, a
// role that is meant to be masked must not stay without its label.
func (p *planner) labels(what, catalog, column, name string, have, want Labels) {
	if p.want.Labels == nil || maps.Equal(have, want) {
		return
	}
	class, object := "'pg_catalog."+catalog+"'::pg_catalog.regclass", "pg_catalog."+catalog+" o WHERE o."+column+" = $1"
	s := step{"security labels of " + what, []statement{
		{"DELETE FROM pg_catalog.pg_shseclabel WHERE classoid = " + class + " AND objoid = (SELECT o.oid FROM " + object + ")", []any{name}}}}
	for _, provider := range sortedKeys(want, nil) {
		s.statements = append(s.statements, statement{
			"INSERT INTO pg_catalog.pg_shseclabel (objoid, classoid, provider, label) SELECT o.oid, " + class + ", $2, $3 FROM " + object, []any{name, provider, want[provider]}})
	}
	p.steps = append(p.steps, s)
}

// withoutLabels returns s without the labels of its roles.
func (s State) withoutLabels() State {
	s.Labels, s.Roles = nil, slices.Clone(s.Roles)
	for i := range s.Roles {
		s.Roles[i].Labels = nil
	}
	return s
}
