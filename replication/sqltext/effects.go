package sqltext

import (
	"slices"
	"strings"
)

// Effects is what a text may do to a session.
type Effects struct {
	// Names are the custom settings that it sets or reads, in lower case. Some may be none.
	Names []string
	// Sets says that it may make one of these.
	Sets bool
	// Computed says that it may make a setting whose name is not in the text, and Lasting that this
	// setting may outlive the transaction. The seed of random() counts as a lasting one, because it cannot be read.
	Computed, Lasting bool
	// Parameters are the numbers of those whose values name a lasting setting; see Prepared.
	Parameters []int
	// Loads says that it may load a library, which DISCARD ALL does not undo.
	Loads bool
	// CreatesSlot says that it may create a replication slot that outlives the session.
	CreatesSlot bool
}

// depthMax bounds how deep string constants are read within string constants.
const depthMax = 8

// Statement returns the effects of what a client sends, or of an expression. Those of routines that
// it calls are not among them.
func Statement(text string) (e Effects) {
	e.read(text, scope{})
	return e
}

// Prepared is Statement for the text of a Parse message, whose parameters the caller will see.
func Prepared(text string) (e Effects) {
	e.read(text, scope{bound: true})
	return e
}

// Routine returns the effects of a routine's body.
func Routine(language, body string) (e Effects) {
	if language == "sql" || language == "plpgsql" {
		e.read(body, scope{procedural: true})
		return e
	}
	// Quotes and comments of other languages are not known here.
	e.read(body, scope{})
	EachWord([]byte(body), func(word []byte, _ int) {
		if w := Lower(string(word)); w == "set" || w == "set_config" {
			e.Computed, e.Lasting = true, true
		}
	})
	return e
}

// scope is where a text stands.
type scope struct {
	depth      int
	bound      bool // $1 is a parameter of a Bind message
	procedural bool // in PL/pgSQL, where EXECUTE runs a string
	dynamic    bool // in a string that may be a part of what EXECUTE runs
	appended   bool // to a part that ends no statement
}

