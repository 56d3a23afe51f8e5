package hba

import "strings"

// Mapping is a line of pg_ident.conf.
type Mapping struct {
	Place             string
	Map, System, Role string
	Quoted            []string // as in Line
}

// String returns the line as pg_ident.conf needs it.
func (m Mapping) String() string {
	role := Quote(m.Role)
	if len(m.Quoted) > 0 && role == m.Role { // without its quotes, the name would stand for many roles
		role = `"` + role + `"`
	}
	return Quote(m.Map) + " " + Quote(m.System) + " " + role
}

// Maps reports whether a map lets the holder of a name log in as a role. Without a map, the two must be equal. An
// error is an *UndecidedError.
func (r *Rules) Maps(mapName, holder, role string, facts Facts) (bool, error) {
	if mapName == "" {
		return holder == role, nil
	}
	for _, m := range r.Mappings {
		if m.Map != mapName {
			continue
		}
		switch maps, last, err := r.apply(m, holder, role, facts); {
		case err != nil:
			return false, &UndecidedError{m.Place, err}
		case maps || last:
			return maps, nil
		}
	}
	return false, nil
}

// apply evaluates one line. last says that PostgreSQL gives up at it.
func (r *Rules) apply(m Mapping, holder, role string, facts Facts) (maps, last bool, err error) {
	pattern, isPattern := strings.CutPrefix(m.System, "/")
	matches, first := m.System == holder, (*string)(nil)
	if isPattern {
		matches, first, err = facts.Match(pattern, holder)
	}
	if !matches || err != nil {
		return false, false, err
	}
	special := r.Patterns && (strings.HasPrefix(m.Role, "+") || strings.HasPrefix(m.Role, "/"))
	switch {
	case isPattern && !special && strings.Contains(m.Role, `\1`):
		return first != nil && strings.Replace(m.Role, `\1`, *first, 1) == role, first == nil, nil
	case !r.Patterns:
		return m.Role == role, false, nil
	}
	maps, err = r.hasRole([]string{m.Role}, m.Quoted, role, facts)
	return maps, false, err
}
