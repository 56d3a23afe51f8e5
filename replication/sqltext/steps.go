package sqltext

import (
	"bytes"
	"slices"
	"strings"
)

// StepKind is what a statement does to its session.
type StepKind uint8

// The kinds of steps.
const (
	// Unknown may change anything that a session keeps beyond its transaction. Only the server can say what.
	Unknown StepKind = iota
	// Sets makes a setting, whose value does not depend on the state of the session.
	Sets
	// ResetsAll resets all settings but the role and the session's user.
	ResetsAll
	// Releases gives up locks, cursors, channels, temporary objects or caches, if the session has any.
	Releases
	// Deallocates drops the prepared statement of a name, or all of them.
	Deallocates
	// Executes runs a prepared statement.
	Executes
	// Saves, RollsBackTo and ReleasesSavepoint are the commands for the savepoint of a name.
	Saves
	RollsBackTo
	ReleasesSavepoint
)

// The settings that say who a session is.
const (
	SessionUser = "session_authorization"
	Role        = "role"
)

// Setting is what it takes to make a setting again.
type Setting struct {
	Name    string // in lower case
	Command string // a SET or RESET; empty: call set_config with the following
	Value   string
	Null    bool // the setting gets its default
	Partial bool // the value changes only a part of the setting, which is always the same part
}

// Step is one effect of a statement. A statement may have several.
type Step struct {
	Kind      StepKind
	Statement int // its index in the query string
	Setting       // only Name, unless the kind is Sets

	nameParameter, valueParameter int // see Bind; 0: that argument is a constant
}

// settingBytesMax bounds the text of a setting that is repeated.
const settingBytesMax = 16 << 10

