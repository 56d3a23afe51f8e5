package state

import (
	"fmt"
	"slices"
	"strings"

	"quorate/replication/sqltext"
)

// tablePrefix tells the number of a table from that of a routine.
const tablePrefix = "t"

// callGraph says which routines may call which. It knows them by their numbers. A body calls all routines of a name.
// A table stands in it like a routine: a write calls the table, and the table calls its triggers.
type callGraph struct {
	utf8       bool // the server uses UTF-8
	names      map[string]string
	callers    map[sqltext.Name][]string
	dependents map[string][]string // the routines and tables whose definitions refer to one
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

// addCallers adds routines to o, with all that may call them. withUsers adds the tables and other objects that run these.
func (g *callGraph) addCallers(o *objects, routines []string, withUsers bool) {
	var queue []string
	reaches := map[string]string{} // for all that have been queued: the routine that each leads to next
	add := func(callers []string, routine string) {
		for _, oid := range callers {
			if _, seen := reaches[oid]; !seen && (withUsers || !strings.HasPrefix(oid, tablePrefix)) {
				reaches[oid], queue = routine, append(queue, oid)
			}
		}
	}
	if add(routines, ""); len(routines) > 0 {
		add(g.callers[sqltext.AnyName], "")
	}
	for ; len(queue) > 0; queue = queue[1:] {
		oid, name := queue[0], g.names[queue[0]]
		if strings.HasPrefix(oid, tablePrefix) {
			if o.tables = append(o.tables, table{name, reaches[oid]}); len(o.tables) == 1 {
				add(g.callers[sqltext.AnyTarget], "")
			}
			add(g.callers[sqltext.TargetOf(name, g.utf8)], "")
			add(g.dependents[oid], reaches[oid])
			continue
		}
		o.routines = append(o.routines, name)
		if user, used := g.users[oid]; used && withUsers {
			o.unasked = append(o.unasked, fmt.Sprintf("routine %s (used by %s)", name, user))
		}
		key := sqltext.NonASCII
		if g.utf8 || sqltext.IsASCII(name) {
			key = sqltext.NameOf(name)
		}
		add(g.callers[key], name)
		add(g.dependents[oid], name)
	}
	slices.Sort(o.routines)
	slices.Sort(o.unasked)
	slices.SortFunc(o.tables, table.compare)
	o.routines, o.unasked = slices.Compact(o.routines), slices.Compact(o.unasked)
}