func (e *Effects) read(text string, in scope) {
	if in.depth > depthMax {
		e.Computed, e.Lasting = true, true
		return
	}
	ts := lex(text, false)
	e.scan(ts, in)
	if in.procedural && in.depth > 0 && ts.runsData(nil) { // the body of a DO
		e.Computed, e.Lasting = true, true
	}
	if in.depth == 0 && strings.Contains(text, `\`) {
		e.scan(lex(text, true), in)
	}
}

func (e *Effects) scan(ts tokens, in scope) {
	executes := in.procedural && slices.ContainsFunc(ts, func(t token) bool { return t.is("execute") })
	for n, s := range ts.statements() {
		defines := s[0].is("grant") || s[0].is("revoke") || s[0].is("comment")
		in.bound = in.bound && !s[0].is("create") && !s[0].is("prepare") // these have parameters of their own
		for i, t := range s {
			switch name := Lower(t.text); {
			case t.escaped && (t.kind == quoted || s[0].is("do") || executes):
				e.Computed, e.Lasting = true, true
			case t.kind == literal:
				do := slices.ContainsFunc(s[max(0, i-3):i], func(t token) bool { return t.is("do") })
				if do || executes || strings.Contains(name, "set") {
					appended := s.at(i-1).is("|") && !strings.HasSuffix(strings.TrimSpace(s.at(i-3).text), ";")
					e.read(t.text, scope{depth: in.depth + 1, procedural: do, dynamic: executes && !do, appended: appended})
				}
			case t.is("set"):
				e.Lasting = e.Lasting || !in.quotedOnly() && !in.appended && s.setsSeed(i)
				e.set(s[i+1:], in.dynamic && i == 0 && (!in.appended || n > 0 || ts[0].is(";")))
			case t.is("load") && i == 0 && s.at(1).kind == literal && !in.quotedOnly(): // a library may do anything
				e.Computed, e.Lasting, e.Loads = true, true, true
			case t.is("show") || t.is("reset"):
				name, _ := s[i+1:].name()
				e.add(name)
			case t.is("execute") && in.procedural && !defines:
				if !ts.commandIs(s[i+1:], func(token) bool { return true }) {
					e.Computed, e.Lasting = true, true
				}
			case t.identifier() && s.at(i+1).is("(") && !defines:
				e.call(name, s[i+2:], in)
			}
		}
	}
}

// set reads what follows SET. In a fragment of dynamic SQL the name may be added later.
func (e *Effects) set(ts tokens, fragment bool) {
	local := false
	if t := ts.at(0); (t.is("session") || t.is("local")) && !ts.at(1).is(".") {
		local, ts = t.is("local"), ts[1:]
	}
	name, n := ts.name()
	e.Sets, e.Lasting = e.add(name) || e.Sets, e.Lasting || !local && IsHidden(name)
	next := ts.at(n)
	whole := n > 0 && (next.is("=") || next.identifier() || next.kind == literal) && !strings.Contains(name, "%")
	listed := n == 1 && ts[0].kind == keyword && slices.Contains([]string{"role", "transaction", "constraints", "authorization", "schema", "names", "time"}, name)
	if fragment && !whole && !listed {
		e.Computed, e.Lasting = true, e.Lasting || !local
	}
}

// setsSeed reports whether the word SET at an index is the command that seeds random(). No other server can be given that state.
func (ts tokens) setsSeed(i int) bool {
	name := i + 1
	if ts.at(name).isAny("session", "local") {
		name++
	}
	return ts.at(name).is("seed") && !slices.ContainsFunc(ts[:i], func(t token) bool { return t.is("update") })
}

// name reads identifiers with dots between them, and returns how many tokens that took.
func (ts tokens) name() (name string, n int) {
	for ts.at(n).identifier() {
		name, n = name+Lower(ts[n].text[:min(len(ts[n].text), identifierMax)]), n+1
		if !ts.at(n).is(".") || !ts.at(n+1).identifier() {
			break
		}
		name, n = name+".", n+1
	}
	return name, n
}

// add notes a name if it is of a custom setting. PostgreSQL lists the others.
func (e *Effects) add(name string) bool {
	if !IsCustom(name) {
		return false
	}
	if name = Lower(name); !slices.Contains(e.Names, name) {
		e.Names = append(e.Names, name)
	}
	return true
}

// IsCustom reports whether PostgreSQL accepts a name for a custom setting.
func IsCustom(name string) bool {
	parts := strings.Split(name, ".")
	return len(parts) > 1 && !slices.ContainsFunc(parts, func(part string) bool {
		return part == "" || !isStart(part[0]) || slices.ContainsFunc([]byte(part), func(c byte) bool { return !isStart(c) && !isDigit(c) && c != '$' })
	})
}

// IsHidden reports whether a setting is one that a session can make and that pg_settings shows only to
// superusers. A session that has changed its role since cannot be asked for it.
func IsHidden(name string) bool {
	return slices.Contains([]string{"dynamic_library_path", "extension_control_path", "session_preload_libraries"}, Lower(name))
}

// call reads a call of a function, from its first argument on.
func (e *Effects) call(function string, rest tokens, in scope) {
	switch function {
	case "current_setting":
		name, _ := rest.argument(0).constant()
		e.add(name)
	case "setseed":
		e.Lasting = e.Lasting || !in.quotedOnly()
	case "set_config":
		name, ok := rest.argument(0).constant()
		if ok && !(in.dynamic && strings.Contains(name, "%")) {
			e.Sets, e.Lasting = e.add(name) || e.Sets, e.Lasting || IsHidden(name) && !rest.argument(2).isTrue() || Lower(name) == "seed"
			return
		}
		if n := rest.argument(0).parameter(); n > 0 && in.bound && !rest.argument(2).isTrue() {
			e.Computed, e.Parameters = true, append(e.Parameters, n)
			return
		}
		e.Computed, e.Lasting = true, e.Lasting || !rest.argument(2).isTrue()
	case "query_to_xml", "query_to_xml_and_xmlschema", "ts_stat": // they run their argument
		if _, ok := rest.argument(0).constant(); !ok && !in.quotedOnly() {
			e.Computed, e.Lasting = true, true
		}
	case "ts_rewrite": // the form with two arguments runs the second
		if _, ok := rest.argument(1).constant(); !ok && rest.argument(2) == nil && !in.quotedOnly() {
			e.Computed, e.Lasting = true, true
		}
	case "pg_create_logical_replication_slot", "pg_create_physical_replication_slot", "pg_copy_logical_replication_slot", "pg_copy_physical_replication_slot":
		e.CreatesSlot = e.CreatesSlot || !in.quotedOnly() && !rest.argument(2).isTrue() // the third says temporary
	}
}

// quotedOnly reports whether the text is a string constant that nothing is known to run.
func (in scope) quotedOnly() bool { return in.depth > 0 && !in.procedural && !in.dynamic }

// argument returns an argument of the call that ts continues; nil: it has no such one, or is cut off.
func (ts tokens) argument(n int) tokens {
	for from, depth, i := 0, 0, 0; i < len(ts); i++ {
		switch t := ts[i]; {
		case t.is("(") || t.is("["):
			depth++
		case depth > 0 && (t.is(")") || t.is("]")):
			depth--
		case depth == 0 && (t.is(",") || t.is(")")) && n == 0:
			return ts[from:i]
		case depth == 0 && t.is(")"):
			return nil
		case depth == 0 && t.is(","):
			from, n = i+1, n-1
		}
	}
	return nil
}

// constant returns the value of an expression that is a string constant, perhaps cast to text.
func (ts tokens) constant() (string, bool) {
	cast := len(ts) == 4 && ts[1].is(":") && ts[2].is(":") && (ts[3].is("text") || ts[3].is("varchar"))
	if t := ts.at(0); t.kind == literal && !t.escaped && (len(ts) == 1 || cast) {
		return t.text, true
	}
	return "", false
}

// parameter returns n for the expression $n, perhaps cast to text; otherwise 0.
func (ts tokens) parameter() (n int) {
	if last := len(ts) - 1; ts.at(last-2).is(":") && ts.at(last-1).is(":") && (ts[last].is("text") || ts[last].is("varchar")) {
		ts = ts[:last-2]
	}
	if !ts.at(0).is("$") || len(ts) > 6 {
		return 0
	}
	for _, t := range ts[1:] {
		if t.kind != symbol || !isDigit(t.text[0]) {
			return 0
		}
		n = 10*n + int(t.text[0]-'0')
	}
	return n
}

func (ts tokens) isTrue() bool { return len(ts) == 1 && ts[0].is("true") }

// commandIs reports whether the string that EXECUTE runs begins with a word that stands in
// the routine, of which ts are all tokens, and that passes a test. Such constants are read on their own.
func (ts tokens) commandIs(expression tokens, passes func(first token) bool) bool {
	if t := expression.at(0); t.is("function") || t.is("procedure") || expression.beginsWithCommand(passes) {
		return true // the first two are of CREATE TRIGGER
	}
	variable, next := expression.at(0), expression.at(1)
	if !variable.identifier() || next.is("(") || next.is(".") || next.is("[") {
		return false
	}
	assigned, declared := false, false // a parameter has a value before it is assigned one
	for i, t := range ts {
		if !t.identifier() || t.text != variable.text {
			continue
		}
		if before := ts.at(i - 1); before.is("into") || before.is("strict") || before.is("for") || before.is("foreach") {
			return false
		}
		value := ts[i+1:]
		if value.at(0).is("text") || value.at(0).is("varchar") {
			value, declared = value[1:], true
		}
		if value.at(0).is(":") {
			value = value[1:]
		}
		if !value.at(0).is("=") || value.at(1).identifier() && value[1].text == variable.text {
			continue // no assignment, or one that appends
		}
		if !value[1:].beginsWithCommand(passes) {
			return false
		}
		assigned = true
	}
	return assigned && declared
}

// beginsWithCommand reports whether the value of an expression begins with a whole word that is
// constant, and passes a test.
func (ts tokens) beginsWithCommand(passes func(first token) bool) bool {
	i := 0
	for ts.at(i).is("(") || ts.at(i).is("format") || ts.at(i).is("concat") || ts.at(i).is("pg_catalog") || ts.at(i).is(".") {
		i++
	}
	if ts.at(i).kind != literal {
		return false
	}
	command := lex(ts[i].text, false)
	alone := !ts.at(i+1).is("|") && !ts.at(i+1).is(",")
	return command.at(0).kind == keyword && !command[0].is("do") && passes(command[0]) && (alone || command[0].end < len(ts[i].text) && ts[i].text[command[0].end] != '%')
}
