package reach

import (
	"cmp"
	"slices"

	"quorate/replication/sqltext"
)

// World is what a statement's reach depends on, beside its session.
type World struct {
	Map *Map // nil: no survey is there, so every name is unknown
	// LogOf names the shard whose log orders the commits in a schema.
	LogOf func(schema string) string
	Own   string // that of the session
	Waits bool   // the session has chosen no level of reading
}

// walk follows one statement to all that it may read.
type walk struct {
	World
	serializable bool
	session      *path // nil: it is not known
	views        bool  // the session may have temporary ones

	logs          []string // beside the session's own
	unknown       bool     // it names an object that the Map lacks
	opaque        bool
	guessed       bool // the session's path could have told more
	setsPath      bool
	setsIsolation bool
	makesView     bool

	seen map[visit]offence
}

type visit struct {
	object *object
	how    sqltext.Action
	path   *path
	own    bool // path is the session's
}

// offence is why a statement must be refused. The zero value is no reason.
type offence struct {
	table *object
	locks bool
}

// agreement is the offence of alternatives: there is one only if each of them has one.
type agreement struct {
	first  offence
	spared bool
}

func (a *agreement) add(o offence) {
	a.first, a.spared = cmp.Or(a.first, o), a.spared || o.table == nil
}

func (a *agreement) offence() offence { return unless(a.spared, a.first) }

func unless(doubtful bool, o offence) offence {
	if doubtful {
		return offence{}
	}
	return o
}

// work follows a statement or a body. from has the path that applies to it.
func (w *walk) work(work *sqltext.Work, from visit) (o offence) {
	w.opaque, w.setsIsolation, w.makesView = w.opaque || work.Opaque, w.setsIsolation || work.SetsIsolation, w.makesView || work.MakesView
	if w.setsPath = w.setsPath || work.SetsPath || work.Resets; work.SetsPath && !from.own {
		from.path = nil
	}
	for _, use := range work.Uses {
		o = cmp.Or(o, unless(use.Doubtful, w.use(use, from)))
	}
	return o
}

func (w *walk) use(use sqltext.Use, from visit) offence {
	if w.Map == nil {
		w.unknown = true
		return offence{}
	}
	objects, known := w.Map.relations, w.Map.transitions
	if use.How == sqltext.Runs {
		objects, known = w.Map.routines, w.Map.words
	}
	found := objects.find(use, from.path)
	var plain, temporary bool
	if use.Schema == 0 && use.How != sqltext.Runs {
		if temporary = w.views || w.makesView; w.session != nil {
			plain, temporary = w.session.temporary[use.Name]
		}
	}
	unknown := temporary && !plain || len(found) == 0 && !use.Optional && !temporary && (use.Schema != 0 || !known[use.Name])
	w.unknown = w.unknown || unknown
	logs := len(w.logs)
	builtIn := use.How == sqltext.Runs && use.Schema == 0 && known[use.Name] // the server may choose its own function of that name
	all := agreement{spared: temporary || builtIn}
	for _, one := range found {
		all.add(w.visit(one, use.How, from))
	}
	w.guessed = w.guessed || from.own && from.path == nil && use.Schema == 0 && (all.first.table != nil || w.Waits && (unknown || len(w.logs) > logs))
	return all.offence()
}

// find returns the objects that a name may stand for. A routine hides only those with the same arguments.
func (x index) find(use sqltext.Use, p *path) (found []*object) {
	switch {
	case use.Schema != 0:
		return x.inSchema[[2]sqltext.Name{use.Schema, use.Name}]
	case p == nil || len(x.anywhere[use.Name]) == 0:
		return x.anywhere[use.Name]
	}
	for _, schema := range p.schemas {
		for _, one := range x.inSchema[[2]sqltext.Name{schema, use.Name}] {
			if !slices.ContainsFunc(found, func(earlier *object) bool { return earlier.arguments == one.arguments }) {
				found = append(found, one)
			}
		}
	}
	return found
}

// visit follows one object, once.
func (w *walk) visit(o *object, how sqltext.Action, from visit) offence {
	if len(o.uses)+len(o.children)+len(o.effects)+len(o.body) == 0 {
		return w.rows(o, how)
	}
	v, follow := visit{o, how, from.path, from.own}, w.relation
	if o.routine {
		v.how, follow = sqltext.Runs, w.routine
	}
	if o.ownPath {
		v.path, v.own = o.path, false
	}
	if known, seen := w.seen[v]; seen {
		return known
	}
	if w.seen == nil {
		w.seen = map[visit]offence{}
	}
	w.seen[v] = offence{}
	w.seen[v] = follow(v)
	return w.seen[v]
}

// rows takes an access to the rows of a table itself. A write there needs no wait, because the fence of another shard refuses it.
func (w *walk) rows(o *object, how sqltext.Action) offence {
	if !o.hasRows || how&sqltext.Selects == 0 || !w.reads(o) {
		return offence{}
	}
	locks := how&sqltext.Locks != 0
	return unless(!locks && !w.serializable, offence{o, locks})
}

// reads notes the log of a table, and reports whether that is another than the session's.
func (w *walk) reads(o *object) bool {
	log := w.LogOf(o.schema)
	if log != w.Own && !slices.Contains(w.logs, log) {
		w.logs = append(w.logs, log)
	}
	return log != w.Own
}

func (w *walk) routine(v visit) (o offence) {
	for i := range v.object.body {
		o = cmp.Or(o, w.work(&v.object.body[i], v))
	}
	return cmp.Or(o, w.definition(v, 0))
}

func (w *walk) relation(v visit) offence {
	r := v.object
	o := w.rows(r, v.how)
	var parts agreement // the server may prune any of them
	for _, child := range r.children {
		if v.how&sqltext.Scans != 0 && child.hasRows {
			w.reads(child)
		}
		parts.add(w.visit(child, v.how, v))
	}
	o = cmp.Or(o, parts.offence())
	for _, e := range r.effects {
		if v.how&e.on != 0 && (r.secured || !e.policy) {
			o = cmp.Or(o, unless(e.doubtful, w.visit(e.to, e.how, v)))
		}
	}
	if r.secured { // then it is no view
		return cmp.Or(o, w.definition(v, 0))
	}
	return cmp.Or(o, w.definition(v, v.how))
}

// definition follows what a stored definition uses. passed is what a statement does with the view that has it.
func (w *walk) definition(v visit, passed sqltext.Action) (o offence) {
	stored := v.object.stored
	var locked, written agreement
	if stored.writes {
		passed |= writes | sqltext.Scans
	}
	for _, used := range v.object.uses {
		read := w.visit(used, sqltext.Selects, v)
		if used.routine {
			o = cmp.Or(o, read)
			continue
		}
		if o = cmp.Or(o, unless(stored.writes, read)); passed&writes != 0 {
			written.add(w.visit(used, passed&(writes|sqltext.Scans), v))
		}
		if passed&sqltext.Locks != 0 || stored.locks {
			lock := w.visit(used, sqltext.Selects|sqltext.Locks, v)
			locked.add(lock)
			o = cmp.Or(o, unless(stored.nested || passed&sqltext.Locks == 0, lock))
		}
	}
	return cmp.Or(o, locked.offence(), written.offence())
}
