package sqltext

import (
	"strings"
	"unsafe"
)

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

// piece returns the whole text as a piece.
func (a *Analysis) piece(backslashes bool) piece {
	p := piece{text: a.text, tokens: lex(a.text, backslashes), language: a.language, certainty: certain, procedural: a.language != "", begins: true}
	if isForeign(a.language) {
		p.certainty, p.procedural = possible, false
	}
	return p
}

// readings yields each value of backslashes with which the text has another meaning.
func (a *Analysis) readings(yield func(backslashes bool) bool) {
	if yield(false) && strings.Contains(a.text, `\`) {
		yield(true)
	}
}

// Effects returns what the text may do to the settings of its session. All of it is doubtful.
func (a *Analysis) Effects() Effects {
	if a.effects == nil {
		if a.language == "" && !a.Words().effects {
			return Effects{}
		}
		var e effects
		for backslashes := range a.readings {
			a.piece(backslashes).walk(e.wants, e.read)
		}
		a.effects = new(e.Effects)
	}
	return *a.effects
}

// EachCall calls f with each name by which the text may call a routine: the identifiers before a parenthesis, and those after
// a dot, because row.f calls f. A write may call a trigger, so f also gets TargetOf each table that the text may write to, and
// SchemaChange if the text may fire an event trigger. All of these are doubtful. They are not cached, and may come twice.
func (a *Analysis) EachCall(f func(Name)) {
	if a.language == "" && !a.Words().calls {
		if a.Words().schema && a.changesSchema() {
			f(SchemaChange)
		}
		return
	}
	// The words of an inner constant are also those of the constant around it.
	wants := func(p piece) bool {
		return p.certainty > inner || p.certainty == inner && strings.ContainsAny(p.text, `"$\`)
	}
	for backslashes := range a.readings {
		if !isForeign(a.language) && !eachName(a.text, a.language, backslashes, f) {
			continue
		}
		a.piece(backslashes).walk(wants, func(p piece) {
			if p.unreadable {
				f(AnyName)
			}
			if isForeign(p.language) || p.runsUnknown() {
				f(SchemaChange)
			}
			if isForeign(p.language) || p.depth > 0 {
				p.eachMention(f)
			}
		})
	}
}

// changesSchema reports whether a client's text fires event triggers by itself.
func (a *Analysis) changesSchema() (changes bool) {
	for backslashes := range a.readings {
		eachName(a.text, "", backslashes, func(name Name) { changes = changes || name == SchemaChange })
	}
	return changes
}

// Works returns what each statement of a client's text reads, writes and calls, in their order. The body of a routine is one Work.
func (a *Analysis) Works() []Work {
	switch {
	case a.hasWorks:
	case a.language != "":
		a.works = []Work{workOf(a.piece(false))}
	default:
		a.works = worksOf(a.piece(a.backslashes))
	}
	a.hasWorks = true
	return a.works
}

// MayChangeSession reports whether the body of a routine may leave something in its session. Steps answers that for a client's text.
// Foreign languages have variables that last as long as the session.
func (a *Analysis) MayChangeSession() bool {
	changes := isForeign(a.language) || a.Effects().Lasting
	if !changes {
		a.piece(false).walk(func(p piece) bool { return !changes && p.certainty >= possible }, func(p piece) { changes = p.changesSession() })
	}
	return changes
}

// RunsArgument reports whether an argument of a routine in PL/pgSQL may become a part of a command that the routine runs, other
// than as a quoted value or the quoted name of a table. Its caller can then have it do anything. arguments has the quoted names
// of the arguments that can hold SQL.
func (a *Analysis) RunsArgument(arguments string) bool {
	p := a.piece(false)
	return arguments != "" && p.tokens.has("execute") && carriersOf(lex(arguments, false)).flow(p, func(tokens) bool { return true })
}

// RunsData reports whether a routine in PL/pgSQL may run a query of which an unquoted piece comes from an argument, a table
// or a function. That piece may call anything. arguments is as for RunsArgument.
func (a *Analysis) RunsData(arguments string) bool {
	return a.piece(false).runsData(lex(arguments, false))
}
