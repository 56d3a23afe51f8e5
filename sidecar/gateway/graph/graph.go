package graph

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"quorate/replication/sqltext"
)

// ID is the OID of a routine, or the OID of a relation with relationBit.
type ID uint64

const relationBit ID = 1 << 32

// Object is a relation or a routine. ReadDeep also makes one, without an ID, for each stored expression that uses a setting.
type Object struct {
	ID           ID
	Schema, Name string // the name of an expression is its description
	Traits       Trait
	Settings     []string // the custom settings that its texts set or read

	Works   []sqltext.Work // of a routine's body and of the defaults of its arguments
	OwnPath bool           // the routine does not run with its caller's search path,
	Path    *Path          // but with this one; nil: the path depends on a role

	// Only ReadDeep fills these.
	User         string // describes an object that may run the routine in any session, such as a view, a default or a login trigger
	EventTrigger string // names an event trigger that runs the routine at a schema change

	arguments string // the types of a routine's arguments
}

// IsRelation reports whether the object is a table, a view or a sequence.
func (o *Object) IsRelation() bool { return o.ID&relationBit != 0 }

// Is reports whether the object has one of some traits.
func (o *Object) Is(traits Trait) bool { return o.Traits&traits != 0 }

// Trait is what an object is or does by itself, without the objects that it leads to.
type Trait uint32

// Graph.With lists the objects for each trait before HasRows.
const (
	ChangesSession Trait = 1 << iota // it may leave anything in a session
	Compiled                         // it is a volatile function in C, which may do that too
	Weakens                          // it may change one of tracker.Weakening
	Sets                             // it may make a lasting setting whose name is computed
	SetsLocally                      // it may make such a setting for the transaction
	SetsLevel                        // it may change routing.ReadSetting
	NamesSettings                    // it has Settings
	NamesListen                      // it has the word LISTEN or UNLISTEN
	Listens                          // it has such a command
	Locks                            // it may take an advisory lock for the transaction
	Foreign                          // it may have an effect outside the database: a foreign table, dblink or a program of COPY
	SeesProtocol                     // it can tell a simple query from the extended protocol, as a rule on a write can
	Unlogged
	Notifies
	ReadsXmin // its stored definition reads that system column
	NamesXmin // its text takes a column of that name from a relation
	OwnXmin   // it is a view with a column of that name

	HasRows
	View
	Secured // its policies apply

	// These describe the stored definition of a view or a routine. The catalog does not say which of its relations they concern.
	WritesRows
	LocksRows
	Nested // some relations are in subqueries, which a lock of the whole spares
)

// Edge says that one object leads to another. The calls in the text of a routine are no edges, because they depend on a search path.
type Edge struct {
	Kind     EdgeKind
	From, To ID
	On       sqltext.Action // the writes and locks that take an edge of kind Trigger or later
}

// EdgeKind says why an object leads to another.
type EdgeKind uint8

// The kinds.
const (
	Uses     EdgeKind = iota // by the definition of a view, of a policy for reading, or of a routine in standard SQL
	Depends                  // by another part of a routine's definition, such as the transition function of an aggregate
	Child                    // a partition or an inheriting table
	Trigger                  // the routine of a trigger or of its condition; On is 0 while the trigger is disabled
	Computes                 // a routine in a default or a check constraint
	Policy                   // what a policy for writing uses
	Rule                     // what a rule on a write uses
	Cascade                  // a table whose foreign key has an action
)

// Graph has the objects of a database. The zero value is the graph of an empty database.
type Graph struct {
	objects index[*Object]
	edges   index[Edge]
	parts   map[string]*part
	digest  uint64 // the sum of the digests of all rows

	lentOnce   sync.Once
	lentDigest uint64 // see Digest
}

// Object returns the object at the end of an edge. For an object of PostgreSQL that has only the ID.
func (g *Graph) Object(id ID) *Object {
	if found := g.objects[key{kind: byID, name: sqltext.Name(id)}]; len(found) > 0 {
		return found[0]
	}
	return &Object{ID: id}
}

// From returns the edges that begin at an object.
func (g *Graph) From(o *Object) []Edge { return g.edges[key{kind: byID, name: sqltext.Name(o.ID)}] }

