package standby

import (
	"cmp"
	"slices"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/graph"
	"quorate/sidecar/gateway/refusal"
)

// Session is what decides whether a hazard concerns a session.
type Session interface {
	// Leads reports whether its server's region leads the shard of a schema.
	Leads(schema string) bool
	// LeadsShards reports whether that region leads any shard, and whether it leads all.
	LeadsShards() (some, all bool)
	// ChoseLevel reports whether the session has chosen a level of reading.
	ChoseLevel() bool
	// Paths returns the search path with which each of the session's next statements runs; nil: none of them is known.
	Paths([]sqltext.Work) []*graph.Path
}

const toLeader = "Connect to listen.postgres: it always reaches the region that leads."

// Judge returns the ErrorResponse that the statements of one message get instead of their results, or a NoticeResponse that they
// get too; nil: neither.
func (h Hazards) Judge(works []sqltext.Work, s Session) (message []byte) {
	if !slices.ContainsFunc(works, func(w sqltext.Work) bool { return w.Notifies || slices.ContainsFunc(w.Uses, h.concerns) }) {
		return nil
	}
	some, all := s.LeadsShards()
	if all {
		return nil
	}
	h.graph = cmp.Or(h.graph, &graph.Graph{})
	w, paths := walk{Hazards: h, session: s, leadsSome: some, seen: map[visit]finding{}}, s.Paths(works)
	for i, work := range works {
		var path *graph.Path
		if paths != nil {
			path = paths[i]
		}
		why := w.hazard(graph.Notifies, work.Notifies, nil).refusal
		for _, use := range work.Uses {
			if found := w.use(use, path).refusal; found != nil && use.Dumps {
				message, _ = (&pgproto3.NoticeResponse{Severity: "WARNING", SeverityUnlocalized: "WARNING", Code: refusal.CodeWarning,
					Message: "a region that does not lead has no rows of unlogged tables", Detail: found.Detail, Hint: toLeader}).Encode(nil)
			} else {
				why = cmp.Or(why, found)
			}
		}
		if why != nil {
			why.Severity, why.SeverityUnlocalized = "ERROR", "ERROR"
			message, _ = why.Encode(nil) // only a message of gigabytes fails
			return message
		}
	}
	return message
}

// walk follows the statements of a session to their hazards.
type walk struct {
	Hazards
	session   Session
	leadsSome bool
	seen      map[visit]finding
}

type visit struct {
	object *graph.Object
	path   *graph.Path
}

// finding is what a name or an object leads to.
type finding struct {
	hazard  bool
	refusal *pgproto3.ErrorResponse // nil: the session's server gives the right answer all the same
}

func (f *finding) add(other finding) {
	f.hazard, f.refusal = f.hazard || other.hazard, cmp.Or(f.refusal, other.refusal)
}

// use follows a name. The name of several relations has a hazard only if each of them has one.
func (w *walk) use(use sqltext.Use, path *graph.Path) (f finding) {
	if !w.concerns(use) {
		return f
	}
	found, isRelation := w.graph.Resolve(use, path), use.How != sqltext.Runs
	spared := isRelation && use.Schema == 0 && path == nil && w.graph.NamesSystemRelation(use.Name)
	if isRelation && use.Schema == 0 && path != nil {
		_, spared = path.Temporary[use.Name]
	}
	for _, o := range found {
		one := w.object(o, path)
		f.add(one)
		spared = spared || isRelation && !one.hazard
	}
	if spared {
		f = finding{}
	}
	ownXmin := len(found) > 0 && !slices.ContainsFunc(found, hasSystemColumns) ||
		slices.ContainsFunc(found, func(o *graph.Object) bool { return o.Is(graph.OwnXmin) })
	f.add(w.hazard(graph.ReadsXmin, use.Xmin && !ownXmin, nil))
	return f
}

// object follows a relation or a routine, once.
func (w *walk) object(o *graph.Object, path *graph.Path) finding {
	if o.OwnPath {
		path = o.Path
	}
	v := visit{o, path}
	f, seen := w.seen[v]
	if seen || !w.suspects[o] {
		return f
	}
	w.seen[v] = f
	f.add(w.unlogged(o))
	f.add(w.hazard(graph.Notifies, o.Is(graph.Notifies), nil))
	f.add(w.hazard(graph.ReadsXmin, o.Is(graph.ReadsXmin), nil))
	for _, e := range w.graph.From(o) {
		if e.Kind == graph.Uses {
			f.add(w.object(w.graph.Object(e.To), path))
		}
	}
	for _, work := range o.Works {
		if work.SetsPath {
			path = nil
		}
		for _, use := range work.Uses {
			f.add(w.use(use, path))
		}
	}
	w.seen[v] = f
	return f
}

// unlogged looks at a table and at its descendants, whose policies do not apply to a read of the table.
func (w *walk) unlogged(o *graph.Object) finding {
	f := w.hazard(graph.Unlogged, o.Is(graph.Unlogged), o)
	for _, e := range w.graph.From(o) {
		if e.Kind == graph.Child && f.refusal == nil {
			f.add(w.unlogged(w.graph.Object(e.To)))
		}
	}
	return f
}

// hazard returns the finding for a hazard, if that is present. Only graph.Unlogged has a table.
func (w *walk) hazard(kind graph.Trait, present bool, table *graph.Object) finding {
	var why *pgproto3.ErrorResponse
	switch {
	case !present:
	case kind == graph.Notifies && !w.leadsSome:
		why = &pgproto3.ErrorResponse{Code: refusal.CodeReadOnly, Message: "cannot execute NOTIFY in a region that does not lead",
			Detail: "The listeners in other regions would not get the notification.", Hint: toLeader}
	case kind == graph.ReadsXmin && !w.session.ChoseLevel():
		why = &pgproto3.ErrorResponse{Code: refusal.CodeNotSupported, Message: "cannot read the system column xmin in a region that does not lead",
			Detail: "The leader may give the same value to a newer version of the row, so that a check for concurrent changes would miss one.",
			Hint:   "Read the row on listen.postgres, or use a version column. If the value never goes to another server, SET quorate.read = local allows it."}
	case kind == graph.Unlogged && !w.session.Leads(table.Schema):
		why = &pgproto3.ErrorResponse{Code: refusal.CodeNotSupported, Message: "cannot access unlogged relations in a region that does not lead", Hint: toLeader}
		if name := table.Schema + "." + table.Name; sqltext.IsASCII(name) { // the client's encoding may not be the server's
			why.Detail = "Table " + name + " is unlogged, so only its leader has its rows."
		}
	}
	return finding{present, why}
}
