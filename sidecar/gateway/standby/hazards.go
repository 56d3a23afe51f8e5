package standby

import (
	"slices"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/graph"
)

// Hazards has the objects of a graph that may lead to a wrong answer under some search path. It does not change once it is made.
// The zero value has none.
type Hazards struct {
	graph     *graph.Graph
	suspects  map[*graph.Object]bool
	names     map[sqltext.Name]bool // of the suspects
	ambiguous map[sqltext.Name]bool
}

// HazardsOf follows each hazard of a graph back to all that may lead to it.
func HazardsOf(g *graph.Graph) Hazards {
	h := Hazards{g, map[*graph.Object]bool{}, map[sqltext.Name]bool{}, map[sqltext.Name]bool{}}
	queue := slices.Concat(g.With(graph.Unlogged), g.With(graph.Notifies), g.With(graph.ReadsXmin), g.With(graph.NamesXmin))
	for ; len(queue) > 0; queue = queue[1:] {
		o := queue[0]
		if h.suspects[o] || o.Name == "" {
			continue
		}
		h.suspects[o] = true
		if name := sqltext.NameOf(o.Name); !h.names[name] {
			h.names[name], queue = true, append(queue, g.Planners(name)...)
		}
		for _, e := range g.Into(o) {
			if e.Kind == graph.Uses || e.Kind == graph.Child {
				queue = append(queue, g.Object(e.From))
			}
		}
	}
	for name := range h.names {
		relations, routines := g.Resolve(sqltext.Use{Name: name}, nil), g.Resolve(sqltext.Use{Name: name, How: sqltext.Runs}, nil)
		if slices.ContainsFunc(relations, h.suspect) && (len(relations) > 1 || g.NamesSystemRelation(name)) ||
			slices.ContainsFunc(routines, h.suspect) && slices.ContainsFunc(routines, func(o *graph.Object) bool { return !h.suspect(o) }) {
			h.ambiguous[name] = true
		}
	}
	for _, view := range g.With(graph.OwnXmin) {
		if name := sqltext.NameOf(view.Name); slices.ContainsFunc(g.Resolve(sqltext.Use{Name: name}, nil), hasSystemColumns) {
			h.ambiguous[name] = true
		}
	}
	return h
}

func (h Hazards) suspect(o *graph.Object) bool { return h.suspects[o] }

func hasSystemColumns(o *graph.Object) bool { return !o.Is(graph.View) }

// None reports whether only NOTIFY, pg_notify and xmin themselves can be refused.
func (h Hazards) None() bool { return len(h.suspects) == 0 }

// Ambiguous returns the names for which the search path may decide whether a statement is refused.
func (h Hazards) Ambiguous() map[sqltext.Name]bool { return h.ambiguous }

// concerns reports whether a use needs a closer look.
func (h Hazards) concerns(use sqltext.Use) bool {
	return use.Planned && (use.Xmin || h.names[use.Name])
}
