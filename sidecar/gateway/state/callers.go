package state

import (
	"fmt"
	"slices"

	"quorate/replication/sqltext"
)

// callGraph says which routines may call which. It knows them by their numbers. A body calls all routines of a name.
type callGraph struct {
	utf8       bool // the server uses UTF-8
	names      map[string]string
	callers    map[sqltext.Name][]string
	dependents map[string][]string // the routines whose definitions refer to one
	users      map[string]string   // an object that runs one and is no routine
}

func newCallGraph() *callGraph {
	return &callGraph{names: map[string]string{}, callers: map[sqltext.Name][]string{}, dependents: map[string][]string{}, users: map[string]string{}}
}

// read takes a text of a routine.
func (g *callGraph) read(oid, language, body string) {
	sqltext.EachCallInRoutine(language, body, func(name sqltext.Name) {
		if known := g.callers[name]; len(known) == 0 || known[len(known)-1] != oid {
			g.callers[name] = append(known, oid)
		}
	})
}

// addCallers adds routines to o, with all that may call them. withUsers adds the other objects that run these.
func (g *callGraph) addCallers(o *objects, routines []string, withUsers bool) {
	seen := map[string]bool{}
	if len(routines) > 0 {
		routines = slices.Concat(routines, g.callers[sqltext.AnyName])
	}
	for ; len(routines) > 0; routines = routines[1:] {
		oid, name := routines[0], g.names[routines[0]]
		if seen[oid] {
			continue
		}
		seen[oid], o.routines = true, append(o.routines, name)
		if user, used := g.users[oid]; used && withUsers {
			o.unasked = append(o.unasked, fmt.Sprintf("routine %s (used by %s)", name, user))
		}
		key := sqltext.NonASCII
		if g.utf8 || sqltext.IsASCII(name) {
			key = sqltext.NameOf(name)
		}
		routines = append(append(routines, g.callers[key]...), g.dependents[oid]...)
	}
	slices.Sort(o.routines)
	slices.Sort(o.unasked)
	o.routines, o.unasked = slices.Compact(o.routines), slices.Compact(o.unasked)
}
