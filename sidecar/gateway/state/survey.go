package state

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/graph"
	"quorate/sidecar/gateway/standby"
	"quorate/sidecar/postgres/pgwire"
)

// Survey is what the objects of a database may do to a session without its statements showing it. It does not change
// once it is made.
type Survey struct {
	// Only TakeSurvey fills these.
	digest string   // see graph.DeepVersion
	names  []string // of the custom settings that routines, policies, views and defaults set or read

	changers       objects // may leave anything in a session
	weakeners      objects // those of them that name one of tracker.Weakening
	setters        objects // may make a lasting setting whose name is computed
	localSetters   objects // may make one that ends with the transaction
	listeners      objects // may run LISTEN or UNLISTEN
	firedListeners objects // those that have such a command, with the tables whose triggers run them
	lockers        objects // may take an advisory lock for the transaction
	levelSetters   objects // may change routing.ReadSetting
	foreign        objects // may have an effect outside the database: by a foreign table, dblink, a program, or a trigger in C

	written      []string // see WrittenChangers
	seesProtocol bool     // see SeesProtocol

	// Only a Watch fills these.
	hazards standby.Hazards
	graph   *graph.Graph
}

// objects are the ones that may do something.
type objects struct {
	routines []string // with all that may call them, sorted
	tables   []table  // sorted by their names
	unasked  []string // descriptions of the objects that run without being named, as a view or a default does
	event    string   // describes a routine that an event trigger runs at a schema change; empty: there is none
}

// table is one where a write may fire a trigger that runs a routine. Without a routine, the write itself has the effect.
type table struct{ name, routine string }

func (t table) compare(other table) int { return strings.Compare(t.name, other.name) }

// TakeSurvey reads the catalogs of a database, with all stored expressions.
func TakeSurvey(ask Asker) (*Survey, error) {
	g, digest, err := graph.ReadDeep(ask)
	if err != nil {
		return nil, err
	}
	s := surveyOf(g)
	for _, o := range g.With(graph.NamesSettings) {
		s.names = append(s.names, o.Settings...)
	}
	s.digest = digest
	if s.names, err = asSpelled(ask, CustomNames(s.names)); err != nil {
		return nil, err
	}
	return s, nil
}

// Watch surveys one database again and again, and reads only what has changed. It locks no table. So it sees no stored expression,
// and of a body of standard SQL (BEGIN ATOMIC) only the objects that it uses. The zero value has read nothing yet.
type Watch struct {
	reader graph.Reader
	last   *Survey
}

// Survey returns the same *Survey as the last time if the graph has not changed.
func (w *Watch) Survey(ask Asker) (*Survey, error) {
	g, err := w.reader.Read(ask)
	if err != nil {
		return nil, err
	}
	if w.last == nil || w.last.graph != g {
		w.last = surveyOf(g)
		w.last.graph, w.last.hazards = g, standby.HazardsOf(g)
	}
	return w.last, nil
}

func surveyOf(g *graph.Graph) *Survey {
	s := &Survey{seesProtocol: len(g.With(graph.SeesProtocol)) > 0}
	s.changers.add(g, graph.ChangesSession, byAnyUser)
	s.written = slices.Clone(s.changers.routines)
	s.changers.add(g, graph.Compiled, byCalls) // most functions in C that other objects depend on belong to types and indexes
	s.weakeners.add(g, graph.Weakens, byAnyUser)
	s.setters.add(g, graph.Sets, byAnyUser)
	s.localSetters.add(g, graph.SetsLocally, byCalls)
	s.listeners.add(g, graph.NamesListen, byCalls)
	s.firedListeners.add(g, graph.Listens, byAnyUser) // triggers that notify often have the mere word in a comment
	s.levelSetters.add(g, graph.SetsLevel, byCalls)
	s.foreign.add(g, graph.Compiled, byWrites)
	s.foreign.add(g, graph.Foreign, byAnyUser)
	s.lockers.add(g, graph.Locks, byCalls) // a client relies on no lock that it has not asked for
	return s
}

// ways says by what a session counts as having run a routine. Each value includes the earlier ones.
type ways int

const (
	byCalls   ways = iota
	byWrites       // to a table whose trigger runs it
	byAnyUser      // such as a view or a default
)

