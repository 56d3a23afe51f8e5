package sqltext

import (
	"slices"
	"strings"
)

// These functions ask the Analysis for the callers that do not hold one.

func Statement(text string) Effects         { return Analyze(text, false).Effects() }
func Prepared(text string) Effects          { return Analyze(text, false).Effects() }
func Routine(language, body string) Effects { return AnalyzeRoutine(language, body).Effects() }
func EachCall(text string, f func(Name))    { Analyze(text, false).EachCall(f) }
func EachCallInRoutine(language, body string, f func(Name)) {
	AnalyzeRoutine(language, body).EachCall(f)
}
func Works(text string, backslashes bool) []Work { return Analyze(text, backslashes).Works() }
func RoutineWork(language, body string) Work     { return AnalyzeRoutine(language, body).Works()[0] }
func RoutineMayChangeSession(language, body string) bool {
	return AnalyzeRoutine(language, body).MayChangeSession()
}
func References(text string) []Reference { return referencesOf(Analyze(text, false)) }
func RoutineReferences(language, body string) []Reference {
	return referencesOf(AnalyzeRoutine(language, body))
}
func MayRunProgram(text []byte) bool { return copyWithProgram.Match(text) }

func RoutineRunsArgument(text string) bool {
	arguments, body, _ := strings.Cut(text, ";")
	return AnalyzeRoutine("plpgsql", body).RunsArgument(arguments)
}

func RoutineRunsData(text string) bool {
	arguments, body, _ := strings.Cut(text, ";")
	return AnalyzeRoutine("plpgsql", body).RunsData(arguments)
}

func EachPrepare(text string, f func(Name)) {
	for _, w := range Works(text, false) {
		if w.Prepares != 0 {
			f(w.Prepares)
		}
	}
}

// Reference is something that a text uses, and that not every server can serve. References leaves out what is
// in doubt, because its caller refuses statements.
type Reference struct {
	Kind ReferenceKind
	Name Name
}

// ReferenceKind says how a text uses a name.
type ReferenceKind uint8

// The kinds. Relations are named by TableOf.
const (
	// Reads: a query has the relation in a FROM clause.
	Reads ReferenceKind = iota
	// Dumps: COPY … TO or the cursor of pg_dump reads the relation.
	Dumps
	// ReadsXmin: a query uses the column xmin of the relation, which is not one of PostgreSQL's or Quorate's.
	ReadsXmin
	// Invokes: it calls a routine, by NameOf.
	Invokes
	// RunsPrepared: it runs a statement, by PreparedOf.
	RunsPrepared
	// Notifies: it runs NOTIFY or pg_notify.
	Notifies
	// Listens: it runs LISTEN or UNLISTEN.
	Listens
)

// TableOf returns the digest of a relation's name. The schema is empty if the name stands alone.
func TableOf(schema, name string) Name { return 31*NameOf(schema) + NameOf(name) }

func referencesOf(a *Analysis) (all []Reference) {
	add := func(has bool, kind ReferenceKind, name Name) {
		if has {
			all = append(all, Reference{kind, name})
		}
	}
	for _, w := range a.Works() {
		add(w.Notifies, Notifies, 0)
		add(w.Listens, Listens, 0)
		add(w.Executes != 0, RunsPrepared, w.Executes)
		for _, u := range w.Uses {
			if u.Schema == 0 {
				u.Schema = NameOf("")
			}
			table := 31*u.Schema + u.Name
			add(u.Planned && u.How == Runs, Invokes, u.Name)
			add(u.Planned && u.How != Runs && !u.Dumps, Reads, table)
			add(u.Planned && u.Dumps, Dumps, table)
			add(u.Planned && u.Xmin, ReadsXmin, table)
		}
	}
	slices.SortFunc(all, func(a, b Reference) int {
		return slices.Compare([]Name{Name(a.Kind), a.Name}, []Name{Name(b.Kind), b.Name})
	})
	return slices.Compact(all)
}
