package sqltext

import "unsafe"

// Analysis is what one text may do when it runs. Each part is worked out at the first question for it, so a plain request
// pays only for the word search. An Analysis is not safe for concurrent use, and callers must not change what it returns.
//
// What the routines, views and triggers behind the text's names do is not included.
type Analysis struct {
	text        string
	language    string // of a routine; empty: the text is a client's
	backslashes bool

	searched, hasWorks bool
	words              Words
	effects            *Effects
	works              []Work
}

// Analyze takes a client's Query or Parse, or a stored expression. backslashes says that standard_conforming_strings is off.
// Only Works relies on that: the other answers hold for both values of the setting.
func Analyze(text string, backslashes bool) *Analysis {
	return &Analysis{text: text, backslashes: backslashes}
}

// AnalyzeRoutine takes the body of a routine.
func AnalyzeRoutine(language, body string) *Analysis {
	return &Analysis{text: body, language: language}
}

// Text returns the text that is analyzed.
func (a *Analysis) Text() string { return a.text }

// Size estimates the bytes that the analysis holds, with its text and the answers given so far.
func (a *Analysis) Size() int {
	size := int(unsafe.Sizeof(*a)) + len(a.text) + cap(a.works)*int(unsafe.Sizeof(Work{}))
	for _, w := range a.works {
		size += cap(w.Uses) * int(unsafe.Sizeof(Use{}))
	}
	return size
}

// Words returns the result of the word search.
func (a *Analysis) Words() Words {
	if !a.searched {
		a.searched = true
		a.words.search(a.text)
	}
	return a.words
}

// Effects returns what the text may do to the settings of its session. All of it is doubtful.
func (a *Analysis) Effects() Effects {
	switch {
	case a.effects != nil:
	case a.language != "":
		a.effects = new(Routine(a.language, a.text))
	case a.Words().effects:
		a.effects = new(Prepared(a.text))
	default:
		return Effects{}
	}
	return *a.effects
}

// EachCall calls f with each name by which the text may call a routine: the identifiers before a parenthesis, and those after
// a dot, because row.f calls f. A write may call a trigger, so f also gets TargetOf each table that the text may write to, and
// SchemaChange if the text may fire an event trigger. All of these are doubtful. They are not cached, and may come twice.
func (a *Analysis) EachCall(f func(Name)) {
	if a.language != "" {
		EachCallInRoutine(a.language, a.text, f)
	} else if a.Words().calls {
		EachCall(a.text, f)
	}
	if w := a.Words(); w.changesSchema || a.language != "" && w.Executes {
		f(SchemaChange)
	}
}

// Works returns what each statement of a client's text reads, writes and calls, in their order. The body of a routine is one Work.
func (a *Analysis) Works() []Work {
	switch {
	case a.hasWorks:
	case a.language != "":
		a.works = []Work{RoutineWork(a.language, a.text)}
	default:
		a.works = Works(a.text, a.backslashes)
	}
	a.hasWorks = true
	return a.works
}

// MayChangeSession reports whether the body of a routine may leave something in its session. Steps answers that for a client's text.
func (a *Analysis) MayChangeSession() bool { return RoutineMayChangeSession(a.language, a.text) }

// RunsArgument reports whether an argument of a routine in PL/pgSQL may become a part of a command that the routine runs, other
// than as a quoted value or the quoted name of a table. Its caller can then have it do anything. arguments has the quoted names
// of the arguments that can hold SQL.
func (a *Analysis) RunsArgument(arguments string) bool {
	return RoutineRunsArgument(arguments + ";" + a.text)
}

// RunsData reports whether a routine in PL/pgSQL may run a query of which an unquoted piece comes from an argument, a table
// or a function. That piece may call anything. arguments is as for RunsArgument.
func (a *Analysis) RunsData(arguments string) bool { return RoutineRunsData(arguments + ";" + a.text) }