// add adds the objects with a trait, and all that may lead to them. A session knows the names that it has used without their schemas,
// so a text leads to all objects of a name.
func (o *objects) add(g *graph.Graph, trait graph.Trait, by ways) {
	var queue []*graph.Object
	leadsTo := map[*graph.Object]string{} // for all that have been queued: the routine that each leads to next
	called := map[sqltext.Name]bool{}
	push := func(routine string, all ...*graph.Object) {
		for _, one := range all {
			if _, seen := leadsTo[one]; !seen && (by >= byWrites || !one.IsRelation()) {
				leadsTo[one], queue = routine, append(queue, one)
			}
		}
	}
	pushCallers := func(routine string, names ...sqltext.Name) {
		for _, name := range names {
			if !called[name] {
				called[name] = true
				push(routine, g.Callers(name)...)
			}
		}
	}
	for push("", g.With(trait)...); len(queue) > 0; queue = queue[1:] {
		one := queue[0]
		routine := one.Name
		switch {
		case one.ID == 0: // a stored expression
			o.unasked = append(o.unasked, one.Name)
			continue
		case one.IsRelation():
			routine = leadsTo[one]
			o.tables = append(o.tables, table{one.Name, routine})
			pushCallers("", sqltext.AnyName, sqltext.AnyTarget, g.CallOf(one))
		default:
			o.routines = append(o.routines, routine)
			pushCallers(routine, sqltext.AnyName, g.CallOf(one))
		}
		if one.User != "" && by == byAnyUser {
			o.unasked = append(o.unasked, fmt.Sprintf("routine %s (used by %s)", routine, one.User))
		}
		if one.EventTrigger != "" && by == byAnyUser && !isOwn(one) {
			o.event = cmp.Or(o.event, fmt.Sprintf("routine %s (of event trigger %s)", routine, one.EventTrigger)) // later ones may only fire the first
			pushCallers(routine, sqltext.SchemaChange)
		}
		for _, e := range g.Into(one) {
			if from := g.Object(e.From); runs(e.Kind, from, one) {
				push(routine, from)
			}
		}
	}
	if o.event != "" && by == byAnyUser { // a function in C may change the schema too
		o.add(g, graph.Compiled, byWrites)
	}
	slices.Sort(o.routines)
	slices.Sort(o.unasked)
	slices.SortStableFunc(o.tables, table.compare)
	o.routines, o.unasked = slices.Compact(o.routines), slices.Compact(o.unasked)
	o.tables = slices.CompactFunc(o.tables, func(a, b table) bool { return a.name == b.name })
}

// isOwn reports whether a routine is one that Quorate installs outside its own schemas.
func isOwn(routine *graph.Object) bool {
	return routine.Schema == "pg_catalog" && strings.HasPrefix(routine.Name, "quorate_")
}

// runs reports whether a call of a routine, or a write to a relation, may take an edge as a call or a write too.
func runs(kind graph.EdgeKind, from, to *graph.Object) bool {
	switch {
	case from.Name == "": // it is not the application's
		return false
	case !to.IsRelation():
		return !from.IsRelation() || kind == graph.Trigger
	}
	return kind == graph.Child || kind == graph.Cascade || kind == graph.Rule || from.Is(graph.View)
}

// asSpelled converts names from the server's encoding to that of the session that asks.
func asSpelled(ask Asker, names []string) ([]string, error) {
	for i, name := range names {
		if sqltext.IsASCII(name) {
			continue
		}
		rows, err := ask("SELECT pg_catalog.convert_from(pg_catalog.decode('" + hex.EncodeToString([]byte(name)) + "', 'hex'), " +
			"pg_catalog.current_setting('server_encoding'))")
		if err != nil {
			return nil, err
		}
		if len(rows) != 1 || len(rows[0]) != 1 {
			return nil, pgwire.ErrMalformed
		}
		names[i] = rows[0][0]
	}
	return names, nil
}