// Into returns the edges that end at an object.
func (g *Graph) Into(o *Object) []Edge { return g.edges[key{kind: byEnd, name: sqltext.Name(o.ID)}] }

// With returns the objects that have a trait.
func (g *Graph) With(trait Trait) []*Object {
	return g.objects[key{kind: byTrait, name: sqltext.Name(trait)}]
}

// Callers returns the routines for whose texts sqltext.Analysis.EachCall gives a name.
func (g *Graph) Callers(name sqltext.Name) []*Object { return g.objects[key{kind: byCall, name: name}] }

// CallOf returns the name that EachCall gives for a call of a routine, or for a write to a relation.
func (g *Graph) CallOf(o *Object) sqltext.Name {
	switch utf8 := len(g.objects[key{kind: inUTF8}]) > 0; {
	case o.IsRelation():
		return sqltext.TargetOf(o.Name, utf8)
	case utf8 || sqltext.IsASCII(o.Name):
		return sqltext.NameOf(o.Name)
	}
	return sqltext.NonASCII
}

// Planners returns the routines that have a Planned use of a name, in any schema.
func (g *Graph) Planners(name sqltext.Name) []*Object {
	return g.objects[key{kind: byPlan, name: name}]
}

// key is what an index finds its values by.
type key struct {
	kind         keyKind
	schema, name sqltext.Name
}

type keyKind uint64

const (
	byID  keyKind = iota // an object, and the edges that begin there
	byEnd                // the edges that end at an ID
	byTrait
	byCall
	byPlan
	relationNamed // with the schema 0: in any schema
	routineNamed  // likewise

	// For these it only matters whether the index has the key.
	systemRelation // a relation of PostgreSQL or Quorate has the name
	transition     // a trigger gives the name to its rows
	word           // a keyword, a type or a function of PostgreSQL has the name
	inUTF8         // the server uses that encoding
)

// index has a sorted list for each key. Graphs share the lists in which they do not differ.
type index[V comparable] map[key][]V

type entry[V comparable] struct {
	key   key
	value V
}

// with returns a copy of the index that lacks some entries and has others.
func (x index[V]) with(removed, added []entry[V], compare func(a, b V) int) index[V] {
	gone, touched := map[entry[V]]bool{}, index[V]{}
	for _, e := range removed {
		gone[e], touched[e.key] = true, nil
	}
	for _, e := range added {
		touched[e.key] = append(touched[e.key], e.value)
	}
	next := maps.Clone(x)
	if next == nil {
		next = make(index[V], len(touched))
	}
	for key, values := range touched {
		for _, kept := range x[key] {
			if !gone[entry[V]{key, kept}] {
				values = append(values, kept)
			}
		}
		slices.SortFunc(values, compare)
		if next[key] = slices.Compact(values); len(values) == 0 {
			delete(next, key)
		}
	}
	return next
}

// with returns the graph in which some parts have other rows. A part without rows is gone. If no part differs, it returns g itself.
func (g *Graph) with(changed map[string][]row) *Graph {
	next := &Graph{parts: map[string]*part{}, digest: g.digest}
	maps.Copy(next.parts, g.parts)
	var removed, added part
	differs := false // the digest of the whole stays the same if a row moves to another part
	for number, rows := range changed {
		old, digest := cmp.Or(g.parts[number], &part{}), digestOf(rows)
		if digest == old.digest {
			continue
		}
		now := newPart(rows, digest)
		if next.parts[number] = now; len(rows) == 0 {
			delete(next.parts, number)
		}
		next.digest, differs = next.digest+digest-old.digest, true
		removed.objects, removed.edges = append(removed.objects, old.objects...), append(removed.edges, old.edges...)
		added.objects, added.edges = append(added.objects, now.objects...), append(added.edges, now.edges...)
	}
	if !differs {
		return g
	}
	next.objects = g.objects.with(removed.objects, added.objects, func(a, b *Object) int { return cmp.Compare(a.ID, b.ID) })
	next.edges = g.edges.with(removed.edges, added.edges, func(a, b Edge) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.From, b.From), cmp.Compare(a.To, b.To), cmp.Compare(a.On, b.On))
	})
	return next
}
