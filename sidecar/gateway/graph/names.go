package graph

import (
	"slices"
	"strings"

	"quorate/replication/sqltext"
)

// ofRole stands in a search path for the schema with the current role's name.
const ofRole = "$user"

// Path is a search path. A nil Path is one that is not known.
type Path struct {
	Schemas   []sqltext.Name
	Temporary map[sqltext.Name]bool // the session's own relations; true: the relation leads to nothing else
}

// pathOf reads the value of search_path in a routine's definition; nil: it depends on the role.
func pathOf(setting string) *Path {
	if strings.Contains(setting, ofRole) {
		return nil
	}
	p := &Path{}
	for _, name := range sqltext.Identifiers(setting) {
		p.Schemas = append(p.Schemas, sqltext.NameOf(name))
	}
	return p
}

// Resolve returns the objects that a name may stand for. Without a schema and a path these are all the application's objects of
// that name. On a path, a relation hides all later ones, and a routine only hides routines with the same arguments. Temporary
// relations are left to the caller. The caller must not change the result.
func (g *Graph) Resolve(use sqltext.Use, p *Path) (found []*Object) {
	name := key{relationNamed, use.Schema, use.Name}
	if use.How == sqltext.Runs {
		name.kind = routineNamed
	}
	if all := g.objects[name]; use.Schema != 0 || p == nil || len(all) == 0 {
		return all
	}
	for _, name.schema = range p.Schemas {
		for _, one := range g.objects[name] {
			if !slices.ContainsFunc(found, func(earlier *Object) bool { return earlier.arguments == one.arguments }) {
				found = append(found, one)
			}
		}
	}
	return found
}

// Reserved reports whether a name needs no object of the application. Before a parenthesis it may be a keyword, a type or a function
// of PostgreSQL, and otherwise the name that a trigger gives to its rows.
func (g *Graph) Reserved(use sqltext.Use) bool {
	name := key{transition, use.Schema, use.Name}
	if use.How == sqltext.Runs {
		name.kind = word
	}
	return len(g.objects[name]) > 0
}

// NamesSystemRelation reports whether information_schema or Quorate has a relation of a name. Resolve finds it only on a path.
func (g *Graph) NamesSystemRelation(name sqltext.Name) bool {
	return len(g.objects[key{kind: systemRelation, name: name}]) > 0
}