// firstUsed names one of the objects that a session with these calls may have run; empty: none.
func (o objects) firstUsed(calls *sqltext.Calls) string {
	if i := slices.IndexFunc(o.routines, calls.Has); i >= 0 {
		return "routine " + o.routines[i]
	}
	if i := slices.IndexFunc(o.tables, func(t table) bool { return calls.Writes(t.name) }); i >= 0 {
		if o.tables[i].routine == "" {
			return "a write to " + o.tables[i].name
		}
		return fmt.Sprintf("routine %s (of a trigger that a write to %s can fire)", o.tables[i].routine, o.tables[i].name)
	}
	if o.event != "" && calls.ChangesSchema() {
		return o.event
	}
	return cmp.Or(o.unasked...)
}

// Setter names what may have made a setting with a computed name in a session; empty: nothing.
func (s *Survey) Setter(calls *sqltext.Calls) string { return s.setters.firstUsed(calls) }

// Changer names what may have changed a session unseen; empty: nothing.
func (s *Survey) Changer(calls *sqltext.Calls) string { return s.changers.firstUsed(calls) }

// Locker names a routine by which a session may have taken an advisory lock for a transaction; empty: none.
func (s *Survey) Locker(calls *sqltext.Calls) string { return s.lockers.firstUsed(calls) }

// ForeignWriter names what may have written to another server in a session; empty: nothing.
func (s *Survey) ForeignWriter(calls *sqltext.Calls) string { return s.foreign.firstUsed(calls) }

// SetsLevel reports whether a routine may have changed the level of a session's reads.
func (s *Survey) SetsLevel(calls *sqltext.Calls) bool { return s.levelSetters.firstUsed(calls) != "" }

// Hazards returns what a follower would answer wrongly. Only a Watch looks for that.
func (s *Survey) Hazards() standby.Hazards { return s.hazards }

// Graph returns the graph that a Watch has read.
func (s *Survey) Graph() *graph.Graph { return s.graph }

// SeesProtocol reports whether a routine could tell a simple query from the same statement in the extended protocol,
// or a rule could add a SELECT to a write. PostgreSQL sends those rows only for a simple query. Only a Watch looks for rules.
func (s *Survey) SeesProtocol() bool { return s.seesProtocol }

// Weakens reports whether a routine may have let a commit of a session return before the log had it, or reach
// the log without its tag.
func (s *Survey) Weakens(calls *sqltext.Calls) bool { return s.weakeners.firstUsed(calls) != "" }

// ChangersOfAll describes the objects for which Changer names something whatever a session has called.
func (s *Survey) ChangersOfAll() []string { return s.changers.unasked }

// Listener is a routine whose call may change a session's channels, or a table where a write may.
type Listener struct {
	Name  string
	Table bool
}

// UsedBy reports whether a session with these calls may have run it.
func (l Listener) UsedBy(calls *sqltext.Calls) bool {
	if l.Table {
		return calls.Writes(l.Name)
	}
	return calls.Has(l.Name)
}

// Listeners returns all of them. Some may occur twice.
func (s *Survey) Listeners() (all []Listener) {
	for _, name := range slices.Concat(s.listeners.routines, s.firedListeners.routines) {
		all = append(all, Listener{Name: name})
	}
	for _, t := range s.firedListeners.tables {
		all = append(all, Listener{Name: t.name, Table: true})
	}
	return all
}

// WrittenChangers returns the sorted names of the routines that may change a session, except for those that can do so only
// by a function in C.
func (s *Survey) WrittenChangers() []string { return s.written }

// OfChangers returns a survey that has only such names.
func OfChangers(names []string) *Survey { return &Survey{changers: objects{routines: names}} }

// ChangersBefore returns a survey of the routines and tables that may change a session in this one, and do not in a later one.
// Its Setter names only tables.
func (s *Survey) ChangersBefore(later *Survey) *Survey {
	gone := slices.DeleteFunc(slices.Clone(s.changers.routines), func(name string) bool {
		_, still := slices.BinarySearch(later.changers.routines, name)
		return still
	})
	return &Survey{
		changers: objects{routines: gone, tables: s.changers.tablesBefore(later.changers)},
		setters:  objects{tables: s.setters.tablesBefore(later.setters)},
	}
}

func (o objects) tablesBefore(later objects) []table {
	return slices.DeleteFunc(slices.Clone(o.tables), func(t table) bool {
		_, still := slices.BinarySearchFunc(later.tables, t, table.compare)
		return still
	})
}
