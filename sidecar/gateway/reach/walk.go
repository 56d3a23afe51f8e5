package reach

import (
	"cmp"
	"slices"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/graph"
)

const writes = sqltext.Inserts | sqltext.Updates | sqltext.Deletes

// World is what a statement's reach depends on, beside its session.
type World struct {
	Graph *graph.Graph // nil: no survey is there, so every name is unknown
	// LogOf names the shard whose log orders the commits in a schema.
	LogOf func(schema string) string
	Own   string // the log of the session
	Waits bool   // the session has chosen no level of reading

	// Reader says that the session is on listen.postgres_read. It may lock any row, and Own stands for all logs that its region leads.
	Reader bool
	// Follows says that a reader's region leads no log of the database.
	Follows bool
	// Ambiguous has further names for which the caller needs the search path.
	Ambiguous map[sqltext.Name]bool
}

// walk follows one statement to all that it may read.
type walk struct {
	World
	serializable bool
	session      *graph.Path // nil: it is not known
	views        bool        // the session may have temporary ones

	logs          []string // beside the session's own
	unknown       bool     // it names an object that the graph lacks
	opaque        bool
	guessed       bool // the session's path could have told more
	setsPath      bool
	setsIsolation bool
	makesView     bool

	seen map[visit]offence
}

type visit struct {
	object *graph.Object
	how    sqltext.Action
	path   *graph.Path
	own    bool // path is the session's
}

// offence is why a statement must be refused. The zero value is no reason.
type offence struct {
	table *graph.Object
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
	if w.Graph == nil {
		w.unknown = true
		return offence{}
	}
	found := w.Graph.Resolve(use, from.path)
	var plain, temporary bool
	if use.Schema == 0 && use.How != sqltext.Runs {
		if temporary = w.views || w.makesView; w.session != nil {
			plain, temporary = w.session.Temporary[use.Name]
		}
	}
	unknown := temporary && !plain || len(found) == 0 && !use.Optional && !temporary && !w.Graph.Reserved(use)
	w.unknown = w.unknown || unknown
	logs := len(w.logs)
	builtIn := use.How == sqltext.Runs && w.Graph.Reserved(use) // the server may choose its own function of that name
	all := agreement{spared: temporary || builtIn}
	for _, one := range found {
		all.add(w.visit(one, use.How, from))
	}
	if from.own && from.path == nil && use.Schema == 0 {
		w.guessed = w.guessed || all.first.table != nil || w.Waits && (unknown || len(w.logs) > logs) || w.Ambiguous[use.Name]
	}
	return all.offence()
}

// visit follows one object, once.
func (w *walk) visit(o *graph.Object, how sqltext.Action, from visit) offence {
	if len(o.Works)+len(w.Graph.From(o)) == 0 {
		return w.rows(o, how)
	}
	v, follow := visit{o, how, from.path, from.own}, w.relation
	if !o.IsRelation() {
		v.how, follow = sqltext.Runs, w.routine
	}
	if o.OwnPath {
		v.path, v.own = o.Path, false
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
func (w *walk) rows(o *graph.Object, how sqltext.Action) offence {
	if !o.Is(graph.HasRows) || how&sqltext.Selects == 0 || !w.reads(o) {
		return offence{}
	}
	locks := how&sqltext.Locks != 0
	return unless(!locks && !w.serializable, offence{o, locks})
}

// reads notes the log of a table, and reports whether that is another than the session's.
func (w *walk) reads(o *graph.Object) bool {
	log := w.LogOf(o.Schema)
	if log != w.Own && !slices.Contains(w.logs, log) {
		w.logs = append(w.logs, log)
	}
	return log != w.Own
}

func (w *walk) routine(v visit) (o offence) {
	for i := range v.object.Works {
		o = cmp.Or(o, w.work(&v.object.Works[i], v))
	}
	return cmp.Or(o, w.definition(v, 0))
}

func (w *walk) relation(v visit) offence {
	r := v.object
	own, secured := w.rows(r, v.how), r.Is(graph.Secured)
	var parts agreement // the server may prune any of them
	var effects offence
	for _, e := range w.Graph.From(r) {
		if e.Kind != graph.Child && (v.how&e.On == 0 || e.Kind == graph.Policy && !secured) {
			continue
		}
		switch to := w.Graph.Object(e.To); {
		case e.Kind == graph.Child:
			if v.how&sqltext.Scans != 0 && to.Is(graph.HasRows) {
				w.reads(to)
			}
			parts.add(w.visit(to, v.how, v))
		case e.Kind == graph.Cascade: // it may find no row, so it gives no reason to refuse
			w.visit(to, sqltext.Updates|e.On, v)
		case e.Kind == graph.Rule && to.IsRelation(): // the catalog does not say what the rule does there
			w.visit(to, sqltext.Selects|writes, v)
		default:
			effects = cmp.Or(effects, w.visit(to, sqltext.Selects, v))
		}
	}
	passed := v.how
	if secured { // then it is no view
		passed = 0
	}
	return cmp.Or(own, parts.offence(), effects, w.definition(v, passed))
}

// definition follows what a stored definition uses. passed is what a statement does with the view that has it.
func (w *walk) definition(v visit, passed sqltext.Action) (o offence) {
	var locked, written agreement
	writesRows := v.object.Is(graph.WritesRows)
	if writesRows {
		passed |= writes | sqltext.Scans
	}
	for _, e := range w.Graph.From(v.object) {
		if e.Kind != graph.Uses && e.Kind != graph.Depends {
			continue
		}
		used := w.Graph.Object(e.To)
		read := w.visit(used, sqltext.Selects, v)
		if !used.IsRelation() {
			o = cmp.Or(o, read)
			continue
		}
		if o = cmp.Or(o, unless(writesRows, read)); passed&writes != 0 {
			written.add(w.visit(used, passed&(writes|sqltext.Scans), v))
		}
		if passed&sqltext.Locks != 0 || v.object.Is(graph.LocksRows) {
			lock := w.visit(used, sqltext.Selects|sqltext.Locks, v)
			locked.add(lock)
			o = cmp.Or(o, unless(v.object.Is(graph.Nested) || passed&sqltext.Locks == 0, lock))
		}
	}
	return cmp.Or(o, locked.offence(), written.offence())
}
