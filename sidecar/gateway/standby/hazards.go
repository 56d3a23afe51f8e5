package standby

import (
	"slices"
	"strconv"
	"strings"

	"quorate/replication/sqltext"
)

// hazard is why a statement may be wrong in a follower.
type hazard struct {
	kind          sqltext.ReferenceKind // Reads for an unlogged table, Notifies or ReadsXmin
	schema, table string                // of the unlogged table
}

// Hazards is what a survey has found. It does not change once it is made. The zero value is that of an empty database.
type Hazards struct {
	behind  map[sqltext.Reference][]hazard // of relations and routines; one for each kind and schema
	ownXmin map[sqltext.Name]bool          // views that have a column of that name
}

// None reports whether only NOTIFY, pg_notify and xmin themselves can be refused.
func (h Hazards) None() bool { return len(h.behind) == 0 }

// of returns the hazards of a reference.
func (h Hazards) of(r sqltext.Reference) []hazard {
	switch {
	case r.Kind == sqltext.Notifies, r.Kind == sqltext.ReadsXmin && !h.ownXmin[r.Name]:
		return []hazard{{kind: r.Kind}}
	case r.Kind == sqltext.Dumps:
		r.Kind = sqltext.Reads
	}
	return h.behind[r]
}

// Findings are the rows of a survey so far. Objects are known by their numbers.
type Findings struct {
	hazards   Hazards
	relations map[string]relation
	routines  map[string]string // their names
	bodies    []body
	suspect   bool // a body may have a hazard of its own

	own     map[string][]hazard            // that an object has by itself
	users   map[string][]string            // the objects whose stored definitions use one
	callers map[sqltext.Reference][]string // the routines whose bodies have a reference

	reached   map[string][]hazard
	namesakes map[string][]string // the relations of a name that have a hazard
}

type relation struct {
	schema, name string
	namesakes    int // with itself
}

type body struct{ number, language, text string }

// NewFindings returns those of no rows.
func NewFindings() *Findings {
	return &Findings{hazards: Hazards{behind: map[sqltext.Reference][]hazard{}, ownXmin: map[sqltext.Name]bool{}},
		relations: map[string]relation{}, routines: map[string]string{}, own: map[string][]hazard{}, users: map[string][]string{},
		callers: map[sqltext.Reference][]string{}, reached: map[string][]hazard{}, namesakes: map[string][]string{}}
}

// Take reads a row of Rows, or one of kind routine, whose text is a body and whose detail is a language. It ignores others.
func (f *Findings) Take(kind, number, name, text, detail string) {
	switch {
	case kind == "routine":
		lower := sqltext.Lower(text)
		f.routines[number], f.bodies = name, append(f.bodies, body{number, detail, text})
		f.suspect = f.suspect || strings.Contains(lower, "notify") || strings.Contains(lower, "xmin")
	case kind == "relation":
		namesakes, _ := strconv.Atoi(detail) // it is a count
		f.relations[number] = relation{text, name, namesakes}
	case kind == "own xmin":
		f.hazards.ownXmin[sqltext.TableOf(text, name)], f.hazards.ownXmin[sqltext.TableOf("", name)] = true, true
	case kind == "unlogged":
		f.own[number] = append(f.own[number], hazard{sqltext.Reads, text, name})
	case kind != "uses":
	case detail == "notify":
		f.own[number] = append(f.own[number], hazard{kind: sqltext.Notifies})
	case detail == "xmin":
		f.own[number] = append(f.own[number], hazard{kind: sqltext.ReadsXmin})
	default:
		f.users[detail] = append(f.users[detail], number)
	}
}

// Hazards follows each hazard to all that may lead to it. It is called once, after the last row.
func (f *Findings) Hazards() Hazards {
	if !f.suspect && len(f.own) == 0 {
		return f.hazards
	}
	for _, b := range f.bodies {
		for _, r := range sqltext.RoutineReferences(b.language, b.text) {
			f.own[b.number], f.callers[r] = append(f.own[b.number], f.hazards.of(r)...), append(f.callers[r], b.number)
		}
	}
	for number, all := range f.own {
		for _, h := range all {
			f.reach(number, h)
		}
	}
	return f.hazards
}

func has(all []hazard, h hazard) bool {
	return slices.ContainsFunc(all, func(known hazard) bool { return known.kind == h.kind && known.schema == h.schema })
}

// reach notes a hazard of an object.
func (f *Findings) reach(number string, h hazard) {
	if has(f.reached[number], h) {
		return
	}
	f.reached[number] = append(f.reached[number], h)
	if name, isRoutine := f.routines[number]; isRoutine {
		f.refer(sqltext.Reference{Kind: sqltext.Invokes, Name: sqltext.NameOf(name)}, h)
	} else if r, isRelation := f.relations[number]; isRelation {
		f.reachRelation(number, r, h)
	}
	for _, user := range f.users[number] {
		f.reach(user, h)
	}
}

// reachRelation gives a name without its schema the hazards of its relations once all of them have one.
func (f *Findings) reachRelation(number string, r relation, h hazard) {
	concerned := []string{number}
	if len(f.reached[number]) == 1 {
		f.namesakes[r.name] = append(f.namesakes[r.name], number)
		concerned = f.namesakes[r.name]
	}
	if len(f.namesakes[r.name]) == r.namesakes {
		for _, one := range concerned {
			for _, its := range f.reached[one] {
				f.refer(sqltext.Reference{Kind: sqltext.Reads, Name: sqltext.TableOf("", r.name)}, its)
			}
		}
	}
	f.refer(sqltext.Reference{Kind: sqltext.Reads, Name: sqltext.TableOf(r.schema, r.name)}, h)
}

// refer notes a hazard of a name.
func (f *Findings) refer(r sqltext.Reference, h hazard) {
	if has(f.hazards.behind[r], h) {
		return
	}
	f.hazards.behind[r] = append(f.hazards.behind[r], h)
	for _, caller := range f.callers[r] {
		f.reach(caller, h)
	}
}
