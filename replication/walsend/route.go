package walsend

import (
	"context"
	"fmt"
	"slices"

	"quorate/replication/entry"
)

// routesMax bounds the routes that a stream remembers. When it has so many, it forgets all.
const routesMax = 10_000

// route says how the changes of one relation are sent.
type route struct {
	sends       actions[bool]
	filters     actions[*filter]
	description *description // nil if nothing is sent
	indexes     []int        // for each column of the description, that of the relation
	conversions []conversion
	ancestor    bool // the description is of an ancestor
}

// description is what the consumer is told about a table.
type description struct {
	oid      uint32
	name     tableName
	identity byte
	columns  []column
	commands uint64 // router.commands when it was made
}

type column struct {
	name     string
	key      bool
	typ      columnType
	modifier int32
}

func (d *description) equal(other *description) bool {
	return d == other || other != nil && d.commands == other.commands && d.name == other.name && d.identity == other.identity && slices.Equal(d.columns, other.columns)
}

// router finds the routes of relations, as of the place that a stream has reached.
type router struct {
	publications []string
	facts        *Facts // its own
	server       *server
	future       *future
	access       *access
	converter    *converter
	routes       map[routeKey]*route
	// commands counts the schema changes that were read. Each table is described again after one, because
	// consumers then look up what a description lacks, such as defaults and NOT NULL.
	commands uint64
	vanished map[tableName]uint32 // OIDs for tables that the server does not have
}

type routeKey struct {
	relation *entry.Relation
	local    bool // its OIDs are the server's
	root     tableName
}

// forget makes the router look at facts and server again.
func (r *router) forget() {
	clear(r.routes)
	clear(r.converter.casts)
	r.access.forget()
}

// route returns the route of a relation. For a root other than the zero name it returns that of
// this partitioned ancestor.
func (r *router) route(ctx context.Context, at place, relation *entry.Relation, root tableName) (*route, error) {
	key := routeKey{relation, r.server.committed(at.tx), root}
	if known := r.routes[key]; known != nil {
		return known, nil
	}
	name := tableName{relation.Schema, relation.Name}
	if root != (tableName{}) {
		name = root
	}
	if len(r.routes) >= routesMax {
		r.forget()
	}
	made, err := r.build(ctx, at, relation, name)
	if err != nil {
		return nil, err
	}
	r.routes[key] = made
	return made, nil
}

func (r *router) build(ctx context.Context, at place, relation *entry.Relation, name tableName) (*route, error) {
	own := tableName{relation.Schema, relation.Name}
	names := storedColumns(relation, r.facts.tables[own])
	s, err := r.facts.selection(r.publications, name, names)
	if err != nil || s.target == nil {
		return &route{}, err
	}
	if s.columns != nil {
		names = slices.DeleteFunc(names, func(c string) bool { return !slices.Contains(s.columns, c) })
	}
	d := &description{name: s.target.tableName, identity: relation.Identity, commands: r.commands}
	layout := s.target.Partitioned
	if layout != nil {
		d.identity = layout.Identity[0]
		slices.SortStableFunc(names, func(a, b string) int { return slices.Index(layout.Columns, a) - slices.Index(layout.Columns, b) })
	}
	result := &route{sends: s.sends, description: d, ancestor: d.name != name}
	for _, name := range names {
		i := columnIndex(relation, name)
		c := relation.Columns[i]
		if layout != nil {
			c.Key = d.identity == 'f' || slices.Contains(layout.Key, name)
		}
		result.indexes = append(result.indexes, i)
		d.columns = append(d.columns, column{name: name, key: c.Key, typ: columnType{oid: c.TypeOID}, modifier: c.TypeMod})
	}

	if err := r.server.awaitVisible(ctx, at.tx); err != nil {
		return nil, err
	}
	if err := r.access.check(ctx, at, relation, s.lineage, names); err != nil {
		return nil, err
	}
	if r.server.committed(at.tx) && d.name == own {
		d.oid = relation.ID
	} else if d.oid, err = r.oidOf(ctx, at, d.name); err != nil {
		return nil, err
	}
	if err := r.server.resolveTypes(ctx, d, r.server.committed(at.tx)); err != nil {
		return nil, err
	}
	if result.conversions, err = r.converter.plan(ctx, d, result.indexes); err != nil {
		return nil, err
	}
	for op, members := range s.filters {
		if members == nil {
			continue
		}
		if result.filters[op], err = newFilter(ctx, r.server, relation, members); err != nil {
			return nil, fmt.Errorf("row filter of table %s: %w", d.name, err)
		}
	}
	return result, nil
}

// oidOf returns the OID that a table has in the server, perhaps under a later name. For one that
// was dropped it counts down from the highest OID.
func (r *router) oidOf(ctx context.Context, at place, name tableName) (uint32, error) {
	var now presentTable
	later, err := r.future.consult(ctx, at, []*table{{tableName: name}}, nil, func(later fate) (err error) {
		now, err = r.server.table(ctx, later.name)
		return err
	})
	if err != nil || !later.dropped && now.oid != 0 {
		return now.oid, err
	}
	if oid, known := r.vanished[name]; known {
		return oid, nil
	}
	if len(r.vanished) >= routesMax {
		clear(r.vanished) // a table is described again when its OID is reused
	}
	oid := ^uint32(len(r.vanished))
	r.vanished[name] = oid
	return oid, nil
}

// storedColumns returns the names of a relation's columns, without generated ones.
func storedColumns(relation *entry.Relation, t *table) []string {
	names := make([]string, 0, len(relation.Columns))
	for _, c := range relation.Columns {
		if t == nil || !slices.Contains(t.Generated, c.Name) {
			names = append(names, c.Name)
		}
	}
	return names
}

func columnIndex(relation *entry.Relation, name string) int {
	return slices.IndexFunc(relation.Columns, func(c entry.Column) bool { return c.Name == name })
}