// Steps returns what the statements of a client's text do to their session, in their order. Most have no step. What the
// routines that they call do is not included.
func Steps(text []byte) []Step {
	if isPlain(text) {
		return nil
	}
	all := steps(string(text), false)
	if bytes.Contains(text, []byte(`\`)) && !slices.Equal(all, steps(string(text), true)) {
		return []Step{{Kind: Unknown}}
	}
	return all
}

func steps(text string, backslashes bool) (all []Step) {
	for i, s := range lex(text, backslashes).statements() {
		source := text[s[0].start:s[len(s)-1].end]
		some := s.steps(source)
		// What an escape means depends on the settings of the moment.
		if len(some) > 0 && some[0].Kind != Executes && (strings.Contains(source, `\`) || slices.ContainsFunc(s, func(t token) bool { return t.escaped })) {
			some = []Step{{Kind: Unknown}}
		}
		for _, step := range some {
			step.Statement = i
			step.Name, step.Command, step.Value = strings.Clone(step.Name), strings.Clone(step.Command), strings.Clone(step.Value)
			all = append(all, step)
		}
	}
	return all
}

// steps takes the tokens of one statement, and its text.
func (ts tokens) steps(source string) []Step {
	first, changes := ts[0], ts.changesSession()
	switch {
	case first.is("savepoint"):
		return ts.namesLast(Saves)
	case first.is("release"):
		return ts.namesLast(ReleasesSavepoint)
	case first.is("rollback") && (ts.at(1).is("to") || ts.at(2).is("to")):
		return ts.namesLast(RollsBackTo)
	case first.is("execute") && !changes:
		return []Step{{Kind: Executes}}
	case !changes:
		return nil
	case first.is("set"):
		return ts[1:].setSteps(source)
	case first.is("reset"):
		return []Step{ts[1:].resetStep(source)}
	case first.is("select"):
		return ts[1:].selectSteps()
	case first.is("discard") && ts.at(1).is("all"):
		user := Setting{Name: SessionUser, Command: "SET SESSION AUTHORIZATION DEFAULT"}
		return []Step{{Kind: Sets, Setting: user}, {Kind: ResetsAll}, {Kind: Deallocates}, {Kind: Releases}}
	case first.isAny("discard", "close", "unlisten"):
		return []Step{{Kind: Releases}}
	case first.is("deallocate") && ts[len(ts)-1].is("all"):
		return []Step{{Kind: Deallocates}}
	case first.is("deallocate"):
		return ts.namesLast(Deallocates)
	}
	return []Step{{Kind: Unknown}}
}

// namesLast returns the step of a statement that ends with a name.
func (ts tokens) namesLast(kind StepKind) []Step {
	last := ts[len(ts)-1]
	if !last.identifier() || last.text == "" || !IsASCII(last.text) {
		return []Step{{Kind: Unknown}}
	}
	return []Step{{Kind: kind, Name: last.text[:min(len(last.text), identifierMax)]}}
}

// setSteps takes what follows SET, unless that is local to the transaction.
func (ts tokens) setSteps(source string) []Step {
	if ts.at(0).is("session") && !ts.at(1).isAny(".", "=", "to", "authorization", "characteristics") {
		ts = ts[1:]
	}
	name, n := ts.name()
	switch first, second := ts.at(0), ts.at(1); {
	case slices.ContainsFunc(ts, func(t token) bool { return t.isAny("from", "interval") }): // FROM CURRENT
		return []Step{{Kind: Unknown}}
	case n > 0 && ts.at(n).isAny("=", "to"):
		n++
	case first.is("session") && second.is("characteristics"):
		return ts[min(4, len(ts)):].characteristicSteps()
	case first.is("session") && second.is("authorization"):
		name, n = SessionUser, 2
	case first.is("time") && second.is("zone"):
		name, n = "timezone", 2
	case first.is("schema"):
		name = "search_path"
	case first.is("names"):
		name = "client_encoding"
	case !first.is("role"):
		return []Step{{Kind: Unknown}}
	}
	var value []string
	for _, t := range ts[n:] {
		value = append(value, t.text)
	}
	resets := len(value) == 1 && ts[n].is("default")
	return []Step{setStep(Setting{Name: name, Command: source}, strings.Join(value, " "), resets)}
}

// characteristicSteps takes the modes of SET SESSION CHARACTERISTICS AS TRANSACTION.
func (ts tokens) characteristicSteps() (all []Step) {
	add := func(name, value string) {
		all = append(all, Step{Kind: Sets, Name: "default_transaction_" + name, Value: value})
	}
	for i, t := range ts {
		switch before := ts.at(i - 1); {
		case t.is("serializable"):
			add("isolation", t.text)
		case t.isAny("committed", "uncommitted"), t.is("read") && before.is("repeatable"):
			add("isolation", before.text+" "+t.text)
		case t.is("only"):
			add("read_only", "on")
		case t.is("write"):
			add("read_only", "off")
		case t.is("deferrable") && before.is("not"):
			add("deferrable", "off")
		case t.is("deferrable"):
			add("deferrable", "on")
		case !t.isAny(",", "isolation", "level", "read", "repeatable", "not"):
			return []Step{{Kind: Unknown}}
		}
	}
	return all
}

// resetStep takes what follows RESET.
func (ts tokens) resetStep(source string) Step {
	name, n := ts.name()
	switch first, second := ts.at(0), ts.at(1); {
	case first.is("all"):
		return Step{Kind: ResetsAll}
	case first.is("session") && second.is("authorization"):
		name = SessionUser
	case first.is("time") && second.is("zone"):
		name = "timezone"
	case n == 0 || n < len(ts):
		return Step{Kind: Unknown}
	}
	return setStep(Setting{Name: name, Command: source}, "", true)
}

// setStep returns the step that makes a setting, if a repetition in another session gives the same value.
func setStep(s Setting, value string, resets bool) Step {
	repeats := IsASCII(s.Name) && len(s.Name)+len(s.Command)+len(s.Value) <= settingBytesMax
	words := func() (all []string) {
		EachWord([]byte(Lower(value)), func(word []byte, _ int) { all = append(all, string(word)) })
		return all
	}
	switch s.Name {
	case "seed", "transaction_isolation", "transaction_read_only", "transaction_deferrable":
		repeats = false // the first is consumed, and the others belong to a transaction
	case "default_text_search_config":
		repeats = repeats && resets // search_path resolves its value
	case "datestyle": // the half that is left out stays as it was
		w := words()
		both := len(w) == 2 && slices.Contains([]string{"iso", "sql", "postgres", "german"}, w[0]) && slices.Contains([]string{"ymd", "dmy", "mdy"}, w[1])
		s.Partial = len(w) == 1 && slices.Contains([]string{"iso", "sql", "postgres"}, w[0]) // as PgBouncer sets it for JDBC
		repeats = repeats && (resets || both || s.Partial)
	case "client_encoding": // another one changes what the texts after it mean
		repeats = repeats && (resets || slices.Contains([]string{"utf8", "unicode"}, strings.Join(words(), "")))
	}
	if !repeats {
		return Step{Kind: Unknown}
	}
	return Step{Kind: Sets, Setting: s}
}

// selectSteps takes what follows SELECT. That must be a list of calls of set_config and pg_advisory_unlock_all, so
// that each runs exactly once.
func (ts tokens) selectSteps() (all []Step) {
	for {
		if ts.at(0).is("pg_catalog") && ts.at(1).is(".") {
			ts = ts[2:]
		}
		end := slices.IndexFunc(ts, func(t token) bool { return t.is(")") })
		switch {
		case end < 2 || !ts[1].is("("):
			return []Step{{Kind: Unknown}}
		case ts[0].is("pg_advisory_unlock_all") && end == 2:
			all = append(all, Step{Kind: Releases})
		case ts[0].is("set_config"):
			all = append(all, ts[2:end+1].setConfigStep())
		default:
			return []Step{{Kind: Unknown}}
		}
		if ts = ts[end+1:]; ts.at(0).is("as") && ts.at(1).identifier() {
			ts = ts[2:]
		}
		if len(ts) == 0 {
			return all
		}
		if !ts[0].is(",") {
			return []Step{{Kind: Unknown}}
		}
		ts = ts[1:]
	}
}

// setConfigStep takes the arguments of set_config, with the closing parenthesis.
func (ts tokens) setConfigStep() Step {
	name, named := ts.argument(0).constant()
	value, given := ts.argument(1).constant()
	null := len(ts.argument(1)) == 1 && ts.argument(1)[0].is("null")
	s := Step{Kind: Sets, Name: Lower(name), Value: value, Null: null, nameParameter: ts.argument(0).parameter(), valueParameter: ts.argument(1).parameter()}
	switch local := ts.argument(2); {
	case len(local) != 1 || !local[0].is("false"), !named && s.nameParameter == 0, !given && !null && s.valueParameter == 0:
		return Step{Kind: Unknown}
	case s.TakesParameters():
		return s
	}
	return setStep(s.Setting, value, null)
}

// TakesParameters reports whether a step is complete only after Bind.
func (s Step) TakesParameters() bool { return s.nameParameter > 0 || s.valueParameter > 0 }

// Bind returns a step with the values of its parameters, which are texts. parameter returns nil for NULL, and false if
// a value is not known.
func (s Step) Bind(parameter func(n int) ([]byte, bool)) Step {
	if !s.TakesParameters() {
		return s
	}
	if s.nameParameter > 0 {
		name, known := parameter(s.nameParameter)
		if !known {
			return Step{Kind: Unknown}
		}
		s.Name = Lower(string(name))
	}
	if s.valueParameter > 0 {
		value, known := parameter(s.valueParameter)
		if !known {
			return Step{Kind: Unknown}
		}
		s.Value, s.Null = string(value), value == nil
	}
	return setStep(s.Setting, s.Value, s.Null)
}
